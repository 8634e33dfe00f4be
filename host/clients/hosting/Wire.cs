using System.Buffers;
using System.Security.Cryptography;
using System.Text;
using System.Text.Encodings.Web;
using System.Text.Json;
using System.Text.Unicode;

namespace Sprag.Client;

/// <summary>Reads and writes the protocol's own JSON, which the application's options must not change.</summary>
internal static class Wire
{
    private static readonly JavaScriptEncoder Encoder = JavaScriptEncoder.UnsafeRelaxedJsonEscaping;
    private static readonly JsonSerializerOptions Options = ExactJson.Guard(new() { Encoder = Encoder });

    public static string Serialize(object value) => JsonSerializer.Serialize(value, Options);

    /// <summary>The SHA-256 of the text and the bytes, in the form of a key, a digest or a fence.</summary>
    public static string Hash(string text, ReadOnlySpan<byte> bytes = default) =>
        Convert.ToHexString(SHA256.HashData([.. Encoding.UTF8.GetBytes(text), .. bytes])).ToLowerInvariant();

    public static JsonElement Parse(ReadOnlyMemory<byte> json)
    {
        using var document = JsonDocument.Parse(json, new() { MaxDepth = int.MaxValue });
        return document.RootElement.Clone();
    }

    /// <summary>Returns each member's exact text. The reader does not recurse, so any depth is safe.</summary>
    public static Dictionary<string, ReadOnlyMemory<byte>> SplitMembers(ReadOnlyMemory<byte> json)
    {
        if (!Utf8.IsValid(json.Span)) throw new JsonException("it is not UTF-8");
        var reader = new Utf8JsonReader(json.Span, new JsonReaderOptions { MaxDepth = int.MaxValue });
        if (!reader.Read() || reader.TokenType != JsonTokenType.StartObject)
        {
            throw new JsonException("it is not an object");
        }
        var members = new Dictionary<string, ReadOnlyMemory<byte>>();
        while (reader.Read() && reader.TokenType == JsonTokenType.PropertyName)
        {
            var name = reader.GetString()!;
            reader.Read();
            var start = (int)reader.TokenStartIndex;
            reader.Skip();
            members[name] = json[start..(int)reader.BytesConsumed];
        }
        // Throws if anything follows the object.
        reader.Read();
        return members;
    }

    public static ReadOnlyMemory<byte> WriteObject(Action<Utf8JsonWriter> writeMembers)
    {
        var buffer = new ArrayBufferWriter<byte>();
        using (var writer = new Utf8JsonWriter(buffer, new() { Encoder = Encoder }))
        {
            writer.WriteStartObject();
            writeMembers(writer);
            writer.WriteEndObject();
        }
        return buffer.WrittenMemory;
    }

    /// <summary>Omits null, and refuses an unpaired surrogate.</summary>
    public static void WriteText(this Utf8JsonWriter writer, string name, string? value)
    {
        if (value is not null) writer.WriteString(name, ExactJson.RequireWellFormed(value));
    }

    public static void WriteTime(this Utf8JsonWriter writer, string name, DateTimeOffset? value)
    {
        if (value is { } time) writer.WriteString(name, time.UtcDateTime);
    }

    public static void WriteMilliseconds(this Utf8JsonWriter writer, string name, TimeSpan? value)
    {
        if (value is { } time) writer.WriteNumber(name, (long)Math.Ceiling(time.TotalMilliseconds));
    }

    public static void WriteRaw(this Utf8JsonWriter writer, string name, string json)
    {
        writer.WritePropertyName(name);
        writer.WriteRawValue(json, skipInputValidation: true);
    }
}
