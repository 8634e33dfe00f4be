using System.Text;
using System.Text.Json;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Logging;
using Microsoft.Extensions.Logging.Abstractions;

namespace Sprag.Client;

/// <summary>A service's handlers, by message type. The type <c>*</c> takes those without their own handler.</summary>
public sealed class SpragHandlers
{
    private static readonly ServiceProvider NoServices = new ServiceCollection().BuildServiceProvider();

    private readonly Dictionary<string, Func<Delivery, Task>> handlers = [];
    private readonly List<InjectedHandler> injected = [];
    private readonly SpragOptions options;
    private readonly JsonSerializerOptions json;

    public SpragHandlers(SpragOptions? options = null)
    {
        this.options = options ?? new();
        ArgumentOutOfRangeException.ThrowIfLessThanOrEqual(this.options.Retention, TimeSpan.Zero);
        json = ExactJson.Guard(this.options.JsonOptions);
    }

    /// <summary>Handles a type without parsing its payload.</summary>
    public SpragHandlers On(string type, Func<Delivery, Task> handler)
    {
        ArgumentException.ThrowIfNullOrEmpty(type);
        if (type == Erasure.Type) throw new ArgumentException($"{type} is reserved; set the option Databases instead");
        return handlers.TryAdd(type, handler) ? this : throw new ArgumentException($"{type} already has a handler");
    }

    /// <summary>The same, with parameters that take the delivery, its cancellation token and services.</summary>
    public SpragHandlers On(string type, Delegate handler) => Inject(new(type, handler, null));

    /// <summary>Handles the type that has the class's name.</summary>
    public SpragHandlers On<TMessage>(Func<TMessage, Delivery, Task> handler) =>
        On(Effect.NameOf(typeof(TMessage)), handler);

    /// <summary>Handles a type whose JSON payload is a <typeparamref name="TMessage"/>.</summary>
    public SpragHandlers On<TMessage>(string type, Func<TMessage, Delivery, Task> handler) =>
        On(type, delivery => handler(delivery.Json<TMessage>(), delivery));

    /// <summary>Handles the type that has the class's name, with injected parameters.</summary>
    /// <param name="handler">Its parameters take the payload, the delivery, its token and services, by type.</param>
    public SpragHandlers On<TMessage>(Delegate handler) => On<TMessage>(Effect.NameOf(typeof(TMessage)), handler);

    /// <summary>Handles a type whose payload is a <typeparamref name="TMessage"/>, with injected parameters.</summary>
    public SpragHandlers On<TMessage>(string type, Delegate handler) => Inject(new(type, handler, typeof(TMessage)));

    /// <summary>Handles the type that has the message class's name with an existing handler class.</summary>
    /// <param name="call">Calls the instance. An unregistered class is constructed for each message.</param>
    public SpragHandlers On<TMessage, THandler>(Func<THandler, TMessage, Delivery, Task> call) where THandler : class =>
        On(Effect.NameOf(typeof(TMessage)), call);

    /// <summary>Handles a type with an existing handler class.</summary>
    public SpragHandlers On<TMessage, THandler>(string type, Func<THandler, TMessage, Delivery, Task> call)
        where THandler : class => On<TMessage>(type, async (message, delivery) =>
    {
        var registered = delivery.Services.GetService<THandler>();
        var handler = registered ?? ActivatorUtilities.CreateInstance<THandler>(delivery.Services);
        try
        {
            await call(handler, message, delivery);
        }
        finally
        {
            if (registered is null && handler is IAsyncDisposable disposable) await disposable.DisposeAsync();
            else if (registered is null) (handler as IDisposable)?.Dispose();
        }
    });

    /// <summary>Handles a message in a unit test, without a host. The same id is a repeat for OnceAsync.</summary>
    public Task<HandlerResult> InvokeAsync(
        Message message, IServiceProvider? services = null, int attempt = 1, int deliveryCount = 1,
        CancellationToken cancellationToken = default)
    {
        const string Endpoint = "test";
        var id = message.Id ?? Guid.NewGuid().ToString();
        var (text, bytes, contentType) = ExactJson.Encode(message.Body, json);
        var now = DateTimeOffset.UtcNow;
        var body = text is null ? bytes : Encoding.UTF8.GetBytes(text);
        var digest = Wire.Hash(Wire.Serialize(new[] { Endpoint, message.Session, message.Type }), body);
        var envelope = new Envelope(id, message.Type, Endpoint, Wire.Hash(id), digest, now.ToUnixTimeMilliseconds())
        {
            Session = message.Session,
            Attempt = attempt,
            DeliveryCount = deliveryCount,
            Time = now,
            CorrelationId = message.CorrelationId,
            Properties = Envelope.ParseProperties(message.Headers is null ? "{}" : Wire.Serialize(message.Headers)),
            ContentType = message.ContentType ?? contentType,
            Body = body,
        };
        HandlerResult Classify(Exception error, OnceState _) =>
            HandlerResult.From(error, isStopping: cancellationToken.IsCancellationRequested);
        return RunAsync(Choose([message.Type]), envelope, services ?? NoServices, null, Classify, cancellationToken);
    }

    internal IReadOnlyCollection<string> Types => handlers.Keys;

    internal void CheckServices(IServiceProvider services) => injected.ForEach(handler => handler.Check(services));

    /// <summary>Returns the first of a message's aliases that has a handler, or else <c>*</c> if it has one.</summary>
    internal string? Choose(string[] aliases) =>
        aliases is [Erasure.Type] ? Erasure.Type : aliases.Append("*").FirstOrDefault(handlers.ContainsKey);

    /// <summary>Runs the chosen handler in a new scope. <paramref name="classify"/> gives an error's result.</summary>
    internal async Task<HandlerResult> RunAsync(
        string? type, Envelope message, IServiceProvider services, Func<IReadOnlyList<Effect>, string?>? findRefusal,
        Func<Exception, OnceState, HandlerResult> classify, CancellationToken cancellationToken)
    {
        var logger = services.GetService<ILogger<SpragHandlers>>() ?? NullLogger<SpragHandlers>.Instance;
        Delivery? delivery = null;
        HandlerResult result;
        try
        {
            var handler = type switch
            {
                null => throw new SpragFailedException(
                    "unknown-type", $"the service has no handler for {message.Type}; add one"),
                Erasure.Type => it => Erasure.RunAsync(it, options, json),
                _ => handlers[type],
            };
            await using var scope = services.CreateAsyncScope();
            delivery = new Delivery(message, options, json, scope.ServiceProvider, logger, cancellationToken)
            {
                FindRefusal = findRefusal,
            };
            result = HandlerResult.From(await delivery.RunAsync(handler));
        }
        catch (Exception error)
        {
            result = classify(error, delivery?.Once ?? OnceState.None);
            var level = result.Result is "transient" or "wait" ? LogLevel.Warning : LogLevel.Error;
            if (result.Result != "discard") logger.LogResult(level, error, message.Type, message.Id, result.Result);
        }
        result.IsRepeat = delivery?.Once == OnceState.Repeat;
        return result;
    }

    private SpragHandlers Inject(InjectedHandler handler)
    {
        injected.Add(handler);
        return On(handler.Type, handler.RunAsync);
    }
}
