using System.Runtime.ExceptionServices;
using Microsoft.Extensions.DependencyInjection;

namespace Sprag.Client;

// Runs the handler, and chooses the error that decides its result.
public sealed partial class Delivery
{
    private readonly List<Task> guarded = [];
    private ExceptionDispatchInfo? decidingError;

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

        using (watch)
        using (joined)
        {
            if (thrown is not null && decidingError?.SourceException is { } first && thrown.SourceException != first)
            {
                logger.LogFurtherError(thrown.SourceException, Id);
            }
            await ThrowIfFailedAsync(decidingError ?? thrown);
            if (joined is not null)
            {
                await joined.ConfirmCommitAsync(envelope);
                await PurgeAfterCommitAsync(joined.Reader);
            }
        }
        if (Once == OnceState.Finished) Once = OnceState.Committed;
        return effects;
    }

    private async Task ThrowIfFailedAsync(ExceptionDispatchInfo? failure)
    {
        var error = failure?.SourceException;
        if (error is not null && Once == OnceState.Finished && await MayHaveCommittedAsync())
        {
            Once = OnceState.Committed;
        }
        if (error is SpragDiscardException && Once is OnceState.Committed or OnceState.Repeat)
        {
            refusedEffects.Add($"a discard ({error.Message})");
        }
        if (refusedEffects.Count > 0) throw SpragFailedException.AfterOnce(refusedEffects, error);
        if (joined is not null && JoinedTransaction.FindSecondConnection(error) is { } explained) throw explained;
        failure?.Throw();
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
}
