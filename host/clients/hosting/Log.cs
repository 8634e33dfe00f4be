using Microsoft.Extensions.Logging;

namespace Sprag.Client;

internal static partial class Log
{
    [LoggerMessage(EventId = 1, Message = "Message {Type} {Id} ended as {Result}")]
    public static partial void LogResult(
        this ILogger logger, LogLevel level, Exception error, string type, string id, string result);

    [LoggerMessage(2, LogLevel.Warning, "Message {Id} had a further error, which does not change its result")]
    public static partial void LogFurtherError(this ILogger logger, Exception error, string id);

    [LoggerMessage(3, LogLevel.Information, "The worker of {Handler} is connected to {Url}")]
    public static partial void LogConnected(this ILogger logger, string handler, Uri url);

    [LoggerMessage(4, LogLevel.Warning, "The worker of {Handler} is not connected to {Url}, and keeps trying: {Cause}")]
    public static partial void LogDisconnected(this ILogger logger, string handler, Uri url, string cause);

    [LoggerMessage(5, LogLevel.Error, "The worker of {Handler} is unhealthy: {Reason}")]
    public static partial void LogStall(this ILogger logger, string handler, string reason);

    [LoggerMessage(6, LogLevel.Error, "The job of {Job} has failed: {Reason}")]
    public static partial void LogRefusal(this ILogger logger, string job, string reason);

    [LoggerMessage(7, LogLevel.Warning,
        "The worker of {Handler} has stopped without a confirmed result for {Count} jobs, which may run again")]
    public static partial void LogAbandoned(this ILogger logger, string handler, int count);

    [LoggerMessage(8, LogLevel.Critical, "The worker of {Handler} has failed; restart the application")]
    public static partial void LogCrash(this ILogger logger, Exception error, string handler);

    [LoggerMessage(9, LogLevel.Warning, "A callback of the cancellation token of {Job} has thrown")]
    public static partial void LogCallbackError(this ILogger logger, Exception error, string job);

    [LoggerMessage(10, LogLevel.Warning,
        "The thread pool's minimum cannot be raised to {Threads}, so jobs that block can keep the worker from "
        + "reconnecting; remove the application's fixed MinThreads or MaxThreads, or raise them to that")]
    public static partial void LogFixedThreadPool(this ILogger logger, int threads);

    [LoggerMessage(11, LogLevel.Warning, "Expired markers cannot be purged")]
    public static partial void LogFailedPurge(this ILogger logger, Exception error);
}
