using System.Text.Json.Serialization;

namespace Sprag.Client;

/// <summary>The entities to which an endpoint can publish, and the host's limits on its messages, in bytes.</summary>
internal sealed class Destinations
{
    [JsonPropertyName("entities")]
    public required Dictionary<string, long> Entities { get; init; }

    /// <summary>The prefixes of entities on remote brokers, which the host cannot list.</summary>
    [JsonPropertyName("unchecked")]
    public required string[] Unchecked { get; init; }

    [JsonPropertyName("timer_bytes")]
    public long? TimerBytes { get; init; }

    [JsonPropertyName("max_message_bytes")]
    public required long MaxMessageBytes { get; init; }

    [JsonPropertyName("max_total_bytes")]
    public required long MaxTotalBytes { get; init; }

    /// <summary>Says why the host would refuse these effects, if it would.</summary>
    public string? FindRefusal(IReadOnlyList<Effect> effects)
    {
        if (effects.Select(FindRefusal).FirstOrDefault(it => it is not null) is { } refusal) return refusal;
        var total = effects.Sum(effect => effect.BodyBytes);
        return total > MaxTotalBytes
            ? $"the messages have {total} bytes together, and the host accepts {MaxTotalBytes}; send less, or raise "
                + "the handler's limits.outgoing_bytes"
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
