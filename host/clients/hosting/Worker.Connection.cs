using System.Diagnostics.CodeAnalysis;

namespace Sprag.Client;

// Keeps the worker connected, and renews its lease.
[SuppressMessage("Design", "CA1001", Justification = "The worker's thread disposes the connection when it ends.")]
internal sealed partial class Worker
{
    private const double MaxHelloInterval = 2, WelcomeTimeout = 5, CloseTimeout = 1, MinBackoff = 0.1, MaxBackoff = 1;

    private readonly string id = Guid.NewGuid().ToString("N");

    // The causes that have been logged since the last welcome.
    private readonly HashSet<string> loggedCauses = [];

    private Connection? connection;
    private long connectionNumber;
    private bool isOpen, isAwaitingPool;

    // The latest on this connection.
    private Welcome? welcome;
    private double helloInterval = MaxHelloInterval;
    private double connectAt, lastHello, lastHeard;
    private double? closedAt;

    private void KeepConnection()
    {
        if (connection is null)
        {
            if (loop.IsDue(connectAt)) Connect();
            return;
        }
        if (isOpen && loop.IsDue(lastHello + helloInterval)) SendHello();
        if (isAwaitingPool || !loop.IsDue(lastHeard + WelcomeTimeout)) return;
        // A starved thread pool can hold a welcome back, and could not open another connection either. The hellos
        // still get through, so the decision waits until the pool has done the work that is ahead in its queue.
        isAwaitingPool = true;
        ThreadPool.QueueUserWorkItem(_ => loop.Post(DisconnectIfSilent));
    }

    private void DisconnectIfSilent()
    {
        isAwaitingPool = false;
        if (connection is null || loop.Now < lastHeard + WelcomeTimeout) return;
        Disconnect($"the host has not answered for {WelcomeTimeout} s");
    }

    /// <summary>
    /// The jobs of frames that have waited through a freeze may have run elsewhere. A gap in the hellos shows a freeze,
    /// so this must precede each hello. A gap in the welcomes would not: a starved thread pool causes one too.
    /// </summary>
    private void DisconnectIfFrozen()
    {
        if (!isOpen || loop.Now <= lastHello + WelcomeTimeout) return;
        Disconnect($"the process was frozen, and has not renewed its lease for {WelcomeTimeout} s");
    }

    private void Connect()
    {
        var number = ++connectionNumber;
        // A job from an earlier connection must not start after this connection's first hello has omitted it.
        void Post(Action action) => loop.Post(() =>
        {
            DisconnectIfFrozen();
            if (number == connectionNumber && connection is not null) action();
        });

        async Task RunAsync(Connection attempt)
        {
            var cause = await attempt.RunAsync(
                url, definition.Handler, token, () => Post(Open), frame => Post(() => Receive(frame)));
            Post(() => Disconnect(cause));
        }

        lastHeard = loop.Now;
        connection = new Connection(onProgress: () => Post(() => lastHeard = loop.Now));
        _ = RunAsync(connection);
    }

    private void Open()
    {
        (isOpen, lastHeard) = (true, loop.Now);
        SendHello();
    }

    private void SendHello()
    {
        lastHello = loop.Now;
        var concurrency = IsStopping ? 0 : options.Concurrency;
        var hello = new Hello(id, connectionNumber, options.Name, definition.Handlers.Types, concurrency, jobs.Keys);
        connection!.SendHello(hello.ToJson());
    }

    private void Receive(HostFrame frame)
    {
        // Nothing can be answered after the close frame.
        if (closedAt is not null) return;
        if (frame is Welcome latest) Renew(latest);
        else if (frame is Run run) StartJob(run);
        else if (frame is Done done) Confirm(done);
    }

    private void Renew(Welcome latest)
    {
        var isFirst = welcome is null;
        (welcome, lastHeard) = (latest, loop.Now);
        runner.SetLimits(latest);
        helloInterval = Math.Min(MaxHelloInterval, latest.LeaseSeconds / 3);
        if (!isFirst) return;
        if (!HasStopped) definition.Health.Disconnection = null;
        loggedCauses.Clear();
        logger.LogConnected(definition.Handler, url);
        foreach (var job in jobs.Values) SendResult(job);
    }

    private void Disconnect(string cause)
    {
        connection!.Dispose();
        (connection, isOpen, welcome) = (null, false, null);
        if (closedAt is not null) return;
        connectAt = loop.Now + MinBackoff + (Random.Shared.NextDouble() * (MaxBackoff - MinBackoff));
        definition.Health.Disconnection = $"the worker is not connected: {cause}";
        if (loggedCauses.Add(cause)) logger.LogDisconnected(definition.Handler, url, cause);
    }

    /// <summary>Ends the lease. Returns true once the host has confirmed that, or has had the time to do so.</summary>
    private bool CloseConnection()
    {
        if (!isOpen) return true;
        if (closedAt is null)
        {
            // The host ends a lease only if the last hello lists no job.
            SendHello();
            connection!.Close();
            closedAt = loop.Now;
        }
        return loop.IsDue(closedAt.Value + CloseTimeout);
    }
}
