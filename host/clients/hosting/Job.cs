using System.Diagnostics.CodeAnalysis;
using Microsoft.Extensions.Logging;

namespace Sprag.Client;

/// <summary>Why the worker has cancelled a job.</summary>
internal enum Cancellation
{
    None,
    Deadline,
    Stop,

    /// <summary>The host has sent <c>done</c> before the job's result.</summary>
    Unwanted,
}

/// <summary>A run, until the host has confirmed its result. The deadline is on the worker's clock.</summary>
[SuppressMessage("Design", "CA1001", Justification = "The source has no timer, and a job's code may keep its token.")]
internal sealed class Job(string id, double deadline)
{
    private readonly CancellationTokenSource source = new();
    private volatile Cancellation cancellation;
    private volatile string description = $"run {id}";

    public string Id { get; } = id;

    public double Deadline { get; } = deadline;

    /// <summary>Names the job in logs, by its message once that is parsed.</summary>
    public string Description
    {
        get => description;
        set => description = value;
    }

    public CancellationToken CancellationToken => source.Token;

    public Cancellation Cancellation => cancellation;

    /// <summary>Is null while the job runs.</summary>
    public ResultFrame? Result { get; set; }

    public bool IsStalled { get; set; }

    /// <summary>The first reason counts. The token's callbacks may block, so they run on the thread pool.</summary>
    public void Cancel(Cancellation reason, ILogger logger)
    {
        if (cancellation != Cancellation.None) return;
        cancellation = reason;
        source.CancelAsync().ContinueWith(
            task => logger.LogCallbackError(task.Exception!, Description), CancellationToken.None,
            TaskContinuationOptions.OnlyOnFaulted, TaskScheduler.Default);
    }
}
