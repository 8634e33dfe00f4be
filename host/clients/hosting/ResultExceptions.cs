namespace Sprag.Client;

/// <summary>Fails the message. The endpoint's retry policy applies, and the session is blocked meanwhile.</summary>
public sealed class SpragFailedException(string kind, string text, Exception? inner = null) : Exception(text, inner)
{
    public string Kind { get; } = kind;

    /// <summary>Replaces the retry policy's delay.</summary>
    public TimeSpan? RetryAfter { get; init; }

    /// <summary>The library has failed a job that reported no error, and whose SQL may have committed.</summary>
    internal bool IsRefusal { get; private init; }

    internal static SpragFailedException OnceAborted(string text, Exception? inner = null) =>
        new("once-aborted", text, inner) { IsRefusal = true };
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
