// Runs the commands of fixture.py with the .NET client.

using System.Collections.Concurrent;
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
    var client = new SpragClient(command.Url, command.Token, command.Inject ? injected : null);
    var (entity, messages) = (command.Entity, Array.ConvertAll(command.Messages, fields => fields.ToMessage()));
    var call = new CallReference(entity, command.Id ?? "", command.Endpoint);
    var repeats = new List<bool?>();
    var options = new CallOptions
    {
        OnRepeat = repeat => repeats.Add(repeat.BodyDiffers),
        Timeout = TimeSpan.FromMilliseconds(command.Timeout),
        TraceParent = command.Traceparent,
        Endpoint = command.Endpoint,
    };
    if (command.Method == "repeats")
    {
        await client.CallAsync(entity, messages[0], options, cancellation);
        return repeats;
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
        _ => throw new InvalidOperationException($"unknown method {command.Method}"),
    };
}

static object? Describe(Reply? reply) =>
    reply is null ? null : new { reply.Type, reply.ContentType, Base64 = reply.Body.ToArray() };

sealed record Command(
    int Tag, string Method, Uri Url, string Token, string Entity, Fields[] Messages, string? Id, string? Endpoint,
    bool Raw, bool Inject, double Timeout, string? Traceparent);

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
