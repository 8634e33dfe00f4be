using System.Reflection;
using System.Text.Json;
using System.Text.Json.Serialization.Metadata;

namespace Sprag.Client;

/// <summary>
/// Reads the members that the serializer would skip for lack of a public setter. It calls a private setter and fills an
/// empty collection. Any other member must already have the payload's value, unless it is computed.
/// </summary>
internal static class ReadOnlyMembers
{
    // Setters have no context, but a deserialisation stays on its thread.
    [ThreadStatic]
    private static List<Action>? comparisons;

    public static object? Deserialize(ReadOnlySpan<byte> json, Type type, JsonSerializerOptions options)
    {
        var outer = comparisons;
        comparisons = null;
        try
        {
            var value = JsonSerializer.Deserialize(json, type, options);
            // A getter may depend on members that come later in the payload.
            comparisons?.ForEach(compare => compare());
            return value;
        }
        finally
        {
            comparisons = outer;
        }
    }

    public static void Modify(JsonTypeInfo info)
    {
        if (!info.HasMembers()) return;
        var parameters = info.ConstructorParameters();
        var members = info.Properties.ToDictionary(property => property, info.MemberOf);
        foreach (var (property, member) in members)
        {
            if (member is null || property is not { Get: not null, Set: null }) continue;
            // A contract that lacks a public setter was configured that way.
            if (parameters.For(member) is not null || member is PropertyInfo { SetMethod.IsPublic: true }
                || member is FieldInfo { IsInitOnly: false })
            {
                continue;
            }
            if (FindSetter(member) is { } setter)
            {
                property.Set = (owner, value) =>
                    setter.Invoke(owner, BindingFlags.DoNotWrapExceptions, null, [value], null);
            }
            else if (member.IsVariable() || !new Storage(info.Type, SourcesBeside(member)).Computes(member))
            {
                property.Set = FillOrCompare(property, $"{info.Type.Display()}.{member.Name}");
            }
        }

        IEnumerable<MemberInfo> SourcesBeside(MemberInfo member) => members.Values.OfType<MemberInfo>().Where(other =>
            other != member
            && (other.IsVariable() || other is PropertyInfo { CanWrite: true } || parameters.For(other) is not null));
    }

    // An override may declare only the getter.
    private static MethodInfo? FindSetter(MemberInfo member) => member is PropertyInfo { GetMethod: { } getter }
        ? member.DeclaringType!.DataMembers().OfType<PropertyInfo>()
            .Where(it => it.GetMethod?.GetBaseDefinition() == getter.GetBaseDefinition())
            .Select(it => it.SetMethod).FirstOrDefault(setter => setter is not null)
        : null;

    private static Action<object, object?> FillOrCompare(JsonPropertyInfo property, string name)
    {
        var (get, type, options) = (property.Get!, property.PropertyType, property.Options);
        var tryFill = type.ArgumentsOf(typeof(ICollection<>)) is { } item && !type.IsValueType
            ? typeof(ReadOnlyMembers).GetMethod(nameof(TryFill), BindingFlags.Static | BindingFlags.NonPublic)!
                .MakeGenericMethod(item).CreateDelegate<Func<object, object, bool>>()
            : null;
        return (owner, value) =>
        {
            // A getter that returns a new collection each time cannot be filled.
            if (tryFill is not null && value is not null && get(owner) is { } target
                && ReferenceEquals(target, get(owner)) && tryFill(target, value))
            {
                return;
            }
            (comparisons ??= []).Add(() =>
            {
                var actual = get(owner);
                if (Equals(actual, value) || Write(actual) == Write(value)) return;
                throw new JsonException($"{name} is read-only, so the payload's value would be lost; "
                    + "give it a setter or a parameter in a [JsonConstructor], or mark it [JsonIgnore]");
            });
        };

        string Write(object? value) => JsonSerializer.Serialize(value, type, options);
    }

    private static bool TryFill<T>(object target, object items)
    {
        if (target is not ICollection<T> { IsReadOnly: false, Count: 0 } collection) return false;
        foreach (var item in (IEnumerable<T>)items) collection.Add(item);
        return true;
    }
}
