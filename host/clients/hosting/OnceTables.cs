using System.Data;
using System.Data.Common;

namespace Sprag.Client;

/// <summary>Maintains the tables of <c>OnceAsync</c>. A closed connection is opened for the call.</summary>
public static class OnceTables
{
    internal static readonly TimeSpan DefaultRetention = TimeSpan.FromDays(30);

    // The limit of the purge statements.
    private const int BatchSize = 1000;
    private const int PurgeIntervalMs = 60_000;

    private static readonly Statement FindMissingOnPostgreSql = new("""
        SELECT name
        FROM unnest(ARRAY['sprag_markers', 'sprag_markers_dispatched', 'sprag_fences', 'sprag_fences_dispatched']) name
        WHERE to_regclass(name) IS NULL
        """);

    // The key is "sprag" in ASCII.
    private static readonly Statement LockOnPostgreSql = new("SELECT 1 FROM pg_advisory_xact_lock(495807783271)");

    private static readonly Statement LockOnSqlServer = new("""
        DECLARE @result int;
        EXEC @result = sp_getapplock @Resource = 'sprag_markers', @LockMode = 'Exclusive';
        IF @result < 0 THROW 50000, 'cannot get the lock for creating the tables of Sprag', 1;
        """);

    // For each database, because an application can have one for each tenant.
    private static readonly Dictionary<(string, string), long> NextPurge = [];

    /// <summary>Returns the SQL that creates the tables, for a migration.</summary>
    public static string Script(SqlDialect dialect) =>
        string.Join("\n\n", Statements.Get(dialect, "create").Select(statement => statement.Text)) + "\n";

    /// <summary>Creates the tables unless they exist. Several instances can call this at once.</summary>
    public static Task CreateAsync(
        DbConnection connection, SqlDialect? dialect = null, CancellationToken cancellationToken = default) =>
        UseAsync(connection, dialect, async database =>
        {
            Task<List<object>> RunAsync(Statement sql) =>
                database.QueryAsync(sql, cancellationToken: cancellationToken);

            // CREATE INDEX IF NOT EXISTS would wait for all running jobs, and needs to own the table.
            var isPostgreSql = database.Dialect == SqlDialect.PostgreSql;
            if (isPostgreSql && (await RunAsync(FindMissingOnPostgreSql)).Count == 0) return;

            // Only in SQLite is the test for existence atomic with the creation.
            await using var transaction = database.Dialect == SqlDialect.Sqlite
                ? null
                : await connection.BeginTransactionAsync(cancellationToken);
            database = database with { Transaction = transaction };
            if (transaction is not null) await RunAsync(isPostgreSql ? LockOnPostgreSql : LockOnSqlServer);
            foreach (var statement in Statements.Get(database.Dialect, "create")) await RunAsync(statement);
            if (transaction is not null) await transaction.CommitAsync(cancellationToken);
        }, cancellationToken);

    /// <summary>
    /// Deletes the rows that are older than the retention, 30 days by default, and counts them. It also deletes the
    /// markers of unresolved events, which only the host knows, so the retention must exceed their age.
    /// </summary>
    public static async Task<long> PurgeAsync(
        DbConnection connection, TimeSpan? retention = null, SqlDialect? dialect = null,
        CancellationToken cancellationToken = default)
    {
        var age = retention ?? DefaultRetention;
        ArgumentOutOfRangeException.ThrowIfLessThanOrEqual(age, TimeSpan.Zero, nameof(retention));
        var cutoff = DateTimeOffset.UtcNow.ToUnixTimeMilliseconds() - (long)age.TotalMilliseconds;
        var total = 0L;
        await UseAsync(connection, dialect, async database =>
        {
            List<int> counts;
            do
            {
                counts = await PurgeSeparatelyAsync(database, cutoff, cancellationToken);
                total += counts.Sum();
            }
            while (counts.Contains(BatchSize));
        }, cancellationToken);
        return total;
    }

    /// <summary>If the isolation level of the job forbids a purge, returns one to run after the commit.</summary>
    internal static async Task<Func<DbConnection, Task>?> PurgeIfDueAsync(
        Database database, Envelope envelope, TimeSpan retention)
    {
        var key = (database.Connection.DataSource, database.Connection.Database);
        lock (NextPurge)
        {
            if (Environment.TickCount64 < NextPurge.GetValueOrDefault(key)) return null;
            NextPurge[key] = Environment.TickCount64 + PurgeIntervalMs;
        }
        var expiry = envelope.Dispatched - (long)retention.TotalMilliseconds;
        var cutoff = Math.Min(expiry, envelope.KeepSince ?? expiry);

        void ContinueIfFull(List<int> counts)
        {
            if (!counts.Contains(BatchSize)) return;
            lock (NextPurge) NextPurge.Remove(key);
        }

        if (Statements.Get(database.Dialect, "strict") is [var strict] && await database.QueryAsync(strict) is not [])
        {
            return async connection => ContinueIfFull(
                await PurgeSeparatelyAsync(new(connection, null, database.Dialect), cutoff, CancellationToken.None));
        }
        ContinueIfFull(await PurgeBatchAsync(database, cutoff, CancellationToken.None));
        return null;
    }

    /// <summary>Empties the sessions' markers and counts them. A database without the tables has none.</summary>
    internal static async Task<long> EraseAsync(
        DbConnection connection, SqlDialect? dialect, string[] sessions, string scope,
        CancellationToken cancellationToken)
    {
        var total = 0L;
        try
        {
            await UseAsync(connection, dialect, async database =>
            {
                var erase = Statements.Get(database.Dialect, "erase")[0];
                foreach (var session in sessions.Select(Marker.ToColumn))
                {
                    var values = new Dictionary<string, object?> { ["session"] = session, ["scope"] = scope };
                    total += (await database.QueryAsync(erase, values, cancellationToken: cancellationToken)).Count;
                }
            }, cancellationToken);
        }
        catch (SpragFailedException error) when (error.Kind == "once-setup")
        {
            return 0;
        }
        return total;
    }

    private static async Task<List<int>> PurgeSeparatelyAsync(
        Database database, long cutoff, CancellationToken cancellationToken)
    {
        // Only PostgreSQL needs a transaction, to override the default isolation level. A scope has its own.
        await using var transaction =
            database.Dialect == SqlDialect.PostgreSql && System.Transactions.Transaction.Current is null
                ? await database.Connection.BeginTransactionAsync(IsolationLevel.ReadCommitted, cancellationToken)
                : null;
        var counts = await PurgeBatchAsync(database with { Transaction = transaction }, cutoff, cancellationToken);
        if (transaction is not null) await transaction.CommitAsync(cancellationToken);
        return counts;
    }

    private static async Task<List<int>> PurgeBatchAsync(
        Database database, long cutoff, CancellationToken cancellationToken)
    {
        var values = new Dictionary<string, object?> { ["cutoff"] = cutoff };
        var counts = new List<int>();
        foreach (var statement in Statements.Get(database.Dialect, "purge"))
        {
            counts.Add((await database.QueryAsync(statement, values, cancellationToken: cancellationToken)).Count);
        }
        return counts;
    }

    private static async Task UseAsync(
        DbConnection connection, SqlDialect? dialect, Func<Database, Task> work, CancellationToken cancellationToken)
    {
        var database = new Database(connection, null, dialect ?? Providers.DialectOf(connection));
        var wasClosed = connection.State == ConnectionState.Closed;
        if (wasClosed) await Providers.OpenAsync(connection, cancellationToken);
        try
        {
            await work(database);
        }
        finally
        {
            if (wasClosed) await connection.CloseAsync();
        }
    }
}
