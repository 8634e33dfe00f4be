using System.Text;
using System.Text.Json;

namespace Sprag.Client;

/// <summary>What a marker stores: its message's digest, which release 0.6.0 omitted, and the job's effects.</summary>
internal sealed record Outcome(string? Digest, IReadOnlyList<Effect> Effects)
{
    public static Outcome Parse(string json, JsonSerializerOptions options)
    {
        string? digest = null;
        var effects = new List<Effect>();
        foreach (var member in Wire.Parse(Encoding.UTF8.GetBytes(json)).EnumerateObject())
        {
            void Add(JsonElement item) => effects.Add(new(member.Name, item.GetRawText(), options));

            if (member.Name == "digest") digest = member.Value.GetString();
            else if (member.Name is not (Effect.Publish or Effect.Timers)) Add(member.Value);
            else foreach (var item in member.Value.EnumerateArray()) Add(item);
        }
        return new(digest, effects);
    }

    public string ToJson() => Encoding.UTF8.GetString(Wire.WriteObject(writer =>
    {
        // The statement `erase` finds the digest by its position.
        writer.WriteText("digest", Digest);
        Effect.WriteMessages(writer, Effects);
        if (Effects.FirstOrDefault(it => it.Kind == Effect.Handoff) is { } handoff)
        {
            writer.WriteRaw(Effect.Handoff, handoff.ToString());
        }
    }).Span);
}
