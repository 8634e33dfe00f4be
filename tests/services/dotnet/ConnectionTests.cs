using System.Data;
using System.Data.Common;
using System.Transactions;
using Microsoft.Data.SqlClient;
using Sprag.Client;
using static SelfTest;
using static TestDatabases;

/// <summary>Tests of a job whose connection or transaction ends early, or that gets no connection.</summary>
internal static class ConnectionTests
{
    private const string Terminate = "SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(3600)";
    private static readonly object[] New = ["new"], Found = [1];

    // EF Core ignores the error of its RELEASE SAVEPOINT, and reopens the connection for the next statement.
    public static Task AJobThatIgnoresItsLostConnectionCommitsNothing() => OnPostgreSqlAsync(async url =>
    {
        foreach (var run in new[] { RunOwnAsync, RunJoinedAsync, RunInScopeAsync })
        {
            await using var connection = FakeConnection.For(url);
            var result = await Invoke(delivery => run(delivery, connection, async () =>
            {
                connection.Execute(Insert);
                foreach (var statement in new[] { Terminate, InsertAnother, InsertAnother })
                {
                    await connection.ExecuteAsync(statement, null)
                        .ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
                }
            }));
            Ends(result, "transient", "connection was lost");
            Equal(CountEntries(url), "0");
        }
    });

    public static async Task AJobThatReopensItsConnectionCommitsNothing()
    {
        static async Task CheckAsync(string url)
        {
            await using var connection = FakeConnection.For(url);
            var result = await Invoke(delivery => delivery.OnceAsync(connection, async () =>
            {
                connection.Close();
                // The second attempt must not find the connection open.
                await connection.ExecuteAsync(Insert, null).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
                await connection.ExecuteAsync(Insert, null);
            }));
            Ends(result, "transient", "do not close");
            Equal(CountEntries(url), "0");
            Ends(await Invoke(it => it.OnceAsync(connection, tx => connection.ExecuteAsync(Insert, tx))), "done");
        }

        await OnPostgreSqlAsync(CheckAsync);
        await OnSqliteAsync(CheckAsync);
    }

    public static Task AReopeningInAScopeLeavesNoTransactionInThePool() => OnPostgreSqlAsync(async url =>
    {
        await using var connection = FakeConnection.For(url);
        var result = await Invoke(delivery => RunInScopeAsync(delivery, connection, async () =>
        {
            connection.Execute(Insert);
            connection.Close();
            await connection.ExecuteAsync(InsertAnother, null);
        }));
        Ends(result, "transient", "do not close");
        Equal(CountEntries(url), "0");
        Equal(connection is Npgsql.NpgsqlConnection { HasLeakedATransaction: true }, false);
    });

    public static Task ASessionThatIdlesTooLongIsTransient() => OnPostgreSqlAsync(async url =>
    {
        await using var connection = FakeConnection.For(url);
        var result = await Invoke(delivery => delivery.OnceAsync(connection, async () =>
        {
            var backend = connection.Execute("SELECT pg_backend_pid()").Single();
            await using var observer = Open(url);
            connection.Execute("SET LOCAL idle_in_transaction_session_timeout = 1");
            while (observer.Execute($"SELECT 1 FROM pg_stat_activity WHERE pid = {backend}").Count > 0)
            {
                await Task.Yield();
            }
        }));
        Ends(result, "transient");
    });

    public static async Task AJobOnSqlServerThatCatchesADeadlockCommitsNothing()
    {
        foreach (var run in new[] { RunOwnAsync, RunJoinedAsync })
        {
            var connection = new SqlConnection(New, Found);
            connection.Open();
            var result = await Invoke(delivery => run(delivery, connection, async () =>
            {
                var transaction = connection.Current;
                await connection.ExecuteAsync(SqlConnection.Deadlock, transaction)
                    .ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
                await connection.ExecuteAsync("JOB", transaction);
            }));
            Ends(result, "failed once-aborted");
            Equal(connection.Summary, "BEGIN SET DEADLOCK BEGIN JOB IF");
            Equal((connection.IsImplicit, connection.IsInImplicitTransaction), (false, false));
        }
    }

    public static async Task AJobOnSqlServerRestoresTheTransactionMode()
    {
        foreach (var isImplicit in new[] { false, true })
        {
            var connection = new SqlConnection(New, Found, Array.Empty<object>(), Array.Empty<object>(), New)
            {
                IsImplicit = isImplicit,
            };
            Ends(await Invoke(it => it.OnceAsync(connection, () => Task.CompletedTask)), "done");
            Equal(connection.IsImplicit, isImplicit);
            var result = await Invoke(it =>
                it.OnceAsync(connection, transaction => connection.ExecuteAsync(SqlConnection.Deadlock, transaction)));
            Ends(result, "transient", "1205");
            Equal(connection.IsImplicit, isImplicit);
        }
    }

    public static async Task AnExhaustedPoolOfSqlClientIsTransient()
    {
        const string English =
            "Timeout expired.  The timeout period elapsed prior to obtaining a connection from the pool.";
        static SqlConnection Failing(string text, string settings = "Server=db") =>
            new() { ConnectionString = settings, OpenError = new InvalidOperationException(text) };
        static Task<HandlerResult> RunAsync(SqlConnection connection) =>
            Invoke(delivery => delivery.OnceAsync(connection, () => Task.CompletedTask));

        Ends(await RunAsync(Failing("Timeout abgelaufen.")), "transient");
        Ends(await Invoke(_ => Failing(English).OpenAsync()), "transient");
        Ends(await RunAsync(Failing("The connection string is missing.", "")), "failed exception");
    }

    private static Task RunOwnAsync(Delivery delivery, DbConnection connection, Func<Task> job) =>
        delivery.OnceAsync(connection, job);

    private static async Task RunJoinedAsync(Delivery delivery, DbConnection connection, Func<Task> job)
    {
        if (connection.State == ConnectionState.Closed) await connection.OpenAsync();
        await using var transaction = await connection.BeginTransactionAsync();
        await delivery.OnceAsync(transaction, job);
        await transaction.CommitAsync();
    }

    private static async Task RunInScopeAsync(Delivery delivery, DbConnection connection, Func<Task> job)
    {
        using var scope = new TransactionScope(TransactionScopeAsyncFlowOption.Enabled);
        await delivery.OnceAsync(connection, job);
        scope.Complete();
    }
}
