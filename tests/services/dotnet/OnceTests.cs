using System.Data;
using System.Data.Common;
using System.Transactions;
using Microsoft.Data.SqlClient;
using Microsoft.Data.Sqlite;
using Sprag.Client;
using static SelfTest;

internal static class OnceTests
{
    private static readonly object[] New = ["new"], Found = [1], None = [];

    public static async Task SqlServerGetsTypedParametersInOneTransaction()
    {
        var connection = new SqlConnection(New, Found);
        var result = await Invoke(delivery => delivery.OnceAsync(connection, async transaction =>
        {
            await connection.ExecuteAsync("JOB", transaction);
            delivery.CancelTimer("t");
        }));
        Ends(result, "done");
        Equal(connection.Summary, "BEGIN SET JOB UPDATE DELETE DELETE COMMIT");
        Equal(connection.State, ConnectionState.Closed);
        var (begin, finish) = (connection.Commands[1], connection.Commands[3]);
        Contains(begin.CommandText, "VALUES (@marker, @session, @dispatched)");
        Equal(string.Join(", ", begin.Values.Select(it => $"{it.ParameterName} {it.DbType} {it.Value is DBNull}")),
            "@marker String False, @session String True, @dispatched Int64 False, @fence String True");
        Contains((string?)finish.Values[0].Value, ""","timers":[{"name":"t","cancel":true}]}""");
        Equal(finish.Values[0].Size, -1);
        Equal(connection.Commands.Any(it => it.CommandText.Contains(':') || it.CommandText.Contains("--")), false);
    }

    public static async Task SqlServerRepeatsAndCreates()
    {
        var connection = new SqlConnection(new object[] { "repeat" }, new object[] { """{"reply":{"type":"R"}}""" });
        var result = await Invoke(delivery => delivery.OnceAsync(connection, () => throw new FormatException()));
        Equal((result.Reply?.Type, connection.Summary), ("R", "BEGIN SET SELECT COMMIT"));

        connection = new SqlConnection();
        await OnceTables.CreateAsync(connection);
        Equal(connection.Summary, "BEGIN DECLARE IF IF COMMIT");
        Contains(OnceTables.Script(SqlDialect.SqlServer), connection.Commands[3].CommandText);
    }

    public static async Task SqlServerErrorsAreClassified()
    {
        (object[] Answers, string Result)[] cases =
        [
            ([new object[] { "stale" }], "transient"),
            ([new SqlException(1222)], "transient"),
            ([new SqlException(0, severity: 20)], "transient"),
            ([new SqlException(3906)], "transient"),
            ([new SqlException(208)], "failed once-setup"),
            ([new SqlException(229)], "failed exception"),
            ([New, None], "failed once-aborted"),
            ([New, new SqlException(3930)], "failed once-aborted"),
            ([New, new SqlException(1205)], "transient"),
        ];
        foreach (var (answers, expected) in cases)
        {
            var connection = new SqlConnection(answers);
            Ends(await Invoke(delivery => RunEmptyJob(delivery, connection)), expected);
            Equal(connection.Commands[^1].CommandText, "ROLLBACK");
        }
    }

    public static async Task AWrappedTransientErrorIsTransient()
    {
        Exception[] causes =
            [new SqlException(1205), new SqliteException("busy", 5), new Npgsql.NpgsqlException("", "40001")];
        foreach (var cause in causes)
        {
            var wrapped = new InvalidOperationException("", new AggregateException(new FormatException(), cause));
            Ends(await Invoke(_ => throw wrapped), "transient");
            Ends(await Invoke(_ => throw new SpragFailedException("mine", "", cause)), "failed mine");
        }
    }

    public static async Task APurgeRunsInTheFirstJobAndAfterAFullBatch()
    {
        var full = Enumerable.Repeat<object>(1, 1000).ToArray();
        var connection = new SqlConnection(New, Found, full, None, New, Found, Found, None, New, Found);
        var handlers = new SpragHandlers(new() { Retention = TimeSpan.FromSeconds(5) })
            .On("*", delivery => RunEmptyJob(delivery, connection));
        for (var job = 0; job < 3; job++) Ends(await handlers.InvokeAsync(new("Test")), "done");
        const string Purging = "BEGIN SET UPDATE DELETE DELETE COMMIT";
        Equal(connection.Summary, $"{Purging} {Purging} BEGIN SET UPDATE COMMIT");
        Equal((long)connection.Commands[1].Values[2].Value! - (long)connection.Commands[3].Values[0].Value!, 5000);
        Equal(await OnceTables.PurgeAsync(new SqlConnection(full, Found, Found, None)), 1002);
    }

    public static async Task AJobThatIsNotAwaitedStillDecidesTheResult()
    {
        var (connection, gate) = (new SqlConnection(New, Found), new TaskCompletionSource());
        var running = Invoke(delivery => Task.FromResult(delivery.OnceAsync(connection, () => gate.Task)));
        gate.SetException(new FormatException("late"));
        Ends(await running, "failed exception", "late");
    }

    public static async Task AnEffectOutsideARunningJobIsNotStored()
    {
        var (connection, gate) = (new SqlConnection(New, Found), new TaskCompletionSource());
        var result = await Invoke(async delivery =>
        {
            var job = delivery.OnceAsync(connection, () => gate.Task);
            delivery.CancelTimer("outside");
            gate.SetResult();
            await job;
        });
        Equal((result.Timers.Count, $"{connection.Commands[2].Values[0].Value}".Contains("timers")), (1, false));
    }

    public static async Task AGuardedCommitThatFailsIsNeverASuccess()
    {
        var connection = new SqlConnection(New, Found) { CommitError = new SqlException(547) };
        connection.Open();
        var result = await Invoke(async delivery => await delivery.GuardAsync(async () =>
        {
            await using var transaction = await connection.BeginTransactionAsync();
            await delivery.OnceAsync(transaction, () => Task.CompletedTask);
            await transaction.CommitAsync();
        }).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing));
        Ends(result, "failed exception", "error 547");
    }

    public static async Task AJoinedTransactionIsRolledBackAndCannotBeJoinedAgain()
    {
        var connection = new SqlConnection(New, Found);
        connection.Open();
        var transaction = connection.BeginTransaction();
        Ends(await Invoke(it => it.OnceAsync(transaction, () => throw new SpragDiscardException("no"))), "discard no");
        Ends(await Invoke(it => it.OnceAsync(transaction, () => Task.CompletedTask)), "failed exception", "has ended");
        Equal(connection.Summary, "BEGIN SET ROLLBACK");
    }

    public static async Task AScopeMustCommit()
    {
        static Task<HandlerResult> InScope(DbConnection connection, bool completes) => Invoke(async delivery =>
        {
            connection.Open();
            using var scope = new TransactionScope(TransactionScopeAsyncFlowOption.Enabled);
            await RunEmptyJob(delivery, connection);
            if (completes) scope.Complete();
        });

        var connection = new SqlConnection(New, Found, None, None, Found);
        Ends(await InScope(connection, completes: true), "done");
        Equal(connection.Summary, "BEGIN SET UPDATE DELETE DELETE COMMIT SELECT");
        Ends(await InScope(new SqlConnection(New, Found), completes: false), "failed once-aborted", "TransactionScope");
        Ends(await InScope(new SqlConnection(New, Found) { CommitError = new SqlException(1205) }, true), "transient");
        Ends(await InScope(FakeConnection.For("sqlite::memory:"), true), "failed exception", "cannot join");
    }

    public static async Task AnUnknownProviderNeedsADialect()
    {
        var connection = new OtherConnection();
        Ends(await Invoke(it => RunEmptyJob(it, connection)), "failed exception", "SpragOptions.Dialect");
        var handlers = new SpragHandlers(new() { Dialect = SqlDialect.SqlServer })
            .On("*", delivery => RunEmptyJob(delivery, connection));
        Ends(await handlers.InvokeAsync(new("Test")), "done");
    }

    public static async Task InstancesCreateTheTablesAtOnce()
    {
        var directory = Directory.CreateTempSubdirectory();
        try
        {
            await CheckCreationAsync($"sqlite:{directory.FullName}/test.db");
        }
        finally
        {
            directory.Delete(recursive: true);
        }
        if (Environment.GetEnvironmentVariable("DATABASE_URL") is { } url) await CheckCreationAsync(url);
        else Console.WriteLine("skipped PostgreSQL: set DATABASE_URL to an empty database");
    }

    private static async Task CheckCreationAsync(string url)
    {
        await using var connection = FakeConnection.For(url);
        Ends(await Invoke(it => RunEmptyJob(it, connection)), "failed once-setup", "OnceTables.CreateAsync");
        Task CreateAsync() => OnceTables.CreateAsync(FakeConnection.For(url));
        await Task.WhenAll(Enumerable.Range(0, 8).Select(_ => Task.Run(CreateAsync)));
        // A further instance starts while a job holds its locks.
        Ends(await Invoke(it => it.OnceAsync(connection, CreateAsync)), "done");

        connection.Open();
        connection.Execute("""
            WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 2500)
            INSERT INTO sprag_markers (marker, dispatched) SELECT CAST(n AS text), n FROM numbers
            """);
        Equal(await OnceTables.PurgeAsync(connection), 2500);
        Equal(connection.Execute("SELECT count(*) FROM sprag_markers").Single(), "1");
    }

    private static Task RunEmptyJob(Delivery delivery, DbConnection connection) =>
        delivery.OnceAsync(connection, () => Task.CompletedTask);

    private sealed class OtherConnection : FakeConnection
    {
        private readonly SqlConnection inner = new(New, Found);

        public override List<object> Execute(FakeCommand command) => inner.Execute(command);

        protected override void Connect() => inner.Open();

        protected override void Disconnect() => inner.Close();
    }
}
