using System.Transactions;

namespace Sprag.Client;

/// <summary>
/// Delays the rollback of an ambient transaction until the job has ended. Npgsql rolls back as soon as a scope times
/// out, and each later statement of the job would then commit by itself.
/// </summary>
internal sealed class ScopeGuard(ConnectionWatch watch, Func<bool> isInsideJob) : IEnlistmentNotification
{
    private readonly TaskCompletionSource jobEnded = new();
    private readonly TaskCompletionSource transactionEnded = new(TaskCreationOptions.RunContinuationsAsynchronously);
    private volatile bool isAborted;

    public bool IsTransactionOpen => !transactionEnded.Task.IsCompleted;

    /// <summary>Runs the job, and throws if the transaction has aborted in the meantime.</summary>
    public async Task RunAsync(Transaction ambient, Func<Task> job)
    {
        ambient.TransactionCompleted += (_, _) => transactionEnded.TrySetResult();
        // With this option, the guard is notified before the provider, whose commit keeps its single phase.
        ambient.EnlistVolatile(this, EnlistmentOptions.EnlistDuringPrepareRequired);
        try
        {
            await job();
        }
        finally
        {
            jobEnded.SetResult();
            // The provider's rollback uses the connection on another thread.
            if (isAborted) await transactionEnded.Task;
        }
        if (isAborted) throw Aborted();
    }

    public void Rollback(Enlistment enlistment)
    {
        isAborted = true;
        // A job that aborts the transaction cannot wait for itself.
        if (isInsideJob()) watch.Close(Aborted());
        else if (!watch.HasClosed) jobEnded.Task.Wait();
        enlistment.Done();
    }

    public void Prepare(PreparingEnlistment preparingEnlistment) => preparingEnlistment.Done();

    public void Commit(Enlistment enlistment) => enlistment.Done();

    public void InDoubt(Enlistment enlistment) => enlistment.Done();

    private static SpragFailedException Aborted() => SpragFailedException.OnceAborted(
        "the TransactionScope timed out or was aborted while the job ran; give it a timeout longer than the job, and "
        + "complete each nested scope");
}
