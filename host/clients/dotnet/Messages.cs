namespace Sprag.Client;

/// <summary>A message or a query.</summary>
/// <param name="Type">The event type.</param>
/// <param name="Body">A string is sent as text, a byte array or memory unchanged, and any other value as JSON.</param>
public sealed record Message(string Type, object? Body = null)
{
    public string? Session { get; init; }

    /// <summary>Default: a new GUID for each operation.</summary>
    public string? Id { get; init; }

    /// <summary>Strings, numbers and booleans.</summary>
    public IReadOnlyDictionary<string, object>? Headers { get; init; }

    /// <summary>Default: text/plain, application/octet-stream or application/json, according to the body.</summary>
    public string? ContentType { get; init; }

    public string? CorrelationId { get; init; }

    /// <summary>For sends: the delivery time.</summary>
    public DateTimeOffset? At { get; init; }

    /// <summary>For sends, instead of <see cref="At"/>: the time until delivery.</summary>
    public TimeSpan? Delay { get; init; }

    /// <summary>For sends.</summary>
    public TimeSpan? TimeToLive { get; init; }
}

public record RequestOptions
{
    /// <summary>Deadline of this operation with all its retries.</summary>
    public TimeSpan? Timeout { get; init; }

    /// <summary>W3C trace context. Without it, <see cref="HttpClient"/> propagates the current activity.</summary>
    public string? TraceParent { get; init; }

    /// <summary>For calls and waits: runs before the result if that is an earlier request's with the same id.</summary>
    public Action<Repeat>? OnRepeat { get; init; }
}

/// <summary>A result belongs to an earlier request with the same id.</summary>
/// <param name="BodyDiffers">Whether the earlier request had another body. Null if the host does not know.</param>
public sealed record Repeat(bool? BodyDiffers);

public sealed record CallOptions : RequestOptions
{
    /// <summary>For a topic: the endpoint whose answer counts.</summary>
    public string? Endpoint { get; init; }
}

/// <summary>For a watch, <see cref="RequestOptions.Timeout"/> is the deadline of the first reply.</summary>
public sealed record WatchOptions : RequestOptions
{
    private readonly TimeSpan? retryFor;

    /// <summary>How long to retry in each later outage. It may be infinite. Default: 5 minutes.</summary>
    public TimeSpan RetryFor { get => retryFor ?? TimeSpan.FromMinutes(5); init => retryFor = value; }

    internal bool HasRetryFor => retryFor is not null;
}

/// <summary>A request to cancel the workflows of a session.</summary>
public sealed record WorkflowCancellation(string Session)
{
    /// <summary>The type of the workflow to cancel. Default: all of the session's.</summary>
    public string? Workflow { get; init; }

    /// <summary>The text that the workflow and its caller get.</summary>
    public string? Reason { get; init; }

    /// <summary>Ends the workflow at once, without compensation.</summary>
    public bool Force { get; init; }

    /// <summary>The id of the cancellation's message. Default: a new GUID.</summary>
    public string? Id { get; init; }
}

/// <summary>Identifies a call or a sent message.</summary>
public sealed record CallReference(string Entity, string MessageId, string? Endpoint = null)
{
    /// <summary>Tells this call from another one with the same id.</summary>
    public string? Request { get; init; }
}

/// <summary>A handler's reply, with its event type.</summary>
public sealed record Reply(string? Type, string? ContentType, ReadOnlyMemory<byte> Body)
{
    /// <summary>The body as text. Throws if it is not UTF-8.</summary>
    public string Text => ExactJson.StrictUtf8.GetString(Body.Span);

    /// <summary>Omits <see cref="Text"/>, which a binary body does not have.</summary>
    public override string ToString() => $"Reply {{ Type = {Type}, ContentType = {ContentType}, {Body.Length} bytes }}";
}
