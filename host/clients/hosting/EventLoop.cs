using System.Diagnostics;

namespace Sprag.Client;

/// <summary>Runs posted actions and timers on one thread. .NET's own timers would need the thread pool.</summary>
internal sealed class EventLoop
{
    private readonly long origin = Stopwatch.GetTimestamp();
    private readonly Queue<Action> posted = [];
    private double wakeAt;
    private bool hasEnded;

    /// <summary>The seconds since the loop was created.</summary>
    public double Now => Stopwatch.GetElapsedTime(origin).TotalSeconds;

    /// <summary>Any thread can call this. After the loop's end, it does nothing.</summary>
    public void Post(Action action)
    {
        lock (posted)
        {
            if (!hasEnded) posted.Enqueue(action);
            Monitor.Pulse(posted);
        }
    }

    /// <summary>Tells whether a time has come, and has the loop check its timers again no later than that.</summary>
    public bool IsDue(double time)
    {
        wakeAt = Math.Min(wakeAt, time);
        return time <= Now;
    }

    /// <summary>Runs the posted actions and then <paramref name="checkTimers"/>, until that is false.</summary>
    public void Run(Func<bool> checkTimers)
    {
        try
        {
            do
            {
                foreach (var action in Take()) action();
                wakeAt = double.PositiveInfinity;
            }
            while (checkTimers());
        }
        finally
        {
            lock (posted) hasEnded = true;
        }
    }

    private Action[] Take()
    {
        lock (posted)
        {
            var milliseconds = Math.Clamp(Math.Ceiling((wakeAt - Now) * 1000), 0, int.MaxValue);
            if (posted.Count == 0) Monitor.Wait(posted, (int)milliseconds);
            var actions = posted.ToArray();
            posted.Clear();
            return actions;
        }
    }
}
