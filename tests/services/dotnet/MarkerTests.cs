using System.Transactions;
using Sprag.Client;
using static SelfTest;
using static TestDatabases;

/// <summary>Tests of digests, effects after the commit and erasure that the shared suite cannot express.</summary>
internal static class MarkerTests
{
    private static readonly Message Paid = new("Paid", "19900") { Id = "p-1", Session = "ada" };

    public static Task AUnitTestsMessageHasADigest() => OnSqliteAsync(async url =>
    {
        Task<HandlerResult> RunAsync(Message message) =>
            Invoke(delivery => delivery.OnceAsync(FakeConnection.For(url), () => Task.CompletedTask), message);

        Ends(await RunAsync(Paid), "done");
        Ends(await RunAsync(Paid), "done");
        Message[] others =
            [Paid with { Session = "bob" }, Paid with { Type = "Refunded" }, Paid with { Body = "1990" }];
        foreach (var other in others) Ends(await RunAsync(other), "failed once-conflict");
    });

    public static Task AMessageFromACommitHookIsRefused() => OnPostgreSqlAsync(async url =>
    {
        var result = await Invoke(async delivery =>
        {
            using var scope = new TransactionScope(TransactionScopeAsyncFlowOption.Enabled);
            await using var connection = Open(url);
            await delivery.OnceAsync(connection, () =>
            {
                Transaction.Current!.TransactionCompleted += (_, _) => delivery.Publish("mail", new Message("Receipt"));
                return connection.ExecuteAsync(Insert, null);
            });
            scope.Complete();
        });
        Ends(result, "failed after-once", "Receipt to mail");
        Equal(CountEntries(url), "1");
    });

    public static Task AMessageFromWorkThatOutlastsTheJobIsRefused() => OnSqliteAsync(async url =>
    {
        var result = await Invoke(async delivery =>
        {
            var (committed, late) = (new TaskCompletionSource(), Task.CompletedTask);
            await delivery.OnceAsync(FakeConnection.For(url), () =>
                Task.FromResult(late = committed.Task.ContinueWith(_ => delivery.CancelTimer("reminder"))));
            committed.SetResult();
            await late.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        });
        Ends(result, "failed after-once", "timer reminder");
    });

    public static Task ADiscardStandsIfTheJoinedTransactionRollsBack() => OnSqliteAsync(async url =>
    {
        var result = await Invoke(async delivery =>
        {
            await using var connection = Open(url);
            await using var transaction = await connection.BeginTransactionAsync();
            await delivery.OnceAsync(transaction, () => connection.ExecuteAsync(Insert, transaction));
            throw new SpragDiscardException("obsolete");
        });
        Ends(result, "discard obsolete");
        Equal(CountEntries(url), "0");
    });

    // A stop's `wait` would lead to a repeat, which succeeds without the message.
    public static Task ARefusedMessageIsReportedAfterACancellation() => OnSqliteAsync(async url =>
    {
        await using var host = await FakeHost.StartAsync();
        var committed = new TaskCompletionSource();
        var builder = Host.CreateEmptyApplicationBuilder(new());
        builder.Services.AddSpragWorker("billing", it => (it.Url, it.StopTimeout) = (new(host.Url), TimeSpan.Zero))
            .On("Test", async delivery =>
            {
                await delivery.OnceAsync(FakeConnection.For(url), () => Task.CompletedTask);
                committed.SetResult();
                await Task.Delay(Timeout.Infinite, delivery.CancellationToken)
                    .ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
                delivery.Publish("mail", new Message("Receipt"));
            });
        using var app = builder.Build();
        await app.StartAsync();
        await host.StartJobAsync();
        await committed.Task;
        await app.StopAsync();
        Equal(await host.NextResultAsync(), "failed after-once after-commit");
    });

    public static Task AnErasureReachesEachStatedDatabase() => OnSqliteAsync(first => OnSqliteAsync(async second =>
    {
        var erasure = new Message("sprag.forget", new { sessions = new[] { "ada" }, scope = new string('0', 16) });
        Ends(await Invoke(_ => Task.CompletedTask, erasure), "failed once-setup", "empty list");
        Contains(Refusal(() => new SpragHandlers().On("sprag.forget", _ => Task.CompletedTask)), "reserved");

        await using FakeConnection open = Open(first), closed = FakeConnection.For(second);
        foreach (var connection in new[] { open, closed })
        {
            await connection.ExecuteAsync("INSERT INTO sprag_markers VALUES ('m', 'ada', 1, '{}')", null);
        }
        var result = await new SpragHandlers(new() { Databases = _ => [open, closed] }).InvokeAsync(erasure);
        Equal($"{result.Reply}", """{"type":"sprag.forgotten","data":{"markers":2}}""");
        Equal($"{open.State} {closed.State}", "Open Closed");
    }));
}
