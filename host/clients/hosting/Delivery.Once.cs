using System.Data;
using System.Data.Common;
using System.Diagnostics.CodeAnalysis;
using System.Transactions;

namespace Sprag.Client;

// The transactions of OnceAsync. Marker has the statements.
[SuppressMessage("Design", "CA1001", Justification = "RunAsync disposes the fields when the handler has ended.")]
public sealed partial class Delivery
{
    // Has a value in the job's own flow of execution, so that concurrent code outside it adds nothing to the marker.
    private readonly AsyncLocal<List<Effect>?> jobEffects = new();

    // Describes what the handler tried to add after the marker's outcome was final.
    private readonly List<string> refusedEffects = [];
    private bool isOutcomeFinal;
    private int onceCalls;
    private ConnectionWatch? watch;
    private JoinedTransaction? joined;
    private Func<DbConnection, Task>? latePurge;

    internal OnceState Once { get; private set; }

    /// <summary>Says why the host would refuse a result with these effects. A unit test has no host.</summary>
    internal Func<IReadOnlyList<Effect>, string?>? FindRefusal { get; init; }

    /// <summary>
    /// Runs the job and commits, unless the message's job has committed before. A closed connection is opened and
    /// closed again. Inside a <see cref="TransactionScope"/> the connection joins that, and the job's argument is null.
    /// </summary>
    public Task OnceAsync(DbConnection connection, Func<DbTransaction?, Task> job) => GuardAsync(async () =>
    {
        RequireFirstOnce();
        var database = new Database(connection, null, options.Dialect ?? Providers.DialectOf(connection));
        var ambient = Transaction.Current;
        var wasClosed = connection.State == ConnectionState.Closed;
        if (wasClosed) await Providers.OpenAsync(connection, CancellationToken);
        try
        {
            await WatchAsync(database, () =>
                ambient is null ? QueueJobAsync(database, job) : EnlistJobAsync(database, ambient, job));
            if (ambient is null) await PurgeAfterCommitAsync(connection);
        }
        finally
        {
            if (wasClosed && watch is not { HasClosed: true }) await connection.CloseAsync();
        }
    });

    /// <inheritdoc cref="OnceAsync(DbConnection, Func{DbTransaction, Task})"/>
    public Task OnceAsync(DbConnection connection, Func<Task> job) => OnceAsync(connection, _ => job());

    /// <summary>
    /// Runs the job in the caller's transaction, unless the message's job has committed before. An error rolls the
    /// transaction back. Otherwise the caller must commit it before the handler returns, or the message fails.
    /// </summary>
    public Task OnceAsync(DbTransaction transaction, Func<Task> job) => GuardAsync(async () =>
    {
        RequireFirstOnce();
        var connection = Providers.ConnectionOf(transaction);
        var database = new Database(connection, transaction, options.Dialect ?? Providers.DialectOf(connection));
        await WatchAsync(database, () =>
        {
            joined = new(watch!, database.Dialect, () => Providers.IsOpenOn(watch!, transaction));
            return RunJobAsync(database, job);
        });
    });

    private void RequireFirstOnce()
    {
        if (Interlocked.Increment(ref onceCalls) == 1) return;
        throw new InvalidOperationException("a message can call OnceAsync only once; put all its SQL in one job");
    }

    private async Task WatchAsync(Database database, Func<Task> work)
    {
        watch = new(database.Connection, database.Dialect);
        try
        {
            await watch.GuardAsync(work);
        }
        // The transaction has rolled back, so no marker can contradict a later effect.
        catch when (Once is not (OnceState.Committed or OnceState.Repeat))
        {
            lock (effects)
            {
                isOutcomeFinal = false;
                refusedEffects.Clear();
            }
            throw;
        }
    }

    private async Task QueueJobAsync(Database database, Func<DbTransaction?, Task> job)
    {
        Task CommitAsync() => CommitJobAsync(database, job);
        if (database.Dialect != SqlDialect.Sqlite) await CommitAsync();
        else if (!await SqliteQueue.For(database.Connection.DataSource).TryRunAsync(CommitAsync, CancellationToken))
        {
            Once = OnceState.Locked;
            throw new SpragTransientException("the SQLite database is locked by another message's job");
        }
    }

    private async Task CommitJobAsync(Database database, Func<DbTransaction?, Task> job)
    {
        var connection = database.Connection;
        await using var transaction = await connection.BeginTransactionAsync(Providers.IsolationOf(connection));
        await RunJobAsync(database with { Transaction = transaction }, () => job(transaction));
        try
        {
            await transaction.CommitAsync();
        }
        // Only the commit's answer may have been lost.
        catch when (watch!.HasClosed && Once == OnceState.Finished)
        {
            Once = OnceState.Committed;
            throw;
        }
        if (Once == OnceState.Finished) Once = OnceState.Committed;
    }

    private async Task EnlistJobAsync(Database database, Transaction ambient, Func<DbTransaction?, Task> job)
    {
        Task RunInScopeAsync() => Transaction.Current == ambient
            ? job(null)
            : throw new InvalidOperationException(
                "the job is outside its scope; create that with TransactionScopeAsyncFlowOption.Enabled");

        try
        {
            Providers.Enlist(database.Connection, ambient);
            watch!.Ambient = ambient;
            var guard = new ScopeGuard(watch, () => jobEffects.Value is not null);
            joined = new(watch, database.Dialect, () => guard.IsTransactionOpen);
            await guard.RunAsync(ambient, () => RunJobAsync(database, RunInScopeAsync));
        }
        catch (Exception error)
        {
            await RollBackAsync(() =>
            {
                ambient.Rollback(error);
                return Task.CompletedTask;
            });
            throw;
        }
    }

    private async Task RunJobAsync(Database database, Func<Task> job)
    {
        try
        {
            var marker = new Marker(database, envelope);
            if (!await BeginAsync(marker))
            {
                await RepeatAsync(marker);
                return;
            }
            var added = jobEffects.Value = [];
            if (database is { Dialect: SqlDialect.SqlServer, Transaction: not null })
            {
                await SqlServerGuard.RunAsync(database, watch!, job);
            }
            else if (Providers.IsSystemDataSqlite(database.Connection)) await SqliteGuard.RunAsync(watch!, job);
            else await job();
            watch!.RequireOpen();
            await marker.FinishAsync(FinalizeOutcome(added));
            latePurge = await OnceTables.PurgeIfDueAsync(database, envelope, options.Retention);
            Once = OnceState.Finished;
        }
        // Without the rollback, a caller that catches the error could commit half a job with its marker.
        catch when (database.Transaction is { } transaction)
        {
            if (!watch!.HasClosed) await RollBackAsync(() => transaction.RollbackAsync());
            throw;
        }
    }

    /// <summary>The job has committed, so an error must not change its result.</summary>
    private async Task PurgeAfterCommitAsync(DbConnection connection)
    {
        try
        {
            if (latePurge is not null) await latePurge(connection);
        }
        catch (Exception error)
        {
            logger.LogFailedPurge(error);
        }
    }

    private async Task<bool> BeginAsync(Marker marker)
    {
        try
        {
            return await marker.BeginAsync();
        }
        catch (DbException error) when (Providers.IsLockTimeout(error))
        {
            Once = OnceState.Locked;
            throw;
        }
    }

    private async Task RepeatAsync(Marker marker)
    {
        // This holds even if the outcome cannot be read.
        Once = OnceState.Committed;
        var outcome = Outcome.Parse(await marker.ReadOutcomeAsync(), json);
        if (outcome.Digest is not null && outcome.Digest != envelope.Digest)
        {
            Once = OnceState.None;
            throw SpragFailedException.Refusal("once-conflict",
                "a job has already committed for this id with another session, type or body, so this one has not run; "
                + "send the message with a new id, run it with `sprag resubmit --again`, or resubmit it without the "
                + "edit");
        }
        Once = OnceState.Repeat;
        lock (effects)
        {
            foreach (var effect in outcome.Effects) Add(effect);
            isOutcomeFinal = true;
        }
    }

    /// <summary>Checks all of the delivery's messages, because none can be corrected after the commit.</summary>
    private string FinalizeOutcome(List<Effect> added)
    {
        lock (effects)
        {
            if (FindRefusal?.Invoke(effects) is { } reason)
            {
                throw SpragFailedException.Refusal("once-refused", $"the job was rolled back, because {reason}");
            }
            isOutcomeFinal = true;
            return new Outcome(envelope.Digest, added).ToJson();
        }
    }

    /// <summary>A rollback fails if the connection or the transaction has ended, and must not hide the cause.</summary>
    private async Task RollBackAsync(Func<Task> rollBack)
    {
        try
        {
            await rollBack();
        }
        catch (Exception error)
        {
            logger.LogFurtherError(error, Id);
        }
    }
}
