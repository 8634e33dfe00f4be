namespace Sprag.Client;

/// <summary>How far a delivery's <c>OnceAsync</c> has come.</summary>
internal enum OnceState
{
    /// <summary>It was not called, or its job has not finished.</summary>
    None,

    /// <summary>Another transaction holds a lock that it needs, so the job has not started.</summary>
    Locked,

    /// <summary>The job and its marker are written, and wait for the commit.</summary>
    Finished,

    Committed,

    /// <summary>It has found the marker of an earlier run.</summary>
    Repeat,
}
