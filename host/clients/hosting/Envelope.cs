using System.Globalization;
using System.Text;
using System.Text.Json;

namespace Sprag.Client;

/// <summary>The attributes and the payload of a job's CloudEvent.</summary>
internal sealed record Envelope(string Id, string Type, string Endpoint, string Key, string Digest, long Dispatched)
{
    /// <summary>The run's <c>keep_since_ms</c>. Markers from then on may belong to unresolved events.</summary>
    public long? KeepSince { get; init; }

    public string? Session { get; init; }
    public int Attempt { get; init; } = 1;
    public int DeliveryCount { get; init; } = 1;
    public DateTimeOffset? Time { get; init; }
    public string? Subject { get; init; }
    public string? CorrelationId { get; init; }
    public string? TraceParent { get; init; }
    public string? TraceState { get; init; }
    public required IReadOnlyDictionary<string, JsonElement> Properties { get; init; }
    public string? ContentType { get; init; }
    public ReadOnlyMemory<byte> Body { get; init; }

    public static Envelope Parse(ReadOnlyMemory<byte> json)
    {
        var members = Wire.SplitMembers(json);
        T? Optional<T>(string name)
        {
            try
            {
                return members.TryGetValue(name, out var value) ? JsonSerializer.Deserialize<T>(value.Span) : default;
            }
            catch (JsonException cause)
            {
                throw new JsonException($"{name} is invalid", cause);
            }
        }
        JsonException Invalid(string name) => new($"{name} is missing or invalid");
        string Text(string name) => Optional<string>(name) ?? throw Invalid(name);
        int Count(string name) => Optional<int>(name) is > 0 and var count ? count : throw Invalid(name);
        string Hash(string name) =>
            Text(name) is { Length: 64 } hash && hash.All(char.IsAsciiHexDigitLower) ? hash : throw Invalid(name);

        if (Text("specversion") != "1.0") throw Invalid("specversion");
        if (!long.TryParse(Text("spragdispatched"), NumberStyles.None, CultureInfo.InvariantCulture, out var at))
        {
            throw Invalid("spragdispatched");
        }

        var contentType = Optional<string>("datacontenttype");
        ReadOnlyMemory<byte> body = Optional<byte[]>("data_base64");
        if (members.TryGetValue("data", out var data))
        {
            body = IsJson(contentType) ? data : Encoding.UTF8.GetBytes(Text("data"));
        }
        return new(Text("id"), Text("type"), Text("spragendpoint"), Hash("spragkey"), Hash("spragdigest"), at)
        {
            Session = Optional<string>("spragsession"),
            Attempt = Count("spragattempt"),
            DeliveryCount = Count("spragdelivery"),
            Time = Optional<DateTimeOffset?>("time"),
            Subject = Optional<string>("subject"),
            CorrelationId = Optional<string>("correlationid"),
            TraceParent = Optional<string>("traceparent"),
            TraceState = Optional<string>("tracestate"),
            Properties = ParseProperties(Optional<string>("spragproperties") ?? "{}"),
            ContentType = Optional<string>("spragcontenttype") ?? contentType,
            Body = body,
        };
    }

    public static Dictionary<string, JsonElement> ParseProperties(string json) =>
        JsonSerializer.Deserialize<Dictionary<string, JsonElement>>(json)
        ?? throw new JsonException("spragproperties is not an object");

    private static bool IsJson(string? contentType)
    {
        var mediaType = contentType?.Split(';')[0].Trim().ToLowerInvariant();
        return mediaType is null or "application/json" or "text/json"
            || mediaType.EndsWith("+json", StringComparison.Ordinal);
    }
}
