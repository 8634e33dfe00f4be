using Microsoft.Extensions.Logging;

namespace Sprag.Client;

/// <summary>
/// Raises the thread pool's minimum until it is disposed. <c>ClientWebSocket</c> receives on that pool, which otherwise
/// adds threads too slowly when every job blocks one.
/// </summary>
internal sealed class ThreadPoolMinimum : IDisposable
{
    private static readonly object Gate = new();

    private readonly int added;

    public ThreadPoolMinimum(int threads, ILogger logger)
    {
        if (TryAdd(threads, out var minimum)) added = threads;
        else logger.LogFixedThreadPool(minimum);
    }

    public void Dispose() => TryAdd(-added, out _);

    private static bool TryAdd(int threads, out int minimum)
    {
        lock (Gate)
        {
            ThreadPool.GetMinThreads(out var current, out var completionPorts);
            minimum = current + threads;
            return ThreadPool.SetMinThreads(minimum, completionPorts);
        }
    }
}
