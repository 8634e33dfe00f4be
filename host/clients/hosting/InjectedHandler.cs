using System.Reflection;
using System.Runtime.CompilerServices;
using Microsoft.Extensions.DependencyInjection;

namespace Sprag.Client;

/// <summary>Calls a delegate with arguments that are chosen by the types of its parameters.</summary>
internal sealed class InjectedHandler
{
    private readonly Delegate handler;
    private readonly Type? messageType;
    private readonly MethodInfo invoke;
    private readonly MethodInfo? asTask;
    private readonly (Type Type, object? Key)[] parameters;

    public InjectedHandler(string type, Delegate handler, Type? messageType)
    {
        (Type, this.handler, this.messageType) = (type, handler, messageType);
        invoke = handler.GetType().GetMethod("Invoke")!;
        // A delegate that is bound to an extension method has one parameter less than that method.
        parameters = [.. handler.Method.GetParameters().TakeLast(invoke.GetParameters().Length)
            .Select(it => (it.ParameterType, it.GetCustomAttribute<FromKeyedServicesAttribute>()?.Key))];

        var returned = invoke.ReturnType;
        var definition = returned.IsGenericType ? returned.GetGenericTypeDefinition() : returned;
        if (definition == typeof(ValueTask) || definition == typeof(ValueTask<>)) asTask = returned.GetMethod("AsTask");
        var isAsync = returned.GetMethod("GetAwaiter") is not null
            || handler.Method.IsDefined(typeof(StateMachineAttribute));
        if (isAsync && asTask is null && !returned.IsAssignableTo(typeof(Task)))
        {
            throw new ArgumentException($"the handler of {type} cannot be awaited; return a Task or a ValueTask");
        }
    }

    public string Type { get; }

    /// <summary>Finds a missing service at start-up, if the container can tell.</summary>
    public void Check(IServiceProvider services)
    {
        if (services.GetService<IServiceProviderIsService>() is not { } container) return;
        foreach (var (type, key) in parameters)
        {
            var isSupplied = type == messageType || type == typeof(Delivery) || type == typeof(CancellationToken);
            if (isSupplied || key is not null || container.IsService(type)) continue;
            throw new InvalidOperationException(
                $"the handler of {Type} takes a {type}, which is not its message's class; register it as a service");
        }
    }

    public Task RunAsync(Delivery delivery)
    {
        var message = messageType is null ? null : delivery.Json(messageType);
        var arguments = Array.ConvertAll(parameters, parameter => parameter switch
        {
            (var type, { } key) => delivery.Services.GetRequiredKeyedService(type, key),
            var (type, _) when type == messageType => message,
            var (type, _) when type == typeof(Delivery) => delivery,
            var (type, _) when type == typeof(CancellationToken) => delivery.CancellationToken,
            var (type, _) => delivery.Services.GetRequiredService(type),
        });
        var returned = invoke.Invoke(handler, BindingFlags.DoNotWrapExceptions, null, arguments, null);
        return (asTask is null ? returned : asTask.Invoke(returned, null)) as Task ?? Task.CompletedTask;
    }
}
