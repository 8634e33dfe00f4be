using System.Text;
using System.Text.Json;

namespace Sprag.Client;

/// <summary>A reply, a published message, a change to a timer or a handoff, in its serialised form.</summary>
public sealed class Effect
{
    internal const string Reply = "reply", Publish = "publish", Timers = "timers", Handoff = "handoff";

    private const int ShownBodyLength = 200;

    private readonly string json;
    private readonly JsonSerializerOptions options;

    internal Effect(string kind, string json, JsonSerializerOptions options) =>
        (Kind, this.json, this.options) = (kind, json, options);

    /// <summary>The members as the service protocol names them, such as <c>session</c> or <c>delay_ms</c>.</summary>
    public JsonElement Members => Wire.Parse(Encoding.UTF8.GetBytes(json));

    public string? Type => Members.TryGetProperty("type", out var type) ? type.GetString() : null;

    public string? Entity => Members.TryGetProperty("entity", out var entity) ? entity.GetString() : null;

    /// <summary>The member of a stored outcome that holds this effect.</summary>
    internal string Kind { get; }

    /// <summary>The size of a message's body. It is 0 for an effect from a marker, which needs no check.</summary>
    internal long BodyBytes { get; private set; }

    internal long PropertyBytes { get; private set; }

    /// <summary>Deserialises a JSON body.</summary>
    public T? Json<T>() =>
        (T?)ExactJson.Decode(Encoding.UTF8.GetBytes(Members.GetProperty("data").GetRawText()), typeof(T), options);

    public override string ToString() => json;

    internal static string NameOf(Type type) => type.IsGenericType || type.IsArray || type == typeof(string)
        ? throw new ArgumentException($"{type} has no name that can be a message's type; give the type explicitly")
        : type.Name;

    internal static Effect Create(string kind, JsonSerializerOptions options, Action<Utf8JsonWriter> writeMembers) =>
        new(kind, Encoding.UTF8.GetString(Wire.WriteObject(writeMembers).Span), options);

    /// <summary>
    /// Creates an effect with a <see cref="Message"/>, or with a body whose class gives the type. Only a published
    /// message can be addressed and scheduled.
    /// </summary>
    internal static Effect Create(
        string kind, object content, JsonSerializerOptions options, Action<Utf8JsonWriter>? writeMembers = null)
    {
        var message = content as Message ?? new(NameOf(content.GetType()), content);
        ArgumentException.ThrowIfNullOrEmpty(message.Type);
        if (message.TimeToLive is not null) throw new ArgumentException("a handler's message cannot have TimeToLive");
        if (message is { At: not null, Delay: not null }) throw new ArgumentException("give At or Delay, not both");
        ArgumentOutOfRangeException.ThrowIfLessThan(message.Delay.GetValueOrDefault(), TimeSpan.Zero, "Delay");
        if (kind != Publish && message is not { Id: null, Session: null, At: null, Delay: null })
        {
            throw new ArgumentException("the message of a reply or a timer cannot have Id, Session, At or Delay");
        }
        var (text, bytes, _) = ExactJson.Encode(message.Body, options);
        var properties = message.Headers is null ? null : SerializeProperties(message.Headers);
        var effect = Create(kind, options, writer =>
        {
            writeMembers?.Invoke(writer);
            writer.WriteText("type", message.Type);
            if (content is not Message) writer.WriteText("full_type", content.GetType().FullName);
            writer.WriteText("id", message.Id);
            writer.WriteText("session", message.Session);
            writer.WriteTime("at", message.At ?? DateTimeOffset.UtcNow + message.Delay);
            writer.WriteText("correlation_id", message.CorrelationId);
            writer.WriteText("content_type", message.ContentType);
            if (properties is not null) writer.WriteRaw("properties", properties);
            if (message.Body is string) writer.WriteText("text", text);
            else if (text is not null) writer.WriteRaw("data", text);
            else if (bytes is not null) writer.WriteBase64String("data_base64", bytes);
        });
        effect.BodyBytes = bytes?.Length ?? Encoding.UTF8.GetByteCount(text ?? "");
        effect.PropertyBytes = Encoding.UTF8.GetByteCount(properties ?? "");
        return effect;
    }

    /// <summary>Writes the members <c>reply</c>, <c>publish</c> and <c>timers</c>.</summary>
    internal static void WriteMessages(Utf8JsonWriter writer, IReadOnlyList<Effect> effects)
    {
        foreach (var group in effects.Where(effect => effect.Kind != Handoff).GroupBy(effect => effect.Kind))
        {
            var items = string.Join(',', group);
            writer.WriteRaw(group.Key, group.Key == Reply ? items : $"[{items}]");
        }
    }

    /// <summary>Describes a published message or a change to a timer for an error, with a shortened body.</summary>
    internal string Describe()
    {
        var members = Members;
        JsonElement? Find(string name) => members.TryGetProperty(name, out var value) ? value : null;

        if (Find("cancel") is not null) return $"the cancellation of the timer {Find("name")}";
        var target = Kind == Publish ? $"to {Entity}" : $"for the timer {Find("name")}";
        var body = (Find("data") ?? Find("text") ?? Find("data_base64"))?.GetRawText() ?? "no body";
        if (body.Length > ShownBodyLength) body = $"{body[..ShownBodyLength]}...";
        return $"{Type} {target} with {body}";
    }

    private static string SerializeProperties(IReadOnlyDictionary<string, object> headers)
    {
        var json = Wire.Serialize(headers);
        foreach (var (name, value) in Envelope.ParseProperties(json))
        {
            if (value.ValueKind is not (JsonValueKind.Object or JsonValueKind.Array)) continue;
            throw new ArgumentException($"the header {name} must be a string, a number, a boolean or null");
        }
        return json;
    }
}
