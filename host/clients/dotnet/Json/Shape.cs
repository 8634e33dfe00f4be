using System.Collections;
using System.Collections.Concurrent;
using System.Collections.Immutable;
using System.Reflection;
using System.Runtime.CompilerServices;
using System.Text.Json;
using System.Text.Json.Nodes;
using System.Text.Json.Serialization;
using System.Text.Json.Serialization.Metadata;

namespace Sprag.Client;

/// <summary>The shapes of the types that have been read with some options.</summary>
internal sealed class Shapes(JsonSerializerOptions options)
{
    private readonly ConcurrentDictionary<Type, Shape> shapes = [];

    public JsonSerializerOptions Options => options;

    public Shape this[Type type] => shapes.GetOrAdd(type, static (type, self) => new(self, type, null), this);
}

/// <summary>What a payload may hold where a type is declared. Its parts are lazy, as types can be recursive.</summary>
internal sealed class Shape
{
    private static readonly Type[] Stacks =
        [typeof(Stack<>), typeof(ConcurrentStack<>), typeof(ImmutableStack<>), typeof(IImmutableStack<>)];

    private readonly Shapes shapes;
    private readonly NullabilityInfo? nullability;
    private Shape? item;
    private ShapeMember[]? members;

    public Shape(Shapes shapes, Type type, NullabilityInfo? nullability)
    {
        (this.shapes, this.nullability) = (shapes, nullability);
        Info = shapes.Options.GetTypeInfo(type);
        var hasOwnConverter = Info.Converter.GetType().Assembly is var assembly
            && assembly != typeof(JsonSerializer).Assembly && assembly != typeof(Shape).Assembly;
        if (!hasOwnConverter && Nullable.GetUnderlyingType(type) is { } value) Info = shapes.Options.GetTypeInfo(value);
        Kind = Info.Kind == JsonTypeInfoKind.Object && !Info.HasMembers() ? JsonTypeInfoKind.None : Info.Kind;
        // For object and JsonNode, null is a JSON value like any other. IgnoreCycles writes a cycle as null.
        RefusesNull = !type.IsValueType && nullability.IsNotNull() && !hasOwnConverter && type != typeof(object)
            && type != typeof(JsonNode) && type != typeof(JsonDocument)
            && shapes.Options.ReferenceHandler != ReferenceHandler.IgnoreCycles;
        Floating = !hasOwnConverter && (Info.Type == typeof(double) || Info.Type == typeof(float)) ? Info.Type : null;
        IsStack = Kind == JsonTypeInfoKind.Enumerable && (type.IsAssignableTo(typeof(Stack)) || type.Hierarchy()
            .Any(level => level.IsGenericType && Stacks.Contains(level.GetGenericTypeDefinition())));
        TakesAnyMember = Kind == JsonTypeInfoKind.Object && Info.Properties.Any(property => property.IsExtensionData);
        NeedsMatch = Kind == JsonTypeInfoKind.Object && Info.UnmappedMemberHandling != JsonUnmappedMemberHandling.Skip
            && Info.Type.DataMembers().Any(member => member is FieldInfo);
    }

    public JsonTypeInfo Info { get; }

    public JsonTypeInfoKind Kind { get; }

    public bool RefusesNull { get; }

    /// <summary>The type if it is double or float, which read a number beyond their range as infinity.</summary>
    public Type? Floating { get; }

    /// <summary>The serializer writes a stack from the top, but reads it from the bottom.</summary>
    public bool IsStack { get; }

    public bool TakesAnyMember { get; }

    /// <summary>Whether an object with members must have one of this type's. A marker class expects nothing.</summary>
    public bool NeedsMatch { get; }

    public Shape Item => item ??= CreateItem();

    public ShapeMember[] Members => members ??= [.. ListContract(), .. ListUnreadable(), .. ListDerived()];

    public Shape Subclass(Type derived) => shapes[derived];

    private Shape CreateItem()
    {
        var type = Info.ItemType();
        var annotation = nullability?.ElementType ?? nullability?.GenericTypeArguments.LastOrDefault();
        return annotation?.Type.Name == type.Name ? new(shapes, type, annotation) : shapes[type];
    }

    private IEnumerable<ShapeMember> ListContract()
    {
        var parameters = Info.ConstructorParameters() is { Length: > 0 } bound ? bound : ListPositionalParameters();
        foreach (var property in Info.Properties.Where(property => !property.IsExtensionData))
        {
            var member = Info.MemberOf(property);
            var parameter = property is { Get: null, Set: null } ? null : parameters.For(member);
            var isRead = property.Set is not null || parameter is not null;
            var annotation = isRead ? Nullability.Of((object?)parameter ?? member) : null;
            var type = property.PropertyType;
            yield return new(property.Name, $"{Info.Type.Display()}.{member?.Name ?? property.Name}")
            {
                IsRead = isRead,
                IsRequired = parameter is { IsOptional: false } && !IsNullable(parameter, annotation)
                    && !MayBeOmitted(property, member),
                Shape = isRead && property.CustomConverter is null ? new(shapes, type, annotation) : null,
            };
        }
    }

    private bool IsNullable(ParameterInfo parameter, NullabilityInfo? annotation)
    {
        if (parameter.ParameterType.IsValueType) return Nullable.GetUnderlyingType(parameter.ParameterType) is not null;
        if (annotation is not { Type.IsGenericParameter: true }) return !annotation.IsNotNull();
        // A T may be null, but is present unless it is declared as T? or the options omit nulls.
        return shapes.Options.DefaultIgnoreCondition != JsonIgnoreCondition.Never || !parameter.LacksQuestionMark();
    }

    /// <summary>The serializer sets the members of a tuple or a record struct without its constructor.</summary>
    private ParameterInfo[] ListPositionalParameters()
    {
        var type = Info.Type;
        if (!type.IsValueType) return [];
        if (type.IsAssignableTo(typeof(ITuple))) return type.GetConstructors().FirstOrDefault()?.GetParameters() ?? [];
        var positions = type.GetMethods()
            .FirstOrDefault(it => it.Name == "Deconstruct" && it.IsDefined(typeof(CompilerGeneratedAttribute)))
            ?.GetParameters().Select(parameter => parameter.ParameterType.GetElementType()!).ToArray();
        return positions is null ? [] : type.GetConstructor(positions)?.GetParameters() ?? [];
    }

    /// <summary>Whether a sender with the same contract omits the member for some values.</summary>
    private bool MayBeOmitted(JsonPropertyInfo property, MemberInfo? member) =>
        member?.GetCustomAttribute<JsonIgnoreAttribute>() is { } attribute
            ? attribute.Condition is not (JsonIgnoreCondition.Never or JsonIgnoreCondition.WhenWritingNull)
            : property.ShouldSerialize is not null || property.PropertyType.IsValueType
                && shapes.Options.DefaultIgnoreCondition == JsonIgnoreCondition.WhenWritingDefault;

    /// <summary>The variables that the contract omits, although the class has not asked for that.</summary>
    private IEnumerable<ShapeMember> ListUnreadable() =>
        from member in Info.Type.DataMembers()
        where member is FieldInfo field
            ? !field.IsPrivate && !(field.IsPublic && shapes.Options.IncludeFields)
            : member.IsVariable() && !member.IsPublic() && member.Name != "EqualityContract"
        where !member.IsIgnored() && !IsInContract(member.JsonName(shapes.Options))
        select new ShapeMember(member.JsonName(shapes.Options), $"{Info.Type.Display()}.{member.Name}")
        {
            Loss = member.IsPublic()
                ? "is a field; set IncludeFields in JsonOptions, or mark it [JsonInclude] or [JsonIgnore]"
                : "is not public; mark it [JsonInclude] or [JsonIgnore]",
        };

    private IEnumerable<ShapeMember> ListDerived() =>
        from derived in Info.PolymorphismOptions?.DerivedTypes ?? []
        let info = shapes.Options.GetTypeInfo(derived.DerivedType)
        from property in info.Properties
        where property.Get is not null && info.MemberOf(property)?.IsVariable() == true && !IsInContract(property.Name)
        select new ShapeMember(property.Name, $"{info.Type.Display()}.{info.MemberOf(property)!.Name}")
        {
            IsDerived = true,
            Loss = $"belongs to a subclass; send {Info.PolymorphismOptions!.TypeDiscriminatorPropertyName} "
                + "with the discriminator of its [JsonDerivedType]",
        };

    private bool IsInContract(string name) =>
        Info.Properties.Any(property => property.Name.Equals(name, StringComparison.OrdinalIgnoreCase));
}

/// <param name="Name">The name in JSON.</param>
/// <param name="Display">The name in C#, with its class.</param>
internal sealed record ShapeMember(string Name, string Display)
{
    /// <summary>False if the member is computed, ignored or unreadable.</summary>
    public bool IsRead { get; init; }

    public bool IsRequired { get; init; }

    public bool IsDerived { get; init; }

    /// <summary>Null if the value is skipped or goes to the member's own converter.</summary>
    public Shape? Shape { get; init; }

    /// <summary>Why a payload cannot have this member, and the remedy.</summary>
    public string? Loss { get; init; }
}
