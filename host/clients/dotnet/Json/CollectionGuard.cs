using System.Collections;
using System.Collections.Concurrent;
using System.Collections.Specialized;
using System.Reflection;
using System.Text.Json;
using System.Text.Json.Serialization;
using System.Text.Json.Serialization.Metadata;

namespace Sprag.Client;

/// <summary>
/// Refuses to write a collection that has data besides its items. .NET 8 has no OnSerializing for collections, so a
/// converter refuses such a type, and the getters of members refuse such a value under another declared type.
/// </summary>
/// <param name="plain">The application's options without the guards.</param>
internal sealed class CollectionGuard(JsonSerializerOptions plain) : JsonConverterFactory
{
    private readonly ConcurrentDictionary<Type, Collection?> collections = [];
    private readonly ConcurrentDictionary<Type, Instance> instances = [];

    public override bool CanConvert(Type typeToConvert) =>
        CollectionOf(typeToConvert) is not null && FindDeclaredLoss(typeToConvert) is not null;

    public override JsonConverter CreateConverter(Type typeToConvert, JsonSerializerOptions options) =>
        (JsonConverter)Activator.CreateInstance(
            typeof(Refusal<>).MakeGenericType(typeToConvert), FindDeclaredLoss(typeToConvert))!;

    public void Modify(JsonTypeInfo info)
    {
        if (!info.HasMembers()) return;
        foreach (var property in info.Properties)
        {
            var declared = property.PropertyType;
            if (property is not { Get: { } get, CustomConverter: null } || !CanHide(declared)) continue;
            var place = $"{info.Type.Display()}.{info.MemberOf(property)?.Name ?? property.Name}";
            property.Get = owner =>
            {
                var value = get(owner);
                Check(value, declared, place);
                return value;
            };
        }
    }

    /// <summary>Checks a value and the collections directly inside it. Objects have their own getters.</summary>
    public void Check(object? value, Type declared, string place, Ancestor? parent = null)
    {
        if (value is not IEnumerable items || value is string) return;
        if (CollectionOf(declared == typeof(object) ? value.GetType() : declared) is not { } collection) return;
        var instance = InstanceOf(value.GetType());
        if (instance.Loss is not null) throw new ArgumentException($"in {place}, {instance.Loss}");
        // A lazy sequence may run only once.
        if (!instance.IsMaterialized || !CanHide(collection.ItemType)) return;
        // The serializer resolves or reports a cycle, and reports excessive depth.
        var self = new Ancestor(value, parent, (parent?.Depth ?? 0) + 1);
        if (parent?.Includes(value) == true || self.Depth > (plain.MaxDepth == 0 ? 64 : plain.MaxDepth)) return;
        if (collection.IsDictionary && value is IDictionary dictionary) items = dictionary.Values;
        else if (collection.IsDictionary) items = instance.ListValues!(value);
        foreach (var item in items) Check(item, collection.ItemType, place, self);
    }

    private static string? FindLoss(Type type)
    {
        const string Remedy = "write an object that has the items as one member, or add a converter";
        if (type.IsAssignableTo(typeof(NameObjectCollectionBase)))
        {
            return $"the values of {type.Display()} would be lost, because it lists only its keys; use a dictionary";
        }
        // The members of the framework's collections, such as Capacity and Comparer, are not data.
        var members = type.DataMembers().Where(it => !IsFramework(it.DeclaringType!) && !it.IsIgnored()).ToArray();
        if (members.Length == 0 || type.Assembly.IsDynamic) return null;
        var contract = type.GetInterfaces().Where(it => IsFramework(it) && it.IsAssignableTo(typeof(IEnumerable)));
        var storage = new Storage(type, contract.SelectMany(it => it.GetMethods()).Where(IsReader));
        if (members.FirstOrDefault(member => member.IsPublic() && !storage.Computes(member)) is { } extra)
        {
            return $"{type.Display()}.{extra.Name} would be lost, because a collection is written as its items; "
                + $"{Remedy}, or mark the member [JsonIgnore]";
        }
        // A leaf of a tree such as Json.NET's enumerates nothing, whatever its value is.
        var isLeaf = storage.IsEmpty && members.Any(member => member is FieldInfo)
            && type.ArgumentsOf(typeof(IEnumerable<>)) is [var item] && item.IsAssignableFrom(type);
        return isLeaf ? $"{type.Display()} would be written as [], without its value; {Remedy}" : null;

        static bool IsReader(MethodInfo method) => method.IsSpecialName || method.Name == "GetEnumerator";
    }

    // Applications use these namespaces too, but rarely sign their assemblies.
    private static bool IsFramework(Type type) => type.Namespace?.Split('.')[0] is "System" or "Microsoft"
        && type.Assembly.GetName().GetPublicKeyToken() is { Length: > 0 };

    // A group that is declared as IEnumerable<T> stands for its items. Only one declared as a group has a key to lose.
    private string? FindDeclaredLoss(Type type) => type.ArgumentsOf(typeof(IGrouping<,>)) is null
        ? InstanceOf(type).Loss
        : $"{type.Display()}.Key would be lost; convert the groups with ToDictionary, or a group with ToList";

    private bool CanHide(Type declared) => declared == typeof(object) || CollectionOf(declared) is not null;

    private Collection? CollectionOf(Type type) => collections.GetOrAdd(type, static (type, plain) =>
        type.IsAssignableTo(typeof(IEnumerable)) && plain.TypeInfoResolver!.GetTypeInfo(type, plain)
            is { Kind: JsonTypeInfoKind.Enumerable or JsonTypeInfoKind.Dictionary } info
            ? new(info.ItemType(), info.Kind == JsonTypeInfoKind.Dictionary)
            : null, plain);

    private Instance InstanceOf(Type type) => instances.GetOrAdd(type, static type => new(
        FindLoss(type),
        type.IsAssignableTo(typeof(ICollection))
            || (type.ArgumentsOf(typeof(ICollection<>)) ?? type.ArgumentsOf(typeof(IReadOnlyCollection<>))) is not null,
        (type.ArgumentsOf(typeof(IDictionary<,>)) ?? type.ArgumentsOf(typeof(IReadOnlyDictionary<,>))) is { } pair
            ? typeof(CollectionGuard).GetMethod(nameof(ListValues), BindingFlags.Static | BindingFlags.NonPublic)!
                .MakeGenericMethod(pair).CreateDelegate<Func<object, IEnumerable>>()
            : null));

    // The untyped enumerator of a dictionary may list something else than its pairs, as that of JObject does.
    private static IEnumerable<object?> ListValues<TKey, TValue>(object dictionary) =>
        ((IEnumerable<KeyValuePair<TKey, TValue>>)dictionary).Select(pair => (object?)pair.Value);

    internal sealed record Ancestor(object Value, Ancestor? Parent, int Depth)
    {
        public bool Includes(object value) => ReferenceEquals(Value, value) || Parent?.Includes(value) == true;
    }

    /// <summary>How the serializer writes a declared type.</summary>
    private sealed record Collection(Type ItemType, bool IsDictionary);

    /// <summary>What a runtime type holds.</summary>
    private sealed record Instance(string? Loss, bool IsMaterialized, Func<object, IEnumerable>? ListValues);

    private sealed class Refusal<T>(string loss) : JsonConverter<T>
    {
        public override T Read(ref Utf8JsonReader reader, Type type, JsonSerializerOptions options) =>
            throw new NotSupportedException(loss);

        public override void Write(Utf8JsonWriter writer, T value, JsonSerializerOptions options) =>
            throw new ArgumentException(loss);
    }
}
