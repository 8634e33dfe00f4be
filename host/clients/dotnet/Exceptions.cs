namespace Sprag.Client;

/// <summary>The base of all exceptions, except those for an invalid argument and for cancellation.</summary>
public class SpragException(string message, Exception? inner = null) : Exception(message, inner)
{
    /// <summary>The ids of the operation's messages, in order. Empty for a query.</summary>
    public IReadOnlyList<string> MessageIds { get; init; } = [];

    public string? MessageId => MessageIds.Count > 0 ? MessageIds[0] : null;

    /// <summary>Null if the last attempt got no response.</summary>
    public int? HttpStatus { get; init; }

    /// <summary>The code for <c>sprag explain</c>.</summary>
    public string? Code { get; init; }
}

/// <summary>The host may have stored the messages. To continue, repeat the operation with the same ids.</summary>
public sealed class OutcomeUnknownException(string message, Exception? inner = null) : SpragException(message, inner);

/// <summary>The handler of a call or a query did not succeed.</summary>
public sealed class CallFailedException(string kind, string text, string outcome) : SpragException($"{kind}: {text}")
{
    public string Kind { get; } = kind;

    public string Text { get; } = text;

    /// <summary>The event's outcome, such as <c>failed</c> or <c>dead-lettered</c>.</summary>
    public string Outcome { get; } = outcome;
}

/// <summary>The call is stored and has no answer yet. Pass <see cref="Call"/> to <c>WaitAsync</c>.</summary>
public sealed class CallPendingException(string status, CallReference call)
    : SpragException($"call {call.MessageId} is stored and has no answer yet ({status})")
{
    /// <summary><c>parked</c>, <c>retrying</c>, <c>handed-off</c> or <c>pending</c>.</summary>
    public string Status { get; } = status;

    public CallReference Call { get; } = call;
}

/// <summary>The caller cancelled an operation. The host still processes the messages that it has stored.</summary>
public sealed class SpragCanceledException(IReadOnlyList<string> messageIds, CancellationToken token)
    : OperationCanceledException(token)
{
    public IReadOnlyList<string> MessageIds { get; } = messageIds;
}
