using System.Diagnostics;
using Microsoft.Extensions.Logging;

namespace Sprag.Client;

/// <summary>Runs a job's handler, inside an activity and a log scope.</summary>
internal sealed class JobRunner(SpragHandlers handlers, IServiceProvider services, ILogger logger)
{
    private static readonly ActivitySource Source = new("Sprag.Hosting");

    private static readonly Func<ILogger, string, string?, IDisposable?> BeginScope =
        LoggerMessage.DefineScope<string, string?>("MessageId:{MessageId} Session:{Session}");

    private volatile Welcome? limits;

    /// <summary>Keeps the host's latest limits for the jobs, which continue while the worker is disconnected.</summary>
    public void SetLimits(Welcome latest) =>
        limits = latest with { Destinations = latest.Destinations ?? limits?.Destinations };

    /// <summary>Always returns a result. The type is from <see cref="SpragHandlers.Choose"/>.</summary>
    public async Task<ResultFrame> RunAsync(Job job, string type, Run run)
    {
        try
        {
            var message = Envelope.Parse(run.Event) with { KeepSince = run.KeepSince };
            if (type != "*") message = message with { Type = type };
            job.Description = $"message {message.Type} {message.Id}";
            return ResultFrame.Create(job.Id, await HandleAsync(job, type, message));
        }
        // The event is invalid, or the application's logger, listener or exception class has thrown.
        catch (Exception error)
        {
            if (job.Cancellation is Cancellation.Stop or Cancellation.Unwanted)
            {
                return ResultFrame.Create(job.Id, HandlerResult.From(error, job.Cancellation, OnceState.None));
            }
            var reason = $"the worker cannot read the event or report its result: {error}";
            return ResultFrame.Create(job.Id, HandlerResult.Refusal("exception", reason));
        }
    }

    private async Task<HandlerResult> HandleAsync(Job job, string type, Envelope message)
    {
        using var activity = StartActivity(message);
        using var scope = BeginScope(logger, message.Id, message.Session);
        HandlerResult Classify(Exception error, OnceState once) => HandlerResult.From(error, job.Cancellation, once);
        var result = await handlers.RunAsync(
            type, message, services, effects => FindRefusal(job, message, effects), Classify, job.CancellationToken);
        if (result.Result is "failed" or "transient" or "dead-letter")
        {
            activity.SetStatus(ActivityStatusCode.Error);
            activity.SetTag("error.type", result.Kind ?? result.Result);
        }
        return result;
    }

    private string? FindRefusal(Job job, Envelope message, IReadOnlyList<Effect> effects)
    {
        if (limits is not { } latest) return null;
        // A repeat's frame is slightly longer, and must fit too.
        var result = HandlerResult.From(effects);
        result.IsRepeat = true;
        return latest.Destinations?.GetValueOrDefault(message.Endpoint)?.FindRefusal(effects, message)
            ?? ResultFrame.Create(job.Id, result).FindExcess(latest);
    }

    private static Activity StartActivity(Envelope message)
    {
        var name = $"process {message.Endpoint}";
        var hasParent = ActivityContext.TryParse(message.TraceParent, message.TraceState, true, out var parent);
        var tags = new Dictionary<string, object?>
        {
            ["messaging.system"] = "sprag",
            ["messaging.operation.type"] = "process",
            ["messaging.destination.name"] = message.Endpoint,
            ["messaging.message.id"] = message.Id,
        };
        if (Source.StartActivity(name, ActivityKind.Consumer, parent, tags) is { } recorded) return recorded;

        // Without a listener, logs and outgoing requests still need an activity to continue the message's trace.
        var activity = new Activity(name) { TraceStateString = parent.TraceState };
        if (hasParent) activity.SetParentId(parent.TraceId, parent.SpanId, parent.TraceFlags);
        return activity.Start();
    }
}
