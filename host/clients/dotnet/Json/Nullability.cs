using System.Reflection;

namespace Sprag.Client;

/// <summary>Reads the annotations of nullable reference types, which the serializer of .NET 8 ignores.</summary>
internal static class Nullability
{
    /// <summary>Returns the annotation of a parameter, a property or a field.</summary>
    public static NullabilityInfo? Of(object? declaration)
    {
        // Trimming can remove the annotations.
        const string Switch = "System.Reflection.NullabilityInfoContext.IsSupported";
        if (AppContext.TryGetSwitch(Switch, out var isSupported) && !isSupported) return null;
        return InGenericDefinition(declaration) switch
        {
            ParameterInfo parameter => new NullabilityInfoContext().Create(parameter),
            PropertyInfo property => new NullabilityInfoContext().Create(property),
            FieldInfo field => new NullabilityInfoContext().Create(field),
            _ => null,
        };
    }

    /// <summary>False for a T, because a type argument has no annotation at run time.</summary>
    public static bool IsNotNull(this NullabilityInfo? info) => info is { Type.IsGenericParameter: false }
        and ({ WriteState: NullabilityState.NotNull }
            or { WriteState: NullabilityState.Unknown, ReadState: NullabilityState.NotNull });

    /// <summary>Distinguishes T from T?, which NullabilityInfo does not do on every runtime.</summary>
    public static bool LacksQuestionMark(this ParameterInfo parameter)
    {
        const byte NotAnnotated = 1;
        var flag = FlagOf(parameter.CustomAttributes, "NullableAttribute");
        for (var scope = parameter.Member; scope is not null; scope = scope.DeclaringType)
        {
            flag ??= FlagOf(scope.CustomAttributes, "NullableContextAttribute");
        }
        return flag is NotAnnotated;
    }

    // The compiler may define these attributes in each assembly, so they are known only by name.
    private static object? FlagOf(IEnumerable<CustomAttributeData> attributes, string name) => attributes
        .FirstOrDefault(it => it.AttributeType.FullName == $"System.Runtime.CompilerServices.{name}")
        ?.ConstructorArguments[0].Value;

    private static object? InGenericDefinition(object? declaration) => declaration switch
    {
        ParameterInfo parameter =>
            ((MethodBase)InGenericDefinition(parameter.Member)!).GetParameters()[parameter.Position],
        MemberInfo { DeclaringType: { IsConstructedGenericType: true } type } member =>
            type.GetGenericTypeDefinition().GetMemberWithSameMetadataDefinitionAs(member),
        _ => declaration,
    };
}
