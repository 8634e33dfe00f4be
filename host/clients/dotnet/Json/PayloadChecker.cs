using System.Text.Json;
using System.Text.Json.Serialization;
using System.Text.Json.Serialization.Metadata;

namespace Sprag.Client;

/// <summary>
/// Compares a payload with its type before the serializer reads it, because contracts do not report which members
/// matched. A value of the wrong kind is left to the serializer, which refuses it.
/// </summary>
internal ref struct PayloadChecker
{
    private const int StackLimit = 128;

    private readonly ReadOnlySpan<byte> json;
    private readonly JsonReaderOptions readerOptions;
    private readonly StringComparison comparison;
    private readonly bool hasReferences;
    private Utf8JsonReader reader;
    private byte[]? reordered;

    private PayloadChecker(ReadOnlySpan<byte> json, JsonSerializerOptions options)
    {
        this.json = json;
        readerOptions = new()
        {
            AllowTrailingCommas = options.AllowTrailingCommas,
            CommentHandling = options.ReadCommentHandling,
            MaxDepth = options.MaxDepth,
        };
        reader = new(json, readerOptions);
        comparison = options.PropertyNameCaseInsensitive
            ? StringComparison.OrdinalIgnoreCase
            : StringComparison.Ordinal;
        hasReferences = options.ReferenceHandler is { } handler && handler != ReferenceHandler.IgnoreCycles;
    }

    /// <summary>Returns the payload with each type discriminator first, where the serializer looks for it.</summary>
    public static ReadOnlySpan<byte> Check(ReadOnlySpan<byte> json, Shape shape)
    {
        if (shape is { Kind: JsonTypeInfoKind.None, Floating: null }) return json;
        var checker = new PayloadChecker(json, shape.Info.Options);
        checker.reader.Read();
        checker.CheckValue(shape, null);
        return checker.reordered ?? json;
    }

    /// <summary>Whether two names differ only in case and in separators between their words.</summary>
    private static bool IsRespelling(ReadOnlySpan<char> name, ReadOnlySpan<char> other)
    {
        while (!name.IsEmpty && !other.IsEmpty && char.ToUpperInvariant(name[0]) == char.ToUpperInvariant(other[0]))
        {
            name = name[1..].TrimStart("_-");
            other = other[1..].TrimStart("_-");
        }
        return name.IsEmpty && other.IsEmpty;
    }

    private static string Shorten(string name) => name.Length > 60 ? $"{name[..60]}..." : name;

    private void CheckValue(Shape? shape, ShapeMember? member)
    {
        switch (reader.TokenType)
        {
            case JsonTokenType.Null when shape is { RefusesNull: true }:
                throw Misfit($"is null, which {member?.Display} does not allow; "
                    + $"send a value, or declare it as {shape.Info.Type.Display()}?");
            case JsonTokenType.Number when shape is { Floating: { } type } && !IsFinite(type):
                throw Misfit($"is beyond the range of {type.Name}; use a wider type, or JsonElement");
            case JsonTokenType.StartArray when shape is { Kind: JsonTypeInfoKind.Enumerable }:
                CheckItems(shape, member);
                break;
            case JsonTokenType.StartObject when shape is { Info.PolymorphismOptions: { } polymorphism }:
                CheckPolymorphic(shape, polymorphism, member);
                break;
            case JsonTokenType.StartObject when shape is not null:
                CheckObject(shape, member, discriminator: null);
                break;
            default:
                reader.Skip();
                break;
        }
    }

    private bool IsFinite(Type type) => type == typeof(double)
        ? reader.TryGetDouble(out var wide) && double.IsFinite(wide)
        : reader.TryGetSingle(out var narrow) && float.IsFinite(narrow);

    private void CheckItems(Shape shape, ShapeMember? member)
    {
        var start = reader.TokenStartIndex;
        for (var index = 0; reader.Read() && reader.TokenType != JsonTokenType.EndArray; index++)
        {
            if (index > 0 && shape.IsStack)
            {
                throw Misfit($"would be reversed by {shape.Info.Type.Display()}; use a list or a converter", start);
            }
            CheckValue(shape.Item, member);
        }
    }

    private void CheckPolymorphic(Shape shape, JsonPolymorphismOptions polymorphism, ShapeMember? member)
    {
        var name = polymorphism.TypeDiscriminatorPropertyName;
        var ahead = reader;
        ahead.Read();
        var first = (int)ahead.TokenStartIndex;
        var previousEnd = first;
        while (ahead.TokenType == JsonTokenType.PropertyName && !ahead.ValueTextEquals(name))
        {
            ahead.Skip();
            previousEnd = (int)ahead.BytesConsumed;
            ahead.Read();
        }
        if (ahead.TokenType != JsonTokenType.PropertyName)
        {
            if (shape.Info is { Kind: JsonTypeInfoKind.Object, Type.IsAbstract: true, CreateObject: null }
                && !hasReferences)
            {
                throw Misfit($"lacks {name}, which selects the subclass of {shape.Info.Type.Display()}; "
                    + "send it with the discriminator of a [JsonDerivedType]");
            }
            CheckObject(shape, member, discriminator: null);
            return;
        }
        var start = (int)ahead.TokenStartIndex;
        ahead.Read();
        var actual = polymorphism.IgnoreUnrecognizedTypeDiscriminators ? shape : null;
        for (var index = 0; index < polymorphism.DerivedTypes.Count; index++)
        {
            var derived = polymorphism.DerivedTypes[index];
            var matches = (derived.TypeDiscriminator, ahead.TokenType) switch
            {
                (string text, JsonTokenType.String) => ahead.ValueTextEquals(text),
                (int number, JsonTokenType.Number) => ahead.TryGetInt32(out var given) && given == number,
                _ => false,
            };
            if (matches) actual = shape.Subclass(derived.DerivedType);
        }
        if (actual is null) reader.Skip();
        else CheckObject(actual, member, name);
        ahead.Skip();
        if (start > first) Swap(first..previousEnd, start..(int)ahead.BytesConsumed);
    }

    /// <summary>Exchanges two runs of members. The length stays the same, and so do the enclosing offsets.</summary>
    private void Swap(Range left, Range right)
    {
        var bytes = (reordered ??= json.ToArray()).AsSpan();
        byte[] swapped = [.. bytes[right], .. bytes[left.End..right.Start], .. bytes[left]];
        swapped.CopyTo(bytes[left.Start..]);
    }

    private void CheckObject(Shape shape, ShapeMember? member, string? discriminator)
    {
        if (shape.Kind == JsonTypeInfoKind.Object)
        {
            CheckMembers(shape, discriminator);
            return;
        }
        while (reader.Read() && reader.TokenType == JsonTokenType.PropertyName)
        {
            var inner = shape.Kind switch
            {
                JsonTypeInfoKind.Dictionary => shape.Item,
                JsonTypeInfoKind.Enumerable when reader.ValueTextEquals("$values"u8) => shape,
                _ => null,
            };
            reader.Read();
            CheckValue(inner, member);
        }
    }

    private void CheckMembers(Shape shape, string? discriminator)
    {
        var (members, start) = (shape.Members, reader.TokenStartIndex);
        var states = members.Length <= StackLimit ? stackalloc State[members.Length] : new State[members.Length];
        Span<char> buffer = stackalloc char[StackLimit];
        var (next, hasMatch, isReference) = (0, false, false);
        string? unknown = null;
        while (reader.Read() && reader.TokenType == JsonTokenType.PropertyName)
        {
            var name = reader.ValueSpan.Length <= StackLimit
                ? buffer[..reader.CopyString(buffer)]
                : reader.GetString().AsSpan();
            reader.Read();
            var index = IndexOf(members, name, next);
            var member = index < 0 || members[index].IsDerived && discriminator is not null ? null : members[index];
            if (member is not null) (states[index], next) = (State.Present, index + 1);
            if ((discriminator is not null && name.SequenceEqual(discriminator))
                || (hasReferences && name is "$id" or "$ref"))
            {
                isReference |= name is "$ref";
                member = null;
            }
            else if (member is null && !shape.TakesAnyMember)
            {
                // Metadata such as a base class's $type is no member.
                if (!hasMatch && name is not ['$', ..]) unknown ??= name.ToString();
                for (var other = 0; other < members.Length; other++)
                {
                    if (states[other] != State.Absent || !members[other].IsRead) continue;
                    if (IsRespelling(name, members[other].Name)) states[other] = State.Respelled;
                }
            }
            else if (member is { Loss: { } loss } && !shape.TakesAnyMember)
            {
                throw Misfit($"would be lost, because {member.Display} {loss}");
            }
            hasMatch |= member is { IsRead: true };
            CheckValue(member?.Shape, member);
        }
        if (!isReference) RefuseGaps(shape, states, hasMatch ? null : unknown, start);
    }

    private readonly void RefuseGaps(Shape shape, scoped ReadOnlySpan<State> states, string? unmatched, long start)
    {
        const string Rename = "correct the sender, or set [JsonPropertyName] or the naming policy of JsonOptions";
        for (var index = 0; index < states.Length; index++)
        {
            var member = shape.Members[index];
            if (states[index] == State.Respelled)
            {
                throw Misfit($"spells \"{member.Name}\" differently, so {member.Display} is not set; {Rename}", start);
            }
            if (states[index] == State.Absent && member.IsRequired)
            {
                throw Misfit($"lacks \"{member.Name}\", which {member.Display} requires; "
                    + "send it, or make the parameter nullable or give it a default value", start);
            }
        }
        if (unmatched is not null && shape.NeedsMatch)
        {
            var type = shape.Info.Type.Display();
            throw Misfit($"has \"{Shorten(unmatched)}\", but no member of {type}; {Rename}", start);
        }
    }

    // Members usually arrive in their declared order, so the search starts after the previous match.
    private readonly int IndexOf(ShapeMember[] members, scoped ReadOnlySpan<char> name, int next)
    {
        for (var count = 0; count < members.Length; count++, next++)
        {
            if (next == members.Length) next = 0;
            if (name.Equals(members[next].Name, comparison)) return next;
        }
        return -1;
    }

    /// <summary>Scans again for the path of the value at an offset, so a good payload need not track it.</summary>
    private readonly JsonException Misfit(string problem, long? offset = null)
    {
        var steps = new List<(string? Name, int Index)>();
        var scan = new Utf8JsonReader(json, readerOptions);
        while (scan.Read())
        {
            if (scan.TokenType is JsonTokenType.EndObject or JsonTokenType.EndArray) steps.RemoveAt(steps.Count - 1);
            else if (scan.TokenType == JsonTokenType.PropertyName) steps[^1] = (scan.GetString(), 0);
            else if (steps.Count > 0) steps[^1] = (steps[^1].Name, steps[^1].Index + 1);
            if (scan.TokenStartIndex == (offset ?? reader.TokenStartIndex)) break;
            if (scan.TokenType is JsonTokenType.StartObject or JsonTokenType.StartArray) steps.Add((null, -1));
        }
        var path = "$" + string.Concat(steps.Select(it => it.Name is null ? $"[{it.Index}]" : $".{Shorten(it.Name)}"));
        return new($"{path} {problem}", path, null, null);
    }

    private enum State : byte { Absent, Present, Respelled }
}
