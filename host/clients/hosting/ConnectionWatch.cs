using System.Data;
using System.Data.Common;
using System.Transactions;

namespace Sprag.Client;

/// <summary>
/// Notices when the application's connection closes, and keeps it from reopening during a job. Dapper and EF Core open
/// a connection whenever they find it closed, and the job's next statement would then commit without the marker.
/// </summary>
// It relies on the event alone. After a close, the connection may be disposed, or belong to another request.
internal sealed class ConnectionWatch : IDisposable
{
    private readonly SqlDialect dialect;
    private volatile bool hasClosed, isGuarding;
    private volatile Exception? closeReason;

    public ConnectionWatch(DbConnection connection, SqlDialect dialect)
    {
        (Connection, this.dialect) = (connection, dialect);
        connection.StateChange += OnStateChange;
    }

    public DbConnection Connection { get; }

    /// <summary>The scope's transaction, in which a reopened connection enlists by itself.</summary>
    public Transaction? Ambient { get; set; }

    /// <summary>Stays true if the connection opens again.</summary>
    public bool HasClosed => hasClosed;

    /// <summary>Refuses a reopening during the work. Any error after the connection's loss becomes transient.</summary>
    public async Task GuardAsync(Func<Task> work)
    {
        isGuarding = true;
        try
        {
            await work();
        }
        catch (Exception cause) when (hasClosed && closeReason is null && cause is not SpragTransientException)
        {
            throw Lost(cause);
        }
        finally
        {
            isGuarding = false;
        }
    }

    public void RequireOpen()
    {
        if (hasClosed) throw closeReason ?? Lost();
    }

    /// <summary>Closes the connection on purpose. That is no loss, so the job's own error stands.</summary>
    public void Close(Exception reason)
    {
        if (hasClosed) return;
        closeReason = reason;
        Connection.Close();
    }

    public void Dispose() => Connection.StateChange -= OnStateChange;

    private static SpragTransientException Lost(Exception? cause = null) => new(
        "the job's connection was lost or closed, which ends its transaction; do not close or dispose it in the job",
        cause);

    private void OnStateChange(object? sender, StateChangeEventArgs change)
    {
        if (!change.CurrentState.HasFlag(ConnectionState.Open)) hasClosed = true;
        else if (isGuarding && hasClosed)
        {
            // After the error, Npgsql puts the session back in its pool, even if that is still in a transaction. A
            // close would put it there twice.
            Ambient?.Rollback();
            if (dialect != SqlDialect.PostgreSql) Connection.Close();
            RequireOpen();
        }
    }
}
