namespace Sprag.Client;

/// <summary>One call of <c>AddSpragWorker</c>.</summary>
internal sealed record WorkerDefinition(string Handler, SpragOptions Options, SpragHandlers Handlers)
{
    public WorkerHealth Health { get; } = new();
}

/// <summary>The worker's thread writes these reasons, and health checks read them. Null means no problem.</summary>
internal sealed class WorkerHealth
{
    /// <summary>Why the worker is not connected.</summary>
    public volatile string? Disconnection = "the worker has not connected yet";

    /// <summary>A problem that a restart would repair.</summary>
    public volatile string? Fault;
}
