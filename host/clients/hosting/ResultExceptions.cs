namespace Sprag.Client;

/// <summary>Fails the message. The endpoint's retry policy applies, and the session is blocked meanwhile.</summary>
public sealed class SpragFailedException(string kind, string text, Exception? inner = null) : Exception(text, inner)
{
    public string Kind { get; } = kind;

    /// <summary>Replaces the retry policy's delay.</summary>
    public TimeSpan? RetryAfter { get; init; }

    /// <summary>The result's cause, if the library and not the job has failed the message.</summary>
    internal string? Cause { get; private init; }

    internal static SpragFailedException Refusal(string kind, string text, Exception? inner = null) =>
        new(kind, text, inner) { Cause = "refused" };

    /// <summary>The job has reported no error, and some of its SQL may have committed.</summary>
    internal static SpragFailedException OnceAborted(string text, Exception? inner = null) =>
        Refusal("once-aborted", text, inner);

    internal static SpragFailedException AfterOnce(IEnumerable<string> refused, Exception? inner = null)
    {
        var text = "a handler cannot publish, change a timer or discard after OnceAsync, because a repeat would "
            + "differ; publish inside the job. These were refused, and a resubmission will not send them: "
            + string.Join("; ", refused);
        return new("after-once", text, inner) { Cause = "after-commit" };
    }
}

/// <summary>Has the message redelivered without using an attempt.</summary>
public sealed class SpragTransientException(string text, Exception? inner = null) : Exception(text, inner)
{
    /// <summary>The delay before the redelivery.</summary>
    public TimeSpan? RetryAfter { get; init; }
}

/// <summary>Dead-letters the message.</summary>
public sealed class SpragDeadLetterException(string reason, string text, Exception? inner = null)
    : Exception(text, inner)
{
    public string Reason { get; } = reason;
}

/// <summary>Ends the message without effects. Inside <c>OnceAsync</c>, it rolls the transaction back.</summary>
public sealed class SpragDiscardException(string reason) : Exception(reason);
