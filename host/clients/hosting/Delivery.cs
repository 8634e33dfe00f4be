using System.Text.Json;
using System.Text.Unicode;
using Microsoft.Extensions.Logging;

namespace Sprag.Client;

/// <summary>One delivery of a message. Its effects reach the host with a successful result.</summary>
public sealed partial class Delivery
{
    private static readonly AsyncLocal<Delivery?> Ambient = new();

    private readonly Envelope envelope;
    private readonly SpragOptions options;
    private readonly JsonSerializerOptions json;
    private readonly ILogger logger;

    // Also the lock of all mutable fields.
    private readonly List<Effect> effects = [];
    private bool hasEnded;

    internal Delivery(
        Envelope envelope, SpragOptions options, JsonSerializerOptions json, IServiceProvider services, ILogger logger,
        CancellationToken cancellationToken)
    {
        (this.envelope, this.options, this.json, this.logger) = (envelope, options, json, logger);
        (Services, CancellationToken) = (services, cancellationToken);
    }

    /// <summary>The delivery whose handler is running the calling code, or null outside a handler.</summary>
    public static Delivery? Current => Ambient.Value;

    public string Id => envelope.Id;

    public string Type => envelope.Type;

    public string Endpoint => envelope.Endpoint;

    public string? Session => envelope.Session;

    /// <summary>Stays the same for retries, resubmissions and copies. It can serve as an idempotency key.</summary>
    public string Key => envelope.Key;

    /// <summary>Starts at 1, and rises with each retry or resubmission after a failure.</summary>
    public int Attempt => envelope.Attempt;

    /// <summary>Starts at 1 in each attempt, and rises after each transient result.</summary>
    public int DeliveryCount => envelope.DeliveryCount;

    /// <summary>When the transport accepted the message.</summary>
    public DateTimeOffset? Time => envelope.Time;

    public string? Subject => envelope.Subject;

    public string? CorrelationId => envelope.CorrelationId;

    public string? TraceParent => envelope.TraceParent;

    public string? TraceState => envelope.TraceState;

    /// <summary>The application properties, which a sender sets as <see cref="Message.Headers"/>.</summary>
    public IReadOnlyDictionary<string, JsonElement> Properties => envelope.Properties;

    public string? ContentType => envelope.ContentType;

    /// <summary>The payload's exact bytes.</summary>
    public ReadOnlyMemory<byte> Body => envelope.Body;

    /// <summary>The dependency-injection scope of this message.</summary>
    public IServiceProvider Services { get; }

    /// <summary>
    /// Is cancelled at the job's time limit, when a stop has waited for <see cref="SpragOptions.StopTimeout"/>, and
    /// when the host no longer wants the result. A lost connection does not cancel it.
    /// </summary>
    public CancellationToken CancellationToken { get; }

    /// <summary>Returns the payload as text. Invalid UTF-8 is a dead letter.</summary>
    public string Text() => ExactJson.StrictUtf8.GetString(Utf8Body());

    /// <summary>Deserialises the payload. One that does not fit, or is empty or null, is a dead letter.</summary>
    public T Json<T>() => (T)Json(typeof(T));

    /// <summary>Answers the message's sender. A second reply throws.</summary>
    public void Reply(Message message) => AddReply(message);

    /// <summary>Replies with a JSON body whose type is the name of its class.</summary>
    public void Reply(object body) => AddReply(body);

    /// <summary>Publishes to a queue or topic. The message's <c>At</c> or <c>Delay</c> schedules it.</summary>
    public void Publish(string entity, Message message, string? replyTo = null) =>
        AddPublished(entity, message, replyTo);

    /// <summary>Publishes a JSON body whose type is the name of its class.</summary>
    public void Publish(string entity, object body) => AddPublished(entity, body, null);

    /// <summary>Sends a message to this endpoint and session later. Replaces a timer of that name.</summary>
    public void SetTimer(string name, TimeSpan delay, Message message) => AddTimer(name, delay, message);

    /// <summary>Sets a timer with a JSON body whose type is the name of its class.</summary>
    public void SetTimer(string name, TimeSpan delay, object body) => AddTimer(name, delay, body);

    public void CancelTimer(string name)
    {
        ArgumentException.ThrowIfNullOrEmpty(name);
        Add(Effect.Create(Effect.Timers, json, writer =>
        {
            writer.WriteText("name", name);
            writer.WriteBoolean("cancel", true);
        }));
    }

    /// <summary>Makes the result a handoff: the session waits until another system settles the message.</summary>
    public void Handoff(string reason, string? externalId = null, DateTimeOffset? expectedBy = null)
    {
        ArgumentNullException.ThrowIfNull(reason);
        Add(Effect.Create(Effect.Handoff, json, writer =>
        {
            writer.WriteText("reason", reason);
            writer.WriteText("external_id", externalId);
            writer.WriteTime("expected_by", expectedBy);
        }));
    }

    internal object Json(Type type)
    {
        try
        {
            return ExactJson.Decode(Utf8Body(), type, json) ?? throw new JsonException("it is null");
        }
        catch (JsonException cause)
        {
            throw new SpragDeadLetterException(
                "bad-body", $"the payload is not JSON for {type.Name}: {cause.Message}", cause);
        }
    }

    internal void Add(Effect effect)
    {
        lock (effects)
        {
            RequireRunning();
            if (isOutcomeFinal && effect.Kind is Effect.Publish or Effect.Timers)
            {
                refusedEffects.Add(effect.Describe());
                throw SpragFailedException.AfterOnce([refusedEffects[^1]]);
            }
            if (effect.Kind is Effect.Reply or Effect.Handoff && effects.Exists(other => other.Kind == effect.Kind))
            {
                throw new InvalidOperationException($"the message already has a {effect.Kind}, and can have only one");
            }
            effects.Add(effect);
            jobEffects.Value?.Add(effect);
        }
    }

    private void AddReply(object message) => Add(Effect.Create(Effect.Reply, message, json));

    private void AddPublished(string entity, object message, string? replyTo)
    {
        ArgumentException.ThrowIfNullOrEmpty(entity);
        Add(Effect.Create(Effect.Publish, message, json, writer =>
        {
            writer.WriteText("entity", entity);
            writer.WriteText("reply_to", replyTo);
        }));
    }

    private void AddTimer(string name, TimeSpan delay, object message)
    {
        ArgumentException.ThrowIfNullOrEmpty(name);
        ArgumentOutOfRangeException.ThrowIfLessThan(delay, TimeSpan.Zero);
        ArgumentOutOfRangeException.ThrowIfGreaterThan(delay, TimeSpan.FromDays(3650));
        Add(Effect.Create(Effect.Timers, message, json, writer =>
        {
            writer.WriteText("name", name);
            writer.WriteMilliseconds("delay_ms", delay);
        }));
    }

    private ReadOnlySpan<byte> Utf8Body() => Utf8.IsValid(Body.Span)
        ? Body.Span
        : throw new SpragDeadLetterException("bad-body", "the payload is not UTF-8");

    private void RequireRunning()
    {
        if (hasEnded) throw new InvalidOperationException("the handler has returned; await all of its work");
    }
}
