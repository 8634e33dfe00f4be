using System.Text;
using System.Text.Json.Serialization;

namespace Sprag.Client;

/// <summary>The entities to which an endpoint can publish, and the host's limits on its messages, in bytes.</summary>
internal sealed class Destinations
{
    private const int MaxPropertyNameBytes = 256;

    private static readonly (string Name, int Limit)[] MaxLengths =
        [("id", 512), ("session", 128), ("correlation_id", 128), ("content_type", 128), ("name", 128)];

    [JsonPropertyName("entities")]
    public required Dictionary<string, long> Entities { get; init; }

    /// <summary>The prefixes of entities on remote brokers, which the host cannot list.</summary>
    [JsonPropertyName("unchecked")]
    public required string[] Unchecked { get; init; }

    [JsonPropertyName("needs_session")]
    public string[] NeedsSession { get; set; } = [];

    [JsonPropertyName("needs_namespace")]
    public bool NeedsNamespace { get; init; }

    [JsonPropertyName("reserved_properties")]
    public string[] ReservedProperties { get; set; } = [];

    [JsonPropertyName("timer_bytes")]
    public long? TimerBytes { get; init; }

    [JsonPropertyName("max_message_bytes")]
    public required long MaxMessageBytes { get; init; }

    [JsonPropertyName("max_total_bytes")]
    public required long MaxTotalBytes { get; init; }

    /// <summary>Says why the host would refuse these effects, if it would.</summary>
    public string? FindRefusal(IReadOnlyList<Effect> effects, Envelope handled)
    {
        var refusals = effects.Select(effect => FindRefusal(effect) ?? FindBadHeader(effect, handled));
        if (refusals.FirstOrDefault(it => it is not null) is { } refusal) return refusal;
        var total = effects.Sum(effect => effect.BodyBytes);
        return total > MaxTotalBytes
            ? $"the messages have {total} bytes together, and the host accepts {MaxTotalBytes}; send less, or raise "
                + "the handler's limits.outgoing_bytes"
            : null;
    }

    private string? FindBadHeader(Effect effect, Envelope handled)
    {
        if (effect.Kind == Effect.Handoff) return null;
        var members = effect.Members;
        string? Text(string name) => members.TryGetProperty(name, out var value) ? value.GetString() : null;

        foreach (var (name, limit) in MaxLengths)
        {
            if (Text(name) is not { } text) continue;
            if (string.IsNullOrWhiteSpace(text) || text.Length > limit || text.Any(char.IsControl))
            {
                return $"a message's {name} must have 1 to {limit} characters, and no control characters";
            }
        }
        var headers = members.TryGetProperty("properties", out var properties)
            ? properties.EnumerateObject().Select(property => property.Name)
            : [];
        foreach (var name in headers)
        {
            if (Encoding.UTF8.GetByteCount(name) is 0 or > MaxPropertyNameBytes || name.Any(char.IsControl))
            {
                return $"a header's name must have 1 to {MaxPropertyNameBytes} bytes, and no control characters";
            }
            if (ReservedProperties.Contains(name) && !handled.Properties.ContainsKey(name))
            {
                return $"the header {name} is reserved for the host; rename it";
            }
        }
        if (Text("type") is not { } type) return null;
        var needsSession = effect.Kind == Effect.Timers || NeedsSession.Contains(Text("entity"));
        if (needsSession && string.IsNullOrEmpty(Text("session") ?? handled.Session))
        {
            return $"the message {type} needs a session, but the handled one has none; send or publish it with one";
        }
        return NeedsNamespace && effect.Kind == Effect.Publish && (Text("full_type") ?? type).IndexOfAny(['.', ':']) < 0
            ? $"the type {type} has no namespace, so MassTransit would skip the message; use the full name"
            : null;
    }

    private string? FindRefusal(Effect effect)
    {
        var size = effect.BodyBytes + effect.PropertyBytes;
        string? FindExcess(long? limit, string receiver) => size > limit
            ? $"the message {effect.Type} has {size} bytes, and {receiver} accepts {limit}; send a smaller one, for "
                + "example with a reference to the data"
            : null;

        string? refusal = null;
        if (effect.Kind == Effect.Timers) refusal = FindExcess(TimerBytes, "a timer");
        else if (effect.Kind == Effect.Publish && effect.Entity is { } entity)
        {
            if (Entities.TryGetValue(entity, out var limit)) refusal = FindExcess(limit, entity);
            else if (!Unchecked.Any(prefix => entity.StartsWith(prefix, StringComparison.Ordinal)))
            {
                refusal = $"the message {effect.Type} is for {entity}, which is not a queue or topic that the "
                    + "endpoint can publish to; correct the name, or declare the entity in sprag.toml";
            }
        }
        return refusal ?? FindExcess(MaxMessageBytes, "the host");
    }
}
