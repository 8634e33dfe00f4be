using System.Data.Common;
using System.Transactions;

namespace Sprag.Client;

/// <summary>
/// A transaction that the application commits. Only the marker proves that commit, because PostgreSQL rolls back an
/// aborted transaction without an error.
/// </summary>
internal sealed class JoinedTransaction(ConnectionWatch watch, SqlDialect dialect, Func<bool> isOpen) : IDisposable
{
    // Reads the marker if the application's connection closes. By then it may be disposed, and could not be copied.
    private readonly DbConnection? spare = Providers.CopyClosed(watch.Connection, dialect);

    /// <summary>The connection that confirms the commit. It is open afterwards.</summary>
    public DbConnection Reader => watch.HasClosed ? spare ?? throw Unconfirmed() : watch.Connection;

    /// <summary>Explains a scope's commit that PostgreSQL has refused because it needs two phases.</summary>
    public static SpragFailedException? FindSecondConnection(Exception? error) => error switch
    {
        null => null,
        // Npgsql calls this state transient, but prepared transactions stay disabled.
        TransactionAbortedException { InnerException: DbException { SqlState: "55000" } } =>
            SpragFailedException.OnceAborted(
                "the TransactionScope has a second connection, so it needs a two-phase commit, which PostgreSQL has "
                + "refused; run all of the job's SQL on the connection that OnceAsync gets", error),
        _ => FindSecondConnection(error.InnerException),
    };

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

    public void Dispose() => spare?.Dispose();

    private static SpragFailedException Unconfirmed(Exception? cause = null) => SpragFailedException.OnceAborted(
        "cannot confirm the commit of the transaction that OnceAsync joined; leave its connection open and idle when "
        + "the handler returns, for example as a scoped service, or let OnceAsync begin the transaction", cause);

    private async Task<bool> HasMarkerAsync(Envelope envelope)
    {
        var reader = Reader;
        try
        {
            if (reader == spare) await Providers.OpenAsync(reader, CancellationToken.None);
            return await new Marker(new(reader, null, dialect), envelope).ExistsAsync();
        }
        catch (Exception cause) when (!HandlerResult.IsTransient(cause))
        {
            throw Unconfirmed(cause);
        }
    }
}
