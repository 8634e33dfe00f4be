using System.Data.Common;
using System.Data.SQLite;
using System.Transactions;
using Microsoft.Data.SqlClient;
using Sprag.Client;
using static SelfTest;
using static TestDatabases;

/// <summary>Tests of transactions that the application ends, and of the queue for SQLite.</summary>
internal static class TransactionTests
{
    private const TransactionScopeAsyncFlowOption Flow = TransactionScopeAsyncFlowOption.Enabled;

    public static Task AScopeThatTimesOutCommitsNothing() => OnPostgreSqlAsync(async url =>
    {
        var result = await Invoke(async delivery =>
        {
            using var scope = new TransactionScope(TransactionScopeOption.Required, TimeSpan.FromSeconds(2), Flow);
            await using var connection = FakeConnection.For(url);
            await delivery.OnceAsync(connection, async () =>
            {
                connection.Execute(Insert);
                var ambient = Transaction.Current!;
                while (ambient.TransactionInformation.Status == TransactionStatus.Active) await Task.Delay(10);
                // No event shows that a rollback is being held back, so allow time for one that is not.
                await Task.Delay(200);
                connection.Execute(InsertAnother);
            });
            scope.Complete();
        });
        Equal(CountEntries(url), "0");
        Ends(result, "failed once-aborted", "timed out");
    });

    public static Task AJobThatAbortsItsScopeCommitsNothing() => OnPostgreSqlAsync(async url =>
    {
        var result = await Invoke(async delivery =>
        {
            using var scope = new TransactionScope(Flow);
            await using var connection = FakeConnection.For(url);
            await delivery.OnceAsync(connection, async () =>
            {
                new TransactionScope(Flow).Dispose();
                await connection.ExecuteAsync(Insert, null);
            });
        });
        Equal(CountEntries(url), "0");
        Equal(result.Result, "failed");
    });

    // A pooled DbContext keeps its connection for later deliveries.
    public static Task AnErrorInANestedScopeStandsAndLeavesTheConnectionUsable() => OnPostgreSqlAsync(async url =>
    {
        await using var connection = FakeConnection.For(url);
        Task<HandlerResult> RunAsync(Action work) => Invoke(async delivery =>
        {
            using var scope = new TransactionScope(Flow);
            await delivery.OnceAsync(connection, async () =>
            {
                using var nested = new TransactionScope(Flow);
                await connection.ExecuteAsync(Insert, null);
                work();
                nested.Complete();
            });
            scope.Complete();
        });

        Ends(await RunAsync(() => throw new SpragFailedException("card", "declined")), "failed card");
        Ends(await RunAsync(() => { }), "done");
        Equal(CountEntries(url), "1");
    });

    public static Task ASecondConnectionInAScopeFailsAtOnce() => OnPostgreSqlAsync(async url =>
    {
        var result = await Invoke(async delivery =>
        {
            using var scope = new TransactionScope(Flow);
            await using var connection = FakeConnection.For(url);
            await delivery.OnceAsync(connection, async () =>
            {
                await using var ofRepository = FakeConnection.For(url);
                await ofRepository.ExecuteAsync(Insert, null);
            });
            scope.Complete();
        });
        Ends(result, "failed once-aborted", "second connection");
        Equal(CountEntries(url), "0");
    });

    public static async Task AConnectionThatHasClosedIsNeverUsedAgain()
    {
        static async Task CheckAsync(string url)
        {
            await using var pooled = Open(url);
            var result = await Invoke(async delivery =>
            {
                await using var transaction = await pooled.BeginTransactionAsync();
                await delivery.OnceAsync(transaction, () => pooled.ExecuteAsync(Insert, transaction));
                await transaction.CommitAsync();
                pooled.Close();
                // Another request rents the context. Any statement of the library would fail on its connection.
                pooled.Open();
                pooled.Execute("CREATE TEMPORARY TABLE sprag_markers (other int)");
            });
            Ends(result, "done");
        }

        await OnPostgreSqlAsync(CheckAsync);
        await OnSqliteAsync(CheckAsync);
    }

    public static Task NothingCommitsAfterSqliteHasRolledBack() => OnSqliteAsync(async url =>
    {
        const ConfigureAwaitOptions Catch = ConfigureAwaitOptions.SuppressThrowing;
        await using var system = new SQLiteConnection { ConnectionString = url["sqlite:".Length..] };
        await using var microsoft = FakeConnection.For(url);
        foreach (var connection in new[] { system, microsoft })
        {
            var result = await Invoke(delivery => delivery.OnceAsync(connection, async transaction =>
            {
                foreach (var statement in new[] { "INSERT OR ROLLBACK INTO entries VALUES (1), (1)", InsertAnother })
                {
                    await connection.ExecuteAsync(statement, transaction).ConfigureAwait(Catch);
                }
            }));
            Equal(CountEntries(url), "0");
            Ends(result, "failed once-aborted");
        }
        Ends(await Invoke(it => it.OnceAsync(system, transaction => system.ExecuteAsync(Insert, transaction))), "done");
        Equal(CountEntries(url), "1");
    });

    public static Task SystemDataSqliteCanBeDisposedAndCanJoinAScope() => OnSqliteAsync(async url =>
    {
        SQLiteConnection Create() => new() { ConnectionString = url["sqlite:".Length..] };
        Ends(await Invoke(async delivery =>
        {
            await using var connection = Create();
            connection.Open();
            await using var transaction = await connection.BeginTransactionAsync();
            await delivery.OnceAsync(transaction, () => connection.ExecuteAsync(Insert, transaction));
            await transaction.CommitAsync();
        }), "done");
        Ends(await Invoke(async delivery =>
        {
            using var scope = new TransactionScope(Flow);
            await using var connection = Create();
            await delivery.OnceAsync(connection, () => connection.ExecuteAsync(InsertAnother, null));
            scope.Complete();
        }), "done");
        Equal(CountEntries(url), "2");
    });

    public static Task AJoinedCommitThatRollsBackFails() => OnPostgreSqlAsync(async url =>
    {
        Task<HandlerResult> RunAsync(bool violates) => Invoke(async delivery =>
        {
            await using var connection = Open(url);
            await using var transaction = await connection.BeginTransactionAsync();
            await delivery.OnceAsync(transaction, () => connection.ExecuteAsync(Insert, transaction));
            if (violates) ViolateUniqueKey(connection);
            await transaction.CommitAsync();
        });

        Ends(await RunAsync(violates: true), "failed once-aborted", "has not committed");
        Ends(await RunAsync(violates: false), "done");
        Equal(CountEntries(url), "1");
    });

    public static Task ACompletedScopeThatRollsBackFails() => OnPostgreSqlAsync(async url =>
    {
        Task<HandlerResult> RunAsync(bool violates) => Invoke(async delivery =>
        {
            using var scope = new TransactionScope(Flow);
            await using var connection = Open(url);
            await delivery.OnceAsync(connection, () => connection.ExecuteAsync(Insert, null));
            if (violates) ViolateUniqueKey(connection);
            scope.Complete();
        });

        Ends(await RunAsync(violates: true), "failed once-aborted", "has not committed");
        Ends(await RunAsync(violates: false), "done");
        Equal(CountEntries(url), "1");
    });

    public static Task AJoinedTransactionThatIsLeftOpenFails() => OnSqliteAsync(async url =>
    {
        await using var connection = Open(url);
        await using var transaction = await connection.BeginTransactionAsync();
        var result = await Invoke(delivery => delivery.OnceAsync(transaction, () => Task.CompletedTask));
        Ends(result, "failed once-aborted", "has not committed");
    });

    public static async Task ACommitThatCannotBeConfirmedFails()
    {
        var result = await Invoke(async delivery =>
        {
            await using var connection = new SqlConnection(new object[] { "new" }, new object[] { 1 });
            connection.Open();
            await using var transaction = await connection.BeginTransactionAsync();
            await delivery.OnceAsync(transaction, () => Task.CompletedTask);
            await transaction.CommitAsync();
        });
        Ends(result, "failed once-aborted", "leave its connection open");
    }

    // The jobs' durations add up to twice the lock wait.
    public static Task ASqliteBacklogFailsNoJob() => OnSqliteAsync(async url =>
    {
        var jobs = Enumerable.Range(0, 40).Select(_ => Task.Run(() => RunJobAsync(url, () => Task.Delay(50))));
        foreach (var result in await Task.WhenAll(jobs)) Ends(result, "done");
    });

    public static Task AWaitForSqliteEndsAtShutdownOrAfterAStall() => OnSqliteAsync(async url =>
    {
        using var stopping = new CancellationTokenSource();
        var gate = new TaskCompletionSource();
        var held = RunJobAsync(url, () => gate.Task);
        var cancelled = RunJobAsync(url, () => Task.CompletedTask, stopping.Token);
        stopping.Cancel();
        Ends(await cancelled, "transient", "canceled");
        Ends(await RunJobAsync(url, () => Task.CompletedTask), "transient", "another message's job");
        gate.SetResult();
        Ends(await held, "done");
        Ends(await RunJobAsync(url, () => Task.CompletedTask), "done");
    });

    private static Task<HandlerResult> RunJobAsync(string url, Func<Task> job, CancellationToken stopping = default) =>
        new SpragHandlers()
            .On("*", delivery => delivery.OnceAsync(FakeConnection.For(url), job))
            .InvokeAsync(new("Test"), cancellationToken: stopping);

    private static void ViolateUniqueKey(FakeConnection connection)
    {
        try
        {
            connection.Execute(Insert);
        }
        catch (DbException error)
        {
            Equal(error.SqlState, "23505");
        }
    }
}
