// Runs the commands of fixture.py with the .NET client.

using System.Collections.Concurrent;
using System.Net;
using System.Numerics;
using System.Text.Json;
using Sprag.Client;

var json = new JsonSerializerOptions(JsonSerializerDefaults.Web);
var running = new ConcurrentDictionary<int, CancellationTokenSource>();
// Follows redirects, as the clients of IHttpClientFactory do.
using var injected = new HttpClient();

while (Console.ReadLine() is { } line)
{
    var command = JsonSerializer.Deserialize<Command>(line, json)!;
    var cancellation = running.GetOrAdd(command.Tag, _ => new());
    if (command.Method == "cancel") cancellation.Cancel();
    else _ = Task.Run(() => RespondAsync(command, cancellation.Token));
}

async Task RespondAsync(Command command, CancellationToken cancellation)
{
    object result;
    try
    {
        result = new { command.Tag, Value = await RunAsync(command, cancellation) };
    }
    catch (Exception error)
    {
        var (sprag, failed) = (error as SpragException, error as CallFailedException);
        result = new
        {
            command.Tag,
            Error = error.GetType().Name.Replace("SpragException", "SpragError").Replace("Exception", ""),
            Dump = error.ToString(),
            MessageIds = sprag?.MessageIds ?? (error as SpragCanceledException)?.MessageIds,
            sprag?.HttpStatus,
            sprag?.Code,
            failed?.Kind,
            failed?.Text,
            failed?.Outcome,
            (error as CallPendingException)?.Status,
        };
    }
    Console.WriteLine(JsonSerializer.Serialize(result, json));
}

async Task<object?> RunAsync(Command command, CancellationToken cancellation)
{
    var client = Connect(command);
    if (command.Method == "writeValues") return await WriteValuesAsync(client, command.Entity);
    if (command.Method == "misuse") return await MisuseAsync(client, command.Entity);
    if (command.Method == "payloads") return Payloads.PayloadTests.Run();
    if (command.Method == "race")
    {
        var addresses = Array.ConvertAll(command.Addresses!, IPAddress.Parse);
        using var socket = await HttpClients.RaceAsync(addresses, command.Url.Port, cancellation);
        return socket.RemoteEndPoint!.ToString();
    }
    var (entity, messages) = (command.Entity, Array.ConvertAll(command.Messages, fields => fields.ToMessage()));
    var call = new CallReference(entity, command.Id ?? "", command.Endpoint);
    var repeats = new List<bool?>();
    var options = new CallOptions
    {
        Timeout = command.Timeout is { } timeout ? TimeSpan.FromMilliseconds(timeout) : null,
        TraceParent = command.Traceparent,
        Endpoint = command.Endpoint,
    };
    if (command.Method == "repeats")
    {
        options = options with { OnRepeat = repeat => repeats.Add(repeat.BodyDiffers) };
        await client.CallAsync(entity, messages[0], options, cancellation);
        return repeats;
    }
    if (command.Method == "resend")
    {
        var body = await client.CallAsync<JsonElement>(entity, messages[0], options, cancellation);
        return (await client.CallAsync(entity, messages[0] with { Body = body }, options, cancellation))!.Text;
    }
    if (command.Method == "watch")
    {
        var watch = new WatchOptions { Timeout = options.Timeout };
        if (command.RetryFor is { } retryFor) watch = watch with { RetryFor = TimeSpan.FromMilliseconds(retryFor) };
        await (command.Raw
            ? PrintItemsAsync(command, client.WatchAsync(entity, messages[0], watch), Describe, cancellation)
            : PrintItemsAsync(command, client.WatchAsync<object>(entity, messages[0], watch), it => it, cancellation));
        return null;
    }
    return (command.Method, command.Raw) switch
    {
        ("inspect", _) => client.ToString(),
        ("send", _) => await client.SendAsync(entity, messages[0], options, cancellation),
        ("sendBatch", _) => await client.SendBatchAsync(entity, messages, options, cancellation),
        ("call", false) => await client.CallAsync<JsonElement?>(entity, messages[0], options, cancellation),
        ("call", true) => Describe(await client.CallAsync(entity, messages[0], options, cancellation)),
        ("wait", false) => await client.WaitAsync<JsonElement?>(call, options, cancellation),
        ("wait", true) => Describe(await client.WaitAsync(call, options, cancellation)),
        ("query", false) => await client.QueryAsync<JsonElement?>(entity, messages[0], options, cancellation),
        ("query", true) => Describe(await client.QueryAsync(entity, messages[0], options, cancellation)),
        ("startWorkflow", _) => await client.StartWorkflowAsync(entity, messages[0], options, cancellation),
        ("signalWorkflow", _) => await client.SignalWorkflowAsync(entity, messages[0], options, cancellation),
        ("cancelWorkflow", _) => await client.CancelWorkflowAsync(entity, command.Cancellation!, options, cancellation),
        ("awaitWorkflow", false) => await client.AwaitWorkflowAsync<JsonElement?>(call, options, cancellation),
        ("awaitWorkflow", true) => Describe(await client.AwaitWorkflowAsync(call, options, cancellation)),
        _ => throw new InvalidOperationException($"unknown method {command.Method}"),
    };
}

async Task PrintItemsAsync<T>(
    Command command, IAsyncEnumerable<T> replies, Func<T, object?> describe, CancellationToken cancellation)
{
    var count = 0;
    await foreach (var reply in replies.WithCancellation(cancellation))
    {
        Console.WriteLine(JsonSerializer.Serialize(new { command.Tag, Item = describe(reply) }, json));
        if (++count == command.Count) break;
    }
}

SpragClient Connect(Command command)
{
    var http = command.Inject ? injected : null;
    if (command.InjectProxy is { } proxy) http = new(new HttpClientHandler { Proxy = new WebProxy(proxy) });
    return new SpragClient(command.Url, command.Token, http);
}

static async Task<List<string?[]>> WriteValuesAsync(SpragClient client, string entity)
{
    (string? Expected, object Body)[] values =
    [
        ("[820982911946154508,19.90,18446744073709551616]",
            new object[] { 820982911946154508, 19.90m, BigInteger.Pow(2, 64) }),
        ("""{"item1":1,"item2":"a"}""", (1, "a")),
        ("""{"Key":{}}""", new Dictionary<string, object> { ["Key"] = new { } }),
        (null, new[] { double.NaN }),
        (null, "\ud83d"),
        (null, new { Name = "\ud83d" }),
        (null, new { Total = Task.FromResult(1) }),
        (null, new { Total = new Money(5) }),
    ];
    var results = new List<string?[]>();
    foreach (var (expected, body) in values)
    {
        try
        {
            results.Add([expected, (await client.CallAsync(entity, new("Echo", body) { Session = "values" }))!.Text]);
        }
        catch (ArgumentException)
        {
            results.Add([expected, null]);
        }
    }
    return results;
}

// Returns each mistake's word, with the error that should contain it.
static async Task<List<string[]>> MisuseAsync(SpragClient client, string entity)
{
    var message = new Message("Count") { Session = "misuse" };
    var (endpoint, onRepeat) = (new CallOptions { Endpoint = "e" }, new WatchOptions { OnRepeat = _ => { } });
    (string Word, Func<Task> Mistake)[] mistakes =
    [
        ("Endpoint", () => client.SendAsync(entity, message, endpoint)),
        ("OnRepeat", () => client.SendBatchAsync(entity, [message], onRepeat)),
        ("Delay", () => client.CallAsync(entity, message with { Delay = TimeSpan.FromHours(1) })),
        ("Endpoint", () => client.WaitAsync(new(entity, "misuse"), endpoint)),
        ("Id", () => client.QueryAsync(entity, message with { Id = "q" })),
        ("RetryFor", () => client.QueryAsync(entity, message, new WatchOptions { RetryFor = TimeSpan.FromHours(1) })),
        ("OnRepeat", () => client.WatchAsync(entity, message, onRepeat).GetAsyncEnumerator().MoveNextAsync().AsTask()),
        ("Endpoint", () => client.CancelWorkflowAsync(entity, new("misuse"), endpoint)),
    ];
    var results = new List<string[]>();
    foreach (var (word, mistake) in mistakes)
    {
        try
        {
            await mistake();
            results.Add([word, "accepted"]);
        }
        catch (ArgumentException error)
        {
            results.Add([word, error.Message]);
        }
    }
    return results;
}

static object? Describe(Reply? reply) =>
    reply is null ? null : new { reply.Type, reply.ContentType, Base64 = reply.Body.ToArray() };

sealed record Command(
    int Tag, string Method, Uri Url, string Token, string Entity, Fields[] Messages, string? Id, string? Endpoint,
    bool Raw, bool Inject, double? Timeout, string? Traceparent, string? InjectProxy,
    string[]? Addresses, int? Count, double? RetryFor, WorkflowCancellation? Cancellation);

sealed class Money(int cents)
{
    public int Cents() => cents;
}

sealed record Fields(
    string Type, string? Session, string? Id, JsonElement? Json, string? Text, byte[]? Base64, string? ContentType,
    string? CorrelationId, Dictionary<string, object>? Headers, DateTimeOffset? At, double? Delay, double? Ttl)
{
    public Message ToMessage() => new(Type, Base64 ?? Text ?? (object?)Json)
    {
        Session = Session,
        Id = Id,
        ContentType = ContentType,
        CorrelationId = CorrelationId,
        Headers = Headers,
        At = At,
        Delay = Delay is { } delay ? TimeSpan.FromMilliseconds(delay) : null,
        TimeToLive = Ttl is { } ttl ? TimeSpan.FromMilliseconds(ttl) : null,
    };
}
