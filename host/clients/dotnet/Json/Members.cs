using System.Reflection;
using System.Runtime.CompilerServices;
using System.Text.Json;
using System.Text.Json.Serialization;
using System.Text.Json.Serialization.Metadata;

namespace Sprag.Client;

/// <summary>Facts about types and members that the contracts of .NET 8 do not expose.</summary>
internal static class Members
{
    public const BindingFlags Instance = BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic;
    public const BindingFlags Declared = Instance | BindingFlags.DeclaredOnly;

    /// <summary>The type and its base classes, or an interface and those that it extends.</summary>
    public static IEnumerable<Type> Hierarchy(this Type type) =>
        type.IsInterface ? [type, .. type.GetInterfaces()] : [type, .. type.BaseType?.Hierarchy() ?? []];

    /// <summary>All fields except events, and all properties except indexers, including private ones.</summary>
    public static IEnumerable<MemberInfo> DataMembers(this Type type) =>
        type.Hierarchy().SelectMany(level => level.GetMembers(Declared)).Where(member => member switch
        {
            FieldInfo field => !field.FieldType.IsAssignableTo(typeof(Delegate)),
            PropertyInfo property => property.GetIndexParameters().Length == 0,
            _ => false,
        });

    /// <summary>False for a wrapper such as <c>Nullable</c>, whose contract has the kind of its value.</summary>
    public static bool HasMembers(this JsonTypeInfo info) => info.Kind == JsonTypeInfoKind.Object
        && Nullable.GetUnderlyingType(info.Type) is null && info.Type.Namespace != "Microsoft.FSharp.Core";

    /// <summary>A generated contract has no AttributeProvider on .NET 8, so its members are found by name.</summary>
    public static MemberInfo? MemberOf(this JsonTypeInfo info, JsonPropertyInfo property) =>
        property.AttributeProvider as MemberInfo ?? info.Type.DataMembers()
            .Where(member => member.JsonName(info.Options) == property.Name)
            .OrderByDescending(IsPublic).FirstOrDefault();

    /// <summary>The members that a contract writes.</summary>
    public static IEnumerable<MemberInfo> WrittenMembers(this JsonTypeInfo info) =>
        info.Properties.Where(property => property.Get is not null).Select(info.MemberOf).OfType<MemberInfo>();

    public static string JsonName(this MemberInfo member, JsonSerializerOptions options) =>
        member.GetCustomAttribute<JsonPropertyNameAttribute>()?.Name
        ?? options.PropertyNamingPolicy?.ConvertName(member.Name) ?? member.Name;

    public static bool IsPublic(this MemberInfo member) =>
        member is FieldInfo { IsPublic: true } or PropertyInfo { GetMethod.IsPublic: true };

    public static bool IsIgnored(this MemberInfo member) =>
        member.GetCustomAttribute<JsonIgnoreAttribute>() is { Condition: JsonIgnoreCondition.Always };

    /// <summary>Whether a member is a field or an auto-property, and so certainly is not computed.</summary>
    public static bool IsVariable(this MemberInfo member) => member is FieldInfo
        || member is PropertyInfo { GetMethod: { } getter } && getter.IsDefined(typeof(CompilerGeneratedAttribute));

    /// <summary>The constructor parameters that the serializer fills from the payload.</summary>
    public static ParameterInfo[] ConstructorParameters(this JsonTypeInfo info)
    {
        if (info.CreateObject is not null) return [];
        var constructor = Array.Find(
            info.Type.GetConstructors(Instance), it => it.IsDefined(typeof(JsonConstructorAttribute)));
        return (constructor ?? (info.Type.GetConstructors() is [var only] ? only : null))?.GetParameters() ?? [];
    }

    public static ParameterInfo? For(this ParameterInfo[] parameters, MemberInfo? member) =>
        Array.Find(parameters, it => string.Equals(it.Name, member?.Name, StringComparison.OrdinalIgnoreCase));

    /// <summary>The type of a collection's items, or of a dictionary's values.</summary>
    public static Type ItemType(this JsonTypeInfo info)
    {
        var type = info.Type;
        var arguments = info.Kind == JsonTypeInfoKind.Dictionary
            ? type.ArgumentsOf(typeof(IDictionary<,>)) ?? type.ArgumentsOf(typeof(IReadOnlyDictionary<,>))
            : type.ArgumentsOf(typeof(IEnumerable<>))
                ?? type.ArgumentsOf(typeof(Memory<>)) ?? type.ArgumentsOf(typeof(ReadOnlyMemory<>));
        return arguments?[^1] ?? typeof(object);
    }

    /// <summary>The type arguments with which a type is, or implements, a generic type.</summary>
    public static Type[]? ArgumentsOf(this Type type, Type definition) => type.GetInterfaces().Prepend(type)
        .FirstOrDefault(it => it.IsGenericType && it.GetGenericTypeDefinition() == definition)?.GetGenericArguments();

    /// <summary>A type's name for an error message.</summary>
    public static string Display(this Type type) => type.IsGenericType
        ? $"{type.Name.Split('`')[0]}<{string.Join(", ", type.GetGenericArguments().Select(Display))}>"
        : type.IsArray ? $"{type.GetElementType()!.Display()}[]" : type.Name;
}
