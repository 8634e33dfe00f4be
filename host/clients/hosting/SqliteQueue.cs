using System.Collections.Concurrent;

namespace Sprag.Client;

/// <summary>
/// Runs this process's transactions on one SQLite database in turn, because SQLite's own wait for the write lock is
/// not fair. A waiter gives up only if the queue stops for a second, so a backlog of short jobs fails none of them.
/// </summary>
internal sealed class SqliteQueue
{
    private static readonly TimeSpan StallLimit = TimeSpan.FromSeconds(1);
    private static readonly ConcurrentDictionary<string, SqliteQueue> ByDataSource = new();

    private readonly HashSet<CancellationTokenSource> waiters = [];
    private readonly SemaphoreSlim turn;

    private SqliteQueue(SemaphoreSlim turn) => this.turn = turn;

    public static SqliteQueue For(string dataSource) => ByDataSource.GetOrAdd(dataSource, _ => new(new(1)));

    /// <summary>Returns false if the queue stopped before the transaction's turn.</summary>
    public async Task<bool> TryRunAsync(Func<Task> transact, CancellationToken cancellationToken)
    {
        if (!await WaitForTurnAsync(cancellationToken)) return false;
        try
        {
            await transact();
            return true;
        }
        finally
        {
            lock (waiters)
            {
                foreach (var waiter in waiters) waiter.CancelAfter(StallLimit);
            }
            turn.Release();
        }
    }

    private async Task<bool> WaitForTurnAsync(CancellationToken cancellationToken)
    {
        using var waiter = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        waiter.CancelAfter(StallLimit);
        lock (waiters) waiters.Add(waiter);
        try
        {
            await turn.WaitAsync(waiter.Token);
            return true;
        }
        catch (OperationCanceledException) when (!cancellationToken.IsCancellationRequested)
        {
            return false;
        }
        finally
        {
            lock (waiters) waiters.Remove(waiter);
        }
    }
}
