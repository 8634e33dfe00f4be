using Microsoft.Extensions.Logging;

namespace Sprag.Client;

/// <summary>
/// The worker's side of the service protocol: its jobs and its stop. One thread of its own runs all private members,
/// and no code of a job, so a busy application cannot delay a hello or a deadline. Times are in seconds.
/// </summary>
// Worker.Connection.cs has the connection and the lease.
internal sealed partial class Worker(
    WorkerDefinition definition, Uri url, string? token, JobRunner runner, ILogger logger)
{
    private const double CancelledJobsTimeout = 5;

    private readonly SpragOptions options = definition.Options;
    private readonly EventLoop loop = new();
    private readonly TaskCompletionSource ended = new(TaskCreationOptions.RunContinuationsAsynchronously);
    private readonly Dictionary<string, Job> jobs = [];
    private readonly HashSet<Job> running = [];
    private volatile bool isStarted;

    // When a stop cancels the jobs. It is null before the stop.
    private double? cancelAt;
    private double lastJobEnd;

    /// <summary>
    /// Completes when the worker has stopped, and is complete if it never started. A job that outlasts the stop keeps
    /// the worker's thread and its lease, so that it is not repeated while it runs.
    /// </summary>
    public Task Completion => isStarted ? ended.Task : Task.CompletedTask;

    private bool IsStopping => cancelAt is not null;

    private bool HasStopped => ended.Task.IsCompleted;

    public void Start()
    {
        isStarted = true;
        // UnsafeStart keeps the caller's activity, log scopes and transaction from reaching the jobs.
        new Thread(Run) { Name = "Sprag worker", IsBackground = true }.UnsafeStart();
    }

    /// <summary>Takes no more jobs, and cancels the running ones after the option StopTimeout.</summary>
    public void Stop() => loop.Post(() => BeginStop(options.StopTimeout.TotalSeconds));

    /// <summary>Takes no more jobs, and cancels the running ones.</summary>
    public void StopNow() => loop.Post(() => BeginStop(0));

    private void Run()
    {
        try
        {
            using var threads = new ThreadPoolMinimum(options.Concurrency, logger);
            loop.Run(CheckTimers);
        }
        // An unhandled exception would end the process, which may be a web server.
        catch (Exception error)
        {
            definition.Health.Fault = $"the worker has failed: {error.Message}";
            foreach (var job in running) job.Cancel(Cancellation.Stop, logger);
            _ = Task.Run(() => logger.LogCrash(error, definition.Handler));
        }
        finally
        {
            connection?.Dispose();
            CompleteStop();
        }
    }

    private void CompleteStop()
    {
        definition.Health.Disconnection = "the worker has stopped";
        ended.TrySetResult();
    }

    /// <summary>Returns false once the worker no longer needs its lease.</summary>
    private bool CheckTimers()
    {
        DisconnectIfFrozen();
        CheckDeadlines();
        if (cancelAt is { } time)
        {
            if (jobs.Count == 0) return !CloseConnection();
            foreach (var job in running) CancelIfDue(job, time, Cancellation.Stop);
            if (!HasStopped && loop.IsDue(time + CancelledJobsTimeout))
            {
                logger.LogAbandoned(definition.Handler, jobs.Count);
                CompleteStop();
            }
            // The last result also gets some time to reach a host.
            if (HasStopped && running.Count == 0 && loop.IsDue(lastJobEnd + CancelledJobsTimeout)) return false;
        }
        KeepConnection();
        return true;
    }

    private void CheckDeadlines()
    {
        string? fault = null;
        foreach (var job in running)
        {
            CancelIfDue(job, job.Deadline, Cancellation.Deadline);
            if (!job.IsStalled && !loop.IsDue(job.Deadline + options.UnhealthyAfter.TotalSeconds)) continue;
            fault = $"the job of {job.Description} ignores its cancellation, and is past its time limit";
            if (!job.IsStalled) logger.LogStall(definition.Handler, fault);
            job.IsStalled = true;
        }
        definition.Health.Fault = fault;
    }

    private void CancelIfDue(Job job, double time, Cancellation reason)
    {
        if (job.Cancellation == Cancellation.None && loop.IsDue(time)) job.Cancel(reason, logger);
    }

    private void BeginStop(double timeout)
    {
        var wasStopping = IsStopping;
        cancelAt = Math.Min(cancelAt ?? double.PositiveInfinity, loop.Now + timeout);
        DisconnectIfFrozen();
        if (!wasStopping && isOpen) SendHello();
    }

    private void StartJob(Run run)
    {
        var job = new Job(run.Id, loop.Now + run.Seconds);
        if (!jobs.TryAdd(job.Id, job)) return;
        void Wait(string reason) => EndJob(job, ResultFrame.Create(job.Id, HandlerResult.Wait(reason)));

        if (IsStopping) Wait("the worker is stopping");
        else if (running.Count >= options.Concurrency) Wait("the worker has no free slot");
        else if (definition.Handlers.Choose(run.Types) is not { } type)
        {
            Wait($"the worker has no handler for {run.Types.FirstOrDefault("a message without a type")}");
        }
        else
        {
            running.Add(job);
            _ = Task.Run(async () =>
            {
                var result = await runner.RunAsync(job, type, run);
                loop.Post(() => EndJob(job, result));
            });
        }
    }

    private void EndJob(Job job, ResultFrame result)
    {
        if (running.Remove(job)) lastJobEnd = loop.Now;
        job.Result = result;
        SendResult(job);
    }

    private void Confirm(Done done)
    {
        if (!jobs.TryGetValue(done.RunId, out var job)) return;
        if (job.Result is null) job.Cancel(Cancellation.Unwanted, logger);
        else jobs.Remove(job.Id);
    }

    /// <summary>Checks the limits at each send, because a kept result can go to another host.</summary>
    private void SendResult(Job job)
    {
        if (job.Result is null || connection is null || welcome is null) return;
        if (job.Result.FindExcess(welcome) is { } excess)
        {
            logger.LogRefusal(job.Description, excess);
            var refusal = HandlerResult.Refusal("output-limit", excess);
            refusal.IsRepeat = job.Result.IsRepeat;
            job.Result = ResultFrame.Create(job.Id, refusal);
        }
        connection.SendResult(job.Result.Json);
    }
}
