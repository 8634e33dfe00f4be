using System.Text.Json;
using System.Text.Json.Serialization;
using Sprag.Client;
using static SelfTest;

internal static class HandlerTests
{
    private static readonly Message Paid = new("Payment", new Payment(820982911946154508, 19.90m));

    public static async Task ATypedHandlerRunsWithoutAHost()
    {
        var handlers = new SpragHandlers().On<Payment>((payment, delivery) =>
        {
            Equal((delivery.Session, delivery.Attempt, delivery.Properties["tenant"].GetInt32()), ("c1", 2, 7));
            delivery.Reply(payment);
            delivery.Publish("mail", new("Remind") { Delay = TimeSpan.FromHours(1) });
            delivery.SetTimer("survey", TimeSpan.FromSeconds(1), payment);
            return Task.CompletedTask;
        });
        var headers = new Dictionary<string, object> { ["tenant"] = 7 };
        var result = await handlers.InvokeAsync(Paid with { Session = "c1", Headers = headers }, attempt: 2);
        Ends(result, "done");
        Equal($"{result.Reply?.Members.GetProperty("data")}", """{"invoiceId":820982911946154508,"amount":19.90}""");
        Equal(result.Timers.Single().Json<Payment>(), Paid.Body);
        Equal((result.Published[0].Entity, result.Published[0].Type), ("mail", "Remind"));
        Equal(result.Published[0].Members.GetProperty("at").GetDateTimeOffset() > DateTimeOffset.UtcNow, true);
    }

    public static async Task AMessageFromAClassHasItsFullName()
    {
        var result = await Invoke(delivery =>
        {
            var body = new Version(1, 2);
            delivery.Reply(body);
            delivery.SetTimer("survey", TimeSpan.Zero, body);
            delivery.Publish("out", Paid.Body!);
            delivery.Publish("out", Paid);
            return Task.CompletedTask;
        });
        Effect[] effects = [result.Reply!, .. result.Timers, .. result.Published];
        var names = effects.Select(it => it.Members.TryGetProperty("full_type", out var name) ? $"{name}" : "none");
        Equal(string.Join(' ', effects.Select(it => it.Type)), "Version Version Payment Payment");
        Equal(string.Join(' ', names), "System.Version System.Version HandlerTests+Payment none");
    }

    public static async Task APolymorphicPayloadOfAnUnknownTypeIsADeadLetter()
    {
        var handlers = new SpragHandlers().On<Order>((_, _) => Task.CompletedTask);
        Ends(await handlers.InvokeAsync(new("Order", """{"$type":"rush","id":1}""")), "done");
        Ends(await handlers.InvokeAsync(new("Order", """{"id":1,"$type":"rush"}""")), "done");
        Ends(await handlers.InvokeAsync(new("Order", """{"id":1,"$type":"slow"}""")), "dead-letter bad-body");
    }

    public static async Task ATypeNameAndJsonOptionsCanBeGiven()
    {
        var json = new JsonSerializerOptions { PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower };
        var handlers = new SpragHandlers(new() { JsonOptions = json })
            .On<Payment>("payment.v1", (Payment payment, Delivery delivery) => delivery.Reply(payment));
        var result = await handlers.InvokeAsync(new("payment.v1", """{"invoice_id":3,"amount":1}"""));
        Contains($"{result.Reply}", """{"invoice_id":3,"amount":1}""");
        Ends(await handlers.InvokeAsync(Paid), "failed unknown-type", "no handler for Payment");
        handlers.On("*", (Delivery delivery) => delivery.Handoff(delivery.Type));
        Equal($"{await handlers.InvokeAsync(Paid)}", """{"result":"handoff","reason":"Payment"}""");
    }

    public static async Task APayloadThatDoesNotFitIsADeadLetter()
    {
        var handlers = new SpragHandlers().On<Payment>((_, _) => throw new JsonException("the handler's own"));
        const string Misspelled = """{"invoiceId":41,"ammount":19.90}""";
        object?[] bodies =
            [null, "null", "{", "[]", """{"invoiceId":1.5,"amount":1}""", Misspelled, new byte[] { 0xFF }];
        foreach (var body in bodies) Ends(await handlers.InvokeAsync(new("Payment", body)), "dead-letter bad-body");
        Ends(await handlers.InvokeAsync(Paid), "failed exception", "the handler's own");
    }

    public static async Task ABadEffectFailsWhenItIsAdded()
    {
        var nested = new Dictionary<string, object> { ["list"] = new[] { 1 } };
        Message[] messages =
        {
            new(""), new("T", double.NaN), new("T", "\ud800"), new("T") { Headers = nested },
            new("T") { TimeToLive = TimeSpan.FromHours(1) }, new("T") { Session = "\ud800" },
        };
        var result = await Invoke(delivery =>
        {
            foreach (var message in messages) Refusal(() => delivery.Publish("out", message));
            Contains(Refusal(() => delivery.Reply(new("T") { Session = "s" })), "cannot have");
            Contains(Refusal(() => delivery.Reply(new { Anonymous = 1 })), "give the type");
            return Task.CompletedTask;
        });
        Equal($"{result}", """{"result":"done"}""");
    }

    public static async Task AnEffectAfterTheResultIsRefused()
    {
        Delivery? kept = null;
        await Invoke(delivery => Task.FromResult(kept = delivery));
        Contains(Refusal(() => kept!.CancelTimer("late")), "has returned");
    }

    public static async Task AnErrorWithHalfACharacterIsReported() =>
        Contains($"{await Invoke(_ => throw new FormatException("a\ud800b"))}", "\"text\":\"a\\uFFFDb\"");

    public static async Task EachMessageHasAScopeThatIsDisposed()
    {
        var seen = new List<Resource>();
        await using var services =
            new ServiceCollection().AddScoped<Resource>().AddKeyedSingleton("currency", "EUR").BuildServiceProvider();
        var handlers = new SpragHandlers().On<Payment>(async ValueTask (
            Resource resource, Payment payment, [FromKeyedServices("currency")] string currency) =>
        {
            await Task.Yield();
            Equal((resource.IsDisposed, payment, currency), (false, (Payment)Paid.Body!, "EUR"));
            seen.Add(resource);
            if (seen.Count == 2) throw new SpragDiscardException("second");
        });
        Ends(await handlers.InvokeAsync(Paid, services), "done");
        Ends(await handlers.InvokeAsync(Paid, services), "discard second");
        Equal(seen.Distinct().Count(resource => resource.IsDisposed), 2);
    }

    public static async Task AHandlerClassIsDisposedOnlyIfItWasNotRegistered()
    {
        var seen = new List<Resource>();
        var handlers = new SpragHandlers().On<Payment, Resource>((handler, _, _) => Task.Run(() => seen.Add(handler)));
        await using var services = new ServiceCollection().AddSingleton<Resource>().BuildServiceProvider();
        Ends(await handlers.InvokeAsync(Paid), "done");
        Ends(await handlers.InvokeAsync(Paid, services), "done");
        Equal((seen[0].IsDisposed, seen[1].IsDisposed), (true, false));
    }

    public static async Task AnExceptionIsLogged()
    {
        var log = new RecordingLogger();
        await using var services =
            new ServiceCollection().AddSingleton<ILogger<SpragHandlers>>(log).BuildServiceProvider();
        var error = new FormatException();
        await new SpragHandlers().On("*", _ => throw error).InvokeAsync(Paid with { Id = "p-1" }, services);
        Equal(log.Entries.Single(), (LogLevel.Error, "Message Payment p-1 ended as failed", error));
    }

    public static async Task OnlyACancellationByAShutdownIsTransient()
    {
        Ends(await Invoke(_ => throw new TaskCanceledException()), "failed exception");
        using var stopping = new CancellationTokenSource();
        var running = new SpragHandlers().On("*", (CancellationToken token) => Task.Delay(Timeout.Infinite, token))
            .InvokeAsync(Paid, cancellationToken: stopping.Token);
        await stopping.CancelAsync();
        Ends(await running, "transient");
    }

    private sealed record Payment(long InvoiceId, decimal Amount);

    [JsonDerivedType(typeof(RushOrder), "rush")]
    private abstract record Order(int Id);

    private sealed record RushOrder(int Id) : Order(Id);

    private sealed class Resource : IAsyncDisposable
    {
        public bool IsDisposed { get; private set; }

        public ValueTask DisposeAsync()
        {
            IsDisposed = true;
            return default;
        }
    }

    private sealed class RecordingLogger : ILogger<SpragHandlers>
    {
        public List<(LogLevel, string, Exception?)> Entries { get; } = [];

        public IDisposable? BeginScope<TState>(TState state) where TState : notnull => null;

        public bool IsEnabled(LogLevel level) => true;

        public void Log<TState>(
            LogLevel level, EventId id, TState state, Exception? error, Func<TState, Exception?, string> format) =>
            Entries.Add((level, format(state, error), error));
    }
}
