using System.Data.Common;

namespace Sprag.Client;

/// <summary>
/// Refuses every commit during a job on System.Data.SQLite. SQLite rolls a transaction back after some errors, and each
/// later command would commit without the marker. Microsoft.Data.Sqlite refuses such commands by itself.
/// </summary>
internal sealed class SqliteGuard
{
    private volatile bool isActive = true;
    private volatile bool hasRefused;

    public static async Task RunAsync(ConnectionWatch watch, Func<Task> job)
    {
        var guard = new SqliteGuard();
        var commit = watch.Connection.GetType().GetEvent("Commit")!;
        var handler = Delegate.CreateDelegate(commit.EventHandlerType!, guard, ((EventHandler)guard.OnCommit).Method);
        commit.AddEventHandler(watch.Connection, handler);
        try
        {
            await job();
        }
        catch (DbException cause) when (guard.hasRefused)
        {
            throw Marker.Aborted(cause);
        }
        finally
        {
            // A closed connection may be disposed, and would then throw. It keeps the inactive handler.
            guard.isActive = false;
            if (!watch.HasClosed) commit.RemoveEventHandler(watch.Connection, handler);
        }
    }

    private void OnCommit(object? sender, EventArgs commit)
    {
        if (!isActive) return;
        hasRefused = true;
        commit.GetType().GetField("AbortTransaction")!.SetValue(commit, true);
    }
}
