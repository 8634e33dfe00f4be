using System.Collections.Concurrent;
using System.Reflection;
using System.Text;
using System.Text.Json;
using System.Text.Json.Serialization;
using System.Text.Json.Serialization.Metadata;

namespace Sprag.Client;

/// <summary>Refuses to write an object that has data outside the contract of its declared type.</summary>
/// <param name="plain">The application's options without the guards.</param>
internal sealed class ObjectGuard(JsonSerializerOptions plain)
{
    public void Modify(JsonTypeInfo info)
    {
        if (!info.HasMembers()) return;
        var (declared, callback) = (info.Type, info.OnSerializing);
        var ownLoss = FindOwnLoss(info);
        if (ownLoss is null && declared.IsSealed) return;
        var losses = new ConcurrentDictionary<Type, string?>();
        Func<Type, string?> findLoss = actual => FindSubclassLoss(info, actual);
        info.OnSerializing = value =>
        {
            var loss = ownLoss ?? (value.GetType() == declared ? null : losses.GetOrAdd(value.GetType(), findLoss));
            if (loss is not null) throw new ArgumentException(loss);
            callback?.Invoke(value);
        };
    }

    private static string? FindOwnLoss(JsonTypeInfo info)
    {
        var type = info.Type;
        if (type.IsAssignableTo(typeof(Task)) || type.ArgumentsOf(typeof(ValueTask<>)) is not null
            || type == typeof(StringBuilder))
        {
            return $"the body contains a {type.Display()}; pass its value";
        }
        if (FindExcludedFields(info).FirstOrDefault() is { } field)
        {
            return $"the field {type.Display()}.{field.Name} would be lost; "
                + "set IncludeFields in JsonOptions, or mark it [JsonInclude] or [JsonIgnore]";
        }
        return info.Properties.Count == 0 && HasOnlyPrivateData(type)
            ? $"{type.Display()} would be written as {{}}; give it public properties or a converter"
            : null;
    }

    /// <summary>The public fields that a contract omits only because the options lack IncludeFields.</summary>
    private static IEnumerable<FieldInfo> FindExcludedFields(JsonTypeInfo info)
    {
        if (info.Options.IncludeFields || info.Type.GetFields().Length == 0) return [];
        var written = info.WrittenMembers().Where(it => it.IsVariable() || it is PropertyInfo { CanWrite: true });
        var storage = new Storage(info.Type, written);
        return info.Type.DataMembers().OfType<FieldInfo>().Where(field => field.IsPublic && !field.IsIgnored()
            && !(field.IsInitOnly && info.Options.IgnoreReadOnlyFields) && !storage.Contains(field));
    }

    private static bool HasOnlyPrivateData(Type type)
    {
        var members = type.DataMembers().ToArray();
        var ignored = new Storage(type, members.Where(Members.IsIgnored));
        return !members.Any(Members.IsPublic) && members.OfType<FieldInfo>().Any(field => !ignored.Contains(field));
    }

    // The members that a proxy generator adds serve the proxy, like the LazyLoader of EF Core.
    private static bool IsProxy(Type type) => type.Assembly.IsDynamic || type.IsAssignableTo(typeof(DispatchProxy));

    private string? FindSubclassLoss(JsonTypeInfo declared, Type actual)
    {
        if (declared.Type.Hierarchy().Union(declared.Type.GetInterfaces()).Any(FallsBack)) return null;
        if (IsProxy(actual)) actual = actual.Hierarchy().First(type => !IsProxy(type));
        if (actual.IsAssignableFrom(declared.Type) || actual == typeof(object)) return null;
        var written = declared.WrittenMembers().ToArray();
        var inherited = declared.Type.DataMembers().ToArray();
        var storage = new Storage(actual, written.Concat(inherited.OfType<FieldInfo>()));
        bool IsExtra(MemberInfo member)
        {
            if (member.DeclaringType!.IsAssignableFrom(declared.Type)) return false;
            // An override or an implementation reads the fields that are written. A member that hides another may not.
            if (Array.Find(inherited, it => it.Name == member.Name && it.IsPublic()) is { } namesake)
            {
                return written.Any(it => it.Name == namesake.Name) && !storage.Computes(member);
            }
            return member.IsVariable() || member is PropertyInfo { CanWrite: true } || !storage.Computes(member);
        }

        var (name, baseName) = (actual.Display(), declared.Type.Display());
        var remedy = $"add [JsonDerivedType] for {name} to {baseName}, or declare the value as {name}";
        var members = ListMembers(actual);
        if (members?.FirstOrDefault(IsExtra) is { } extra)
        {
            return $"{name}.{extra.Name} would be lost, because the value is declared as {baseName}; "
                + $"{remedy}, or mark the member [JsonIgnore]";
        }
        var isOpaque = members is not null
            ? written.Length == 0 && HasOnlyPrivateData(actual)
            : actual.DataMembers().OfType<FieldInfo>().Any(field => !storage.Contains(field));
        return isOpaque
            ? $"the data of {name} would be lost, because the value is declared as {baseName}; {remedy}"
            : null;
    }

    /// <summary>The members that a type's own contract would write, or null if it is not an object in JSON.</summary>
    private IEnumerable<MemberInfo>? ListMembers(Type type)
    {
        if (FindContract(type) is not { } contract)
        {
            return type.DataMembers().Where(member => member.IsPublic() && !member.IsIgnored());
        }
        return contract.HasMembers() ? contract.WrittenMembers().Concat(FindExcludedFields(contract)) : null;
    }

    /// <summary>A type that is never declared may lack a generated contract, or be unfit for one.</summary>
    private JsonTypeInfo? FindContract(Type type)
    {
        try
        {
            return plain.TypeInfoResolver!.GetTypeInfo(type, plain);
        }
        catch (Exception error) when (error is InvalidOperationException or NotSupportedException)
        {
            return null;
        }
    }

    /// <summary>Whether the application has chosen to write unknown subclasses as one of their base classes.</summary>
    private bool FallsBack(Type type) => FindContract(type)?.PolymorphismOptions
        is { UnknownDerivedTypeHandling: not JsonUnknownDerivedTypeHandling.FailSerialization };
}
