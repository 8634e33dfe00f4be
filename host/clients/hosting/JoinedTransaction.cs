using System.Data;
using System.Data.Common;

namespace Sprag.Client;

/// <summary>
/// A transaction that the application commits. Only the marker proves that commit, because PostgreSQL rolls back an
/// aborted transaction without an error.
/// </summary>
internal sealed class JoinedTransaction(DbConnection connection, SqlDialect dialect, Func<bool> isOpen)
{
    // The handler may dispose its connection, after which Npgsql can neither open nor clone it. A clone holds no
    // resources while it is closed.
    private readonly DbConnection spare = (connection as ICloneable)?.Clone() as DbConnection ?? connection;

    /// <summary>Throws unless the message's marker is committed.</summary>
    public async Task ConfirmCommitAsync(Envelope envelope)
    {
        if (await HasCommittedAsync(envelope)) return;
        throw SpragFailedException.OnceAborted(
            "the transaction that OnceAsync joined has not committed; commit it, or complete and dispose its "
            + "TransactionScope, inside the handler, and catch a database error only with a savepoint");
    }

    // Inside the transaction, the connection would see its own uncommitted marker.
    public async Task<bool> HasCommittedAsync(Envelope envelope) => !isOpen() && await HasMarkerAsync(envelope);

    private async Task<bool> HasMarkerAsync(Envelope envelope)
    {
        var wasOpen = connection.State == ConnectionState.Open;
        var reader = wasOpen ? connection : spare;
        try
        {
            if (!wasOpen) await reader.OpenAsync();
            return await new Marker(new(reader, null, dialect), envelope).ExistsAsync();
        }
        catch (Exception cause) when (!HandlerResult.IsTransient(cause))
        {
            throw SpragFailedException.OnceAborted(
                "cannot confirm the commit of the transaction that OnceAsync joined; leave its connection open and "
                + "idle when the handler returns, for example as a scoped service, or let OnceAsync begin the "
                + "transaction", cause);
        }
        finally
        {
            if (!wasOpen) await reader.CloseAsync();
        }
    }
}
