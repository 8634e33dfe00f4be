using System.Buffers;
using System.Globalization;
using System.Numerics;
using System.Runtime.CompilerServices;
using System.Text;
using System.Text.Json;
using System.Text.Json.Serialization;
using System.Text.Json.Serialization.Metadata;

namespace Sprag.Client;

/// <summary>Writes and reads payloads. Keeps or refuses the data that System.Text.Json would silently lose.</summary>
internal static class ExactJson
{
    public static readonly UTF8Encoding StrictUtf8 = new(false, throwOnInvalidBytes: true);

    private static readonly ConditionalWeakTable<JsonSerializerOptions, Guards> GuardsByOptions = [];

    /// <summary>The web defaults with fields, without which a tuple is written as an empty object.</summary>
    public static JsonSerializerOptions WebDefaults() => new(JsonSerializerDefaults.Web) { IncludeFields = true };

    /// <summary>Returns a copy for Encode and Decode. The application's own converters take precedence.</summary>
    public static JsonSerializerOptions Guard(JsonSerializerOptions options)
    {
        var plain = new JsonSerializerOptions(options)
        {
            Converters = { new StringConverter(), new BigIntegerConverter() },
            TypeInfoResolver = options.TypeInfoResolver ?? (JsonSerializer.IsReflectionEnabledByDefault
                ? new DefaultJsonTypeInfoResolver()
                : JsonTypeInfoResolver.Combine()),
        };
        plain.MakeReadOnly();
        var collections = new CollectionGuard(plain);
        var writing = new JsonSerializerOptions(plain)
        {
            Converters = { collections },
            TypeInfoResolver = plain.TypeInfoResolver
                .WithAddedModifier(new ObjectGuard(plain).Modify)
                .WithAddedModifier(collections.Modify),
        };
        var reading = new JsonSerializerOptions(plain)
        {
            TypeInfoResolver = plain.TypeInfoResolver.WithAddedModifier(ReadOnlyMembers.Modify),
        };
        reading.MakeReadOnly();
        GuardsByOptions.Add(writing, new(collections, new(reading)));
        return writing;
    }

    /// <summary>Encodes a message's body. Copies bytes, so that every attempt sends the same ones.</summary>
    public static (string? Text, byte[]? Bytes, string? ContentType) Encode(object? body, JsonSerializerOptions options)
    {
        const string Binary = "application/octet-stream";
        return body switch
        {
            null => (null, null, null),
            string text => (RequireWellFormed(text), null, "text/plain; charset=utf-8"),
            byte[] bytes => (null, bytes.ToArray(), Binary),
            ArraySegment<byte> bytes => (null, bytes.ToArray(), Binary),
            Memory<byte> bytes => (null, bytes.ToArray(), Binary),
            ReadOnlyMemory<byte> bytes => (null, bytes.ToArray(), Binary),
            var value => (Serialize(value, options), null, "application/json"),
        };
    }

    /// <summary>Reads a payload. One that does not fit the type throws <see cref="JsonException"/>.</summary>
    public static object? Decode(ReadOnlySpan<byte> json, Type type, JsonSerializerOptions options)
    {
        var shapes = GuardsOf(options).Shapes;
        try
        {
            return ReadOnlyMembers.Deserialize(PayloadChecker.Check(json, shapes[type]), type, shapes.Options);
        }
        catch (NotSupportedException cause)
        {
            throw new JsonException(
                $"{cause.Message} Give the type a public constructor, a converter or [JsonDerivedType].", cause);
        }
        // Constructors, setters and converters reject a value with these.
        catch (Exception cause)
            when (cause is ArgumentException or FormatException or OverflowException or InvalidOperationException)
        {
            throw new JsonException(cause.Message, cause);
        }
    }

    /// <summary>UTF-8 cannot hold half of a character, and .NET would replace it with U+FFFD.</summary>
    public static string RequireWellFormed(string text)
    {
        try
        {
            StrictUtf8.GetByteCount(text);
            return text;
        }
        catch (EncoderFallbackException cause)
        {
            throw new ArgumentException("a string of the message contains an unpaired surrogate", cause);
        }
    }

    private static string Serialize(object value, JsonSerializerOptions options)
    {
        GuardsOf(options).Collections.Check(value, typeof(object), "the body");
        return JsonSerializer.Serialize(value, options);
    }

    private static Guards GuardsOf(JsonSerializerOptions options) =>
        GuardsByOptions.GetValue(options, _ => throw new InvalidOperationException("the options are not from Guard"));

    private sealed record Guards(CollectionGuard Collections, Shapes Shapes);

    private sealed class StringConverter : JsonConverter<string>
    {
        public override string? Read(ref Utf8JsonReader reader, Type type, JsonSerializerOptions options) =>
            reader.GetString();

        public override string ReadAsPropertyName(
            ref Utf8JsonReader reader, Type type, JsonSerializerOptions options) => reader.GetString()!;

        public override void Write(Utf8JsonWriter writer, string value, JsonSerializerOptions options) =>
            writer.WriteStringValue(RequireWellFormed(value));

        public override void WriteAsPropertyName(Utf8JsonWriter writer, string value, JsonSerializerOptions options) =>
            writer.WritePropertyName(RequireWellFormed(options.DictionaryKeyPolicy?.ConvertName(value) ?? value));
    }

    /// <summary>By default, a BigInteger is written as its properties, such as IsEven, and read as zero.</summary>
    private sealed class BigIntegerConverter : JsonConverter<BigInteger>
    {
        public override BigInteger Read(ref Utf8JsonReader reader, Type type, JsonSerializerOptions options)
        {
            var text = reader.TokenType == JsonTokenType.String
                ? reader.GetString()
                : Encoding.UTF8.GetString(reader.HasValueSequence ? reader.ValueSequence.ToArray() : reader.ValueSpan);
            return BigInteger.TryParse(text, NumberStyles.AllowLeadingSign, CultureInfo.InvariantCulture, out var value)
                ? value
                : throw new JsonException();
        }

        public override void Write(Utf8JsonWriter writer, BigInteger value, JsonSerializerOptions options) =>
            writer.WriteRawValue(value.ToString(CultureInfo.InvariantCulture));
    }
}
