using System.Data;
using System.Data.Common;
using System.Runtime.ExceptionServices;
using System.Transactions;
using Microsoft.Extensions.DependencyInjection;

namespace Sprag.Client;

// The transactions of OnceAsync, and how their errors decide the result. Marker has the statements.
public sealed partial class Delivery
{
    // Has a value in the job's own flow of execution, so that concurrent code outside it adds nothing to the marker.
    private readonly AsyncLocal<List<Effect>?> jobEffects = new();
    private readonly List<Task> guarded = [];
    private ExceptionDispatchInfo? decidingError;
    private int onceCalls;
    private JoinedTransaction? joined;

    internal OnceState Once { get; private set; }

    /// <summary>
    /// Runs the job and commits, unless the message's job has committed before. A closed connection is opened and
    /// closed again. Inside a <see cref="TransactionScope"/> the connection joins that, and the job's argument is null.
    /// </summary>
    public Task OnceAsync(DbConnection connection, Func<DbTransaction?, Task> job) => GuardAsync(async () =>
    {
        RequireFirstOnce();
        var dialect = options.Dialect ?? Providers.DialectOf(connection);
        var ambient = Transaction.Current;
        var wasClosed = connection.State == ConnectionState.Closed;
        if (wasClosed) await connection.OpenAsync(CancellationToken);
        try
        {
            Task CommitAsync() => CommitJobAsync(connection, dialect, job);
            if (ambient is not null) await EnlistJobAsync(connection, ambient, dialect, job);
            else if (dialect != SqlDialect.Sqlite) await CommitAsync();
            else if (!await SqliteQueue.For(connection.DataSource).TryRunAsync(CommitAsync, CancellationToken))
            {
                Once = OnceState.Locked;
                throw new SpragTransientException("the SQLite database is locked by another message's job");
            }
        }
        finally
        {
            if (wasClosed) await connection.CloseAsync();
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
        var dialect = options.Dialect ?? Providers.DialectOf(connection);
        joined = new(connection, dialect, () => Providers.IsOpenOn(connection, transaction));
        await RunJobAsync(new(connection, transaction, dialect), job);
    });

    /// <summary>Runs work whose error decides the message's result, even if the handler catches that error.</summary>
    public Task GuardAsync(Func<Task> work)
    {
        async Task RecordErrorAsync()
        {
            try
            {
                lock (effects) RequireRunning();
                await work();
            }
            catch (Exception error)
            {
                Interlocked.CompareExchange(ref decidingError, ExceptionDispatchInfo.Capture(error), null);
                throw;
            }
        }

        var task = RecordErrorAsync();
        lock (effects) guarded.Add(task);
        return task;
    }

    /// <summary>Returns the handler's effects, or throws the error that decides the result.</summary>
    internal async Task<IReadOnlyList<Effect>> RunAsync(Func<Delivery, Task> handler)
    {
        ExceptionDispatchInfo? thrown = null;
        Ambient.Value = this;
        try
        {
            // The scope keeps it, also for code that runs without this flow's execution context.
            Services.GetService<Delivery>();
            await handler(this);
        }
        catch (Exception error)
        {
            thrown = ExceptionDispatchInfo.Capture(error);
        }
        // A handler that forgets to await its job must not succeed before the commit. Errors are in decidingError.
        while (FindRunningOrEnd() is { } running) await running.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);

        if (thrown is not null && decidingError is not null && thrown.SourceException != decidingError.SourceException)
        {
            logger.LogFurtherError(thrown.SourceException, Id);
        }
        if ((decidingError ?? thrown) is { } failure)
        {
            if (Once == OnceState.Finished && await MayHaveCommittedAsync()) Once = OnceState.Committed;
            failure.Throw();
        }
        if (joined is not null) await joined.ConfirmCommitAsync(envelope);
        if (Once == OnceState.Finished) Once = OnceState.Committed;
        return effects;
    }

    /// <summary>A commit that cannot be ruled out counts, so that no caller is told that the job failed.</summary>
    private async Task<bool> MayHaveCommittedAsync()
    {
        try
        {
            return joined is not null && await joined.HasCommittedAsync(envelope);
        }
        catch (Exception error)
        {
            logger.LogFurtherError(error, Id);
            return true;
        }
    }

    private Task? FindRunningOrEnd()
    {
        lock (effects)
        {
            var running = guarded.Find(task => !task.IsCompleted);
            hasEnded = running is null;
            return running;
        }
    }

    private void RequireFirstOnce()
    {
        if (Interlocked.Increment(ref onceCalls) == 1) return;
        throw new InvalidOperationException("a message can call OnceAsync only once; put all its SQL in one job");
    }

    private async Task CommitJobAsync(DbConnection connection, SqlDialect dialect, Func<DbTransaction?, Task> job)
    {
        await using var transaction = await connection.BeginTransactionAsync(Providers.IsolationOf(connection));
        await RunJobAsync(new(connection, transaction, dialect), () => job(transaction));
        await transaction.CommitAsync();
        if (Once == OnceState.Finished) Once = OnceState.Committed;
    }

    private async Task EnlistJobAsync(
        DbConnection connection, Transaction ambient, SqlDialect dialect, Func<DbTransaction?, Task> job)
    {
        Task RunInScopeAsync() => Transaction.Current == ambient
            ? job(null)
            : throw new InvalidOperationException(
                "the job is outside its scope; create that with TransactionScopeAsyncFlowOption.Enabled");

        try
        {
            Providers.Enlist(connection, ambient);
            var guard = new ScopeGuard(connection, () => jobEffects.Value is not null);
            joined = new(connection, dialect, () => guard.IsTransactionOpen);
            await guard.RunAsync(ambient, () => RunJobAsync(new(connection, null, dialect), RunInScopeAsync));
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
                Once = OnceState.Repeat;
                foreach (var effect in Effect.FromOutcome(await marker.ReadOutcomeAsync(), json)) Add(effect);
                return;
            }
            var added = jobEffects.Value = [];
            await job();
            string outcome;
            lock (effects) outcome = Effect.ToOutcome(added);
            await marker.FinishAsync(outcome);
            await OnceTables.PurgeIfDueAsync(database, envelope.Dispatched, options.Retention);
            Once = OnceState.Finished;
        }
        // Without the rollback, a caller that catches the error could commit half a job with its marker.
        catch when (database.Transaction is { } transaction)
        {
            await RollBackAsync(() => transaction.RollbackAsync());
            throw;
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
