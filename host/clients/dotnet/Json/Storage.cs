using System.Collections;
using System.Reflection;
using System.Reflection.Emit;

namespace Sprag.Client;

/// <summary>
/// The fields from which some members of a type get their values. Reflection shows no difference between
/// <c>Total => Price * Quantity</c>, which JSON may omit, and <c>Total => total</c>, so this reads the getters' IL.
/// </summary>
internal sealed class Storage
{
    private static readonly Dictionary<short, OperandType> Operands = typeof(OpCodes).GetFields()
        .Select(field => (OpCode)field.GetValue(null)!).ToDictionary(code => code.Value, code => code.OperandType);

    private readonly Type owner;
    private readonly HashSet<(Module, int)> fields = [];
    private readonly HashSet<(Module, int)> visited = [];

    public Storage(Type owner, IEnumerable<MemberInfo> members)
    {
        this.owner = owner;
        foreach (var member in members) Add(member);
    }

    public bool IsEmpty => fields.Count == 0;

    public bool Contains(FieldInfo field) => fields.Contains(KeyOf(field));

    /// <summary>Whether a member's value is constant or derives from these fields.</summary>
    public bool Computes(MemberInfo member)
    {
        var other = new Storage(owner, [member]);
        return other.IsEmpty || other.fields.Overlaps(fields);
    }

    // Two MemberInfos of one member differ if they were found through different subclasses.
    private static (Module, int) KeyOf(MemberInfo member) => (member.Module, member.MetadataToken);

    private void Add(MemberInfo? member)
    {
        if (member?.DeclaringType is not { } declarer) return;
        var isOwn = declarer != typeof(object) && declarer.IsAssignableFrom(owner);
        switch (member)
        {
            case PropertyInfo property:
                Add(property.GetMethod);
                break;
            case FieldInfo { IsStatic: false } when isOwn:
                fields.Add(KeyOf(member));
                break;
            case MethodInfo method when isOwn:
                Scan(method);
                Scan(FindImplementation(method));
                break;
            // An iterator or an enumerator reads the fields on behalf of the method that creates it.
            case ConstructorInfo when declarer.IsAssignableTo(typeof(IEnumerator)):
                foreach (var method in declarer.GetMethods(Members.Declared)) Scan(method);
                break;
        }
    }

    private MethodInfo? FindImplementation(MethodInfo method)
    {
        if (!method.IsVirtual || owner.IsInterface) return null;
        if (method.DeclaringType is { IsInterface: true } contract)
        {
            if (owner.IsArray || !owner.GetInterfaces().Contains(contract)) return null;
            var map = owner.GetInterfaceMap(contract);
            return map.TargetMethods.ElementAtOrDefault(Array.IndexOf(map.InterfaceMethods, method));
        }
        return owner.GetMethods(Members.Instance)
            .FirstOrDefault(other => other.GetBaseDefinition().HasSameMetadataDefinitionAs(method.GetBaseDefinition()));
    }

    private void Scan(MethodInfo? method)
    {
        if (method is null || !visited.Add(KeyOf(method))) return;
        var code = method.GetMethodBody()?.GetILAsByteArray() ?? [];
        for (var at = 0; at < code.Length;)
        {
            var operand = Operands[code[at] == 0xFE ? (short)(code[at++] << 8 | code[at++]) : code[at++]];
            if (operand is OperandType.InlineField or OperandType.InlineMethod)
            {
                Add(method.Module.ResolveMember(
                    BitConverter.ToInt32(code, at), method.DeclaringType!.GetGenericArguments(),
                    method.GetGenericArguments()));
            }
            at += operand switch
            {
                OperandType.InlineNone => 0,
                OperandType.ShortInlineBrTarget or OperandType.ShortInlineI or OperandType.ShortInlineVar => 1,
                OperandType.InlineVar => 2,
                OperandType.InlineI8 or OperandType.InlineR => 8,
                OperandType.InlineSwitch => 4 + 4 * BitConverter.ToInt32(code, at),
                _ => 4,
            };
        }
    }
}
