using System.Runtime.CompilerServices;
using System.Text.Encodings.Web;
using System.Text.Json;
using System.Text.Unicode;
using System.Web;

namespace Sprag.Client;

/// <summary>Sends to, calls and queries Sprag handlers. Threads can share one instance.</summary>
public sealed class SpragClient
{
    // Escaping quotes as \u0022 would multiply the size of a JSON body inside a send's own JSON.
    private static readonly JsonSerializerOptions Wire = ExactJson.Guard(new()
    {
        Encoder = JavaScriptEncoder.UnsafeRelaxedJsonEscaping,
    });

    // Options cache their type metadata, so clients with the same options share one guarded copy.
    private static readonly ConditionalWeakTable<JsonSerializerOptions, JsonSerializerOptions> Guarded = [];

    private readonly HttpClient http;
    private readonly string url;
    private readonly string token;

    /// <param name="url">The host's address. It may have a path prefix.</param>
    /// <param name="token">An application token.</param>
    /// <param name="http">Replaces the default client. It is neither changed nor disposed.</param>
    public SpragClient(Uri url, string token, HttpClient? http = null)
    {
        if (url is not { IsAbsoluteUri: true, Scheme: "http" or "https", UserInfo: "", Query: "", Fragment: "" })
        {
            throw new ArgumentException(
                "url must be an http or https address without credentials, query or fragment", nameof(url));
        }
        // Checked here because the HTTP library's own error would quote the token.
        if (string.IsNullOrWhiteSpace(token) || token.Trim().Any(c => c is < '!' or > '~'))
        {
            throw new ArgumentException(
                "token must be a non-empty string of printable ASCII characters", nameof(token));
        }
        this.url = url.AbsoluteUri.TrimEnd('/');
        this.token = token.Trim();
        this.http = http is null ? HttpClients.For(url) : HttpClients.Check(http, url);
    }

    /// <summary>Default deadline of an operation with all its retries.</summary>
    public TimeSpan Timeout { get; init; } = TimeSpan.FromSeconds(30);

    /// <summary>For bodies and replies. Default: the web defaults, which use camelCase names, with fields.</summary>
    public JsonSerializerOptions JsonOptions { get; init; } = ExactJson.WebDefaults();

    private JsonSerializerOptions BodyOptions => Guarded.GetValue(JsonOptions, ExactJson.Guard);

    /// <summary>Stores a message and returns its id.</summary>
    public async Task<string> SendAsync(
        string entity, Message message, RequestOptions? options = null,
        CancellationToken cancellationToken = default) =>
        (await SendBatchAsync(entity, [message], options, cancellationToken).ConfigureAwait(false))[0];

    /// <summary>Stores all of up to 1,000 messages or none, and returns their ids.</summary>
    public async Task<IReadOnlyList<string>> SendBatchAsync(
        string entity, IEnumerable<Message> messages, RequestOptions? options = null,
        CancellationToken cancellationToken = default)
    {
        RefuseMisplaced(options, "a send");
        var batch = messages.Select(message => message with { Id = message.Id ?? NewId() }).ToArray();
        var ids = Array.ConvertAll(batch, message => message.Id!);
        if (batch.Length == 0) return ids;
        var operation = Start(options, ids, cancellationToken);
        var response = await operation.RunAsync(new(HttpMethod.Post, "send", entity)
        {
            Body = JsonSerializer.SerializeToUtf8Bytes(batch.Select(ToRecord), Wire),
            ContentType = "application/json",
            IdempotencyKey = NewId(),
        }).ConfigureAwait(false);
        return response.Member("items") is null ? throw operation.Unexpected(response.Status) : ids;
    }

    /// <summary>Stores a message, waits for its commit, and returns the handler's reply, or null without one.</summary>
    public async Task<Reply?> CallAsync(
        string entity, Message message, CallOptions? options = null, CancellationToken cancellationToken = default)
    {
        var call = new CallReference(entity, message.Id ?? NewId(), options?.Endpoint);
        var operation = Start(options, [call.MessageId], cancellationToken);
        var request = CallRequest(call, message);
        return await AwaitAnswerAsync(operation, call, request, whileDelayed: false).ConfigureAwait(false);
    }

    /// <summary>Stores a message, waits for its commit, and returns the JSON reply, or default without one.</summary>
    public async Task<TReply?> CallAsync<TReply>(
        string entity, Message message, CallOptions? options = null, CancellationToken cancellationToken = default)
    {
        var id = message.Id ?? NewId();
        var reply = await CallAsync(entity, message with { Id = id }, options, cancellationToken).ConfigureAwait(false);
        return Parse<TReply>(reply, [id]);
    }

    /// <summary>Waits for the outcome of an earlier call or send, also while it is parked or awaits a retry.</summary>
    public async Task<Reply?> WaitAsync(
        CallReference call, RequestOptions? options = null, CancellationToken cancellationToken = default)
    {
        RefuseMisplaced(options, "a wait", takesOnRepeat: true, endpoint: call.Endpoint);
        var operation = Start(options, [call.MessageId], cancellationToken);
        return await AwaitAnswerAsync(operation, call, AnswerRequest(call), whileDelayed: true).ConfigureAwait(false);
    }

    /// <inheritdoc cref="WaitAsync"/>
    public async Task<TReply?> WaitAsync<TReply>(
        CallReference call, RequestOptions? options = null, CancellationToken cancellationToken = default) =>
        Parse<TReply>(await WaitAsync(call, options, cancellationToken).ConfigureAwait(false), [call.MessageId]);

    /// <summary>Runs a read-only handler on committed state and returns its reply, if any.</summary>
    public async Task<Reply?> QueryAsync(
        string endpoint, Message message, RequestOptions? options = null, CancellationToken cancellationToken = default)
    {
        RefuseMisplaced(options, "a query");
        var operation = Start(options, [], cancellationToken);
        return ToReply(await operation.RunAsync(ToRequest("query", endpoint, message)).ConfigureAwait(false));
    }

    /// <inheritdoc cref="QueryAsync"/>
    public async Task<TReply?> QueryAsync<TReply>(
        string endpoint, Message message, RequestOptions? options = null,
        CancellationToken cancellationToken = default) =>
        Parse<TReply>(await QueryAsync(endpoint, message, options, cancellationToken).ConfigureAwait(false), []);

    /// <summary>Yields a query's current reply, and then each changed one. The message needs a session.</summary>
    public async IAsyncEnumerable<Reply?> WatchAsync(
        string endpoint, Message message, WatchOptions? options = null,
        [EnumeratorCancellation] CancellationToken cancellationToken = default)
    {
        options ??= new();
        RefuseMisplaced(options, "a watch", takesRetryFor: true);
        var later = options with { Timeout = CheckTimeout(options.RetryFor) };
        var request = ToRequest("query", endpoint, RequireSession(message));
        var watcher = new Watcher(url, request, isFirst => Start(isFirst ? options : later, [], cancellationToken));
        while (true) yield return ToReply(await watcher.NextAsync().ConfigureAwait(false));
    }

    /// <inheritdoc cref="WatchAsync"/>
    public async IAsyncEnumerable<TReply?> WatchAsync<TReply>(
        string endpoint, Message message, WatchOptions? options = null,
        [EnumeratorCancellation] CancellationToken cancellationToken = default)
    {
        await foreach (var reply in WatchAsync(endpoint, message, options, cancellationToken).ConfigureAwait(false))
        {
            yield return Parse<TReply>(reply, []);
        }
    }

    /// <summary>
    /// Stores a workflow's start. A refusal that is not known yet is thrown by <see cref="AwaitWorkflowAsync"/>.
    /// </summary>
    public async Task<CallReference> StartWorkflowAsync(
        string entity, Message message, CallOptions? options = null, CancellationToken cancellationToken = default)
    {
        var call = new CallReference(entity, message.Id ?? NewId(), options?.Endpoint);
        var operation = Start(options, [call.MessageId], cancellationToken);
        var request = CallRequest(call, RequireSession(message)) with { SkipsWait = true };
        var response = await operation.RunAsync(request).ConfigureAwait(false);
        if (response.Status == 202) return ReadAccepted(operation, call, response).Call;
        return response.HasMessageId ? call : throw operation.Unexpected(response.Status);
    }

    /// <summary>Stores a signal for the workflows of the message's session, and returns its id.</summary>
    public async Task<string> SignalWorkflowAsync(
        string entity, Message message, RequestOptions? options = null,
        CancellationToken cancellationToken = default) =>
        await SendAsync(entity, RequireSession(message), options, cancellationToken).ConfigureAwait(false);

    /// <summary>Stores a cancellation for the workflows of a session, and returns its id.</summary>
    public async Task<string> CancelWorkflowAsync(
        string entity, WorkflowCancellation cancellation, RequestOptions? options = null,
        CancellationToken cancellationToken = default)
    {
        // The application's JsonOptions could rename these members.
        var body = JsonSerializer.Serialize(
            new { workflow = cancellation.Workflow, reason = cancellation.Reason, force = cancellation.Force }, Wire);
        var message = new Message("sprag.CancelWorkflow", body)
        {
            Session = cancellation.Session,
            Id = cancellation.Id,
            ContentType = "application/json",
        };
        return await SignalWorkflowAsync(entity, message, options, cancellationToken).ConfigureAwait(false);
    }

    /// <summary>Waits for a workflow's result. Without a timeout in the options, it waits indefinitely.</summary>
    public Task<Reply?> AwaitWorkflowAsync(
        CallReference start, RequestOptions? options = null, CancellationToken cancellationToken = default) =>
        WaitAsync(start, WithoutDefaultTimeout(options), cancellationToken);

    /// <inheritdoc cref="AwaitWorkflowAsync"/>
    public Task<TResult?> AwaitWorkflowAsync<TResult>(
        CallReference start, RequestOptions? options = null, CancellationToken cancellationToken = default) =>
        WaitAsync<TResult>(start, WithoutDefaultTimeout(options), cancellationToken);

    private static RequestOptions WithoutDefaultTimeout(RequestOptions? options) =>
        (options ?? new()) with { Timeout = options?.Timeout ?? System.Threading.Timeout.InfiniteTimeSpan };

    /// <summary>Refuses an option that the operation would ignore. A call takes all of its options.</summary>
    private static void RefuseMisplaced(
        RequestOptions? options, string operation, bool takesOnRepeat = false, bool takesRetryFor = false,
        string? endpoint = null)
    {
        var misplaced = options switch
        {
            CallOptions { Endpoint: { } given } when given != endpoint =>
                "Endpoint, which belongs to a call or a CallReference",
            WatchOptions { HasRetryFor: true } when !takesRetryFor => "RetryFor, which belongs to a watch",
            { OnRepeat: not null } when !takesOnRepeat => "OnRepeat, which belongs to a call or a wait",
            _ => null,
        };
        if (misplaced is not null) throw new ArgumentException($"{operation} does not take {misplaced}");
    }

    private static Message RequireSession(Message message) => string.IsNullOrEmpty(message.Session)
        ? throw new ArgumentException("Session is required for a watch or a workflow")
        : message;

    private static TimeSpan CheckTimeout(TimeSpan timeout)
    {
        if (timeout == System.Threading.Timeout.InfiniteTimeSpan) return TimeSpan.MaxValue;
        ArgumentOutOfRangeException.ThrowIfLessThanOrEqual(timeout, TimeSpan.Zero);
        return timeout;
    }

    private static string NewId() => Guid.NewGuid().ToString();

    private Operation Start(RequestOptions? options, string[] ids, CancellationToken cancellationToken)
    {
        var timeout = CheckTimeout(options?.Timeout ?? Timeout);
        return new Operation(http, url, token, timeout, options?.TraceParent, ids, cancellationToken)
        { OnRepeat = options?.OnRepeat };
    }

    private Request CallRequest(CallReference call, Message message) =>
        ToRequest("call", call.Entity, message,
            ("id", call.MessageId), ("endpoint", call.Endpoint), ("correlation_id", message.CorrelationId));

    // Builds the address itself: the host's Location lacks a proxy's path prefix.
    private static Request AnswerRequest(CallReference call) =>
        new(HttpMethod.Get, "call", call.Entity,
            ("id", call.MessageId), ("endpoint", call.Endpoint), ("request", call.Request));

    private static async Task<Reply?> AwaitAnswerAsync(
        Operation operation, CallReference call, Request first, bool whileDelayed)
    {
        var response = await operation.RunAsync(first).ConfigureAwait(false);
        while (response.Status == 202)
        {
            (var status, call) = ReadAccepted(operation, call, response);
            if ((status != "pending" && !whileDelayed) || operation.WaitMs <= 0)
            {
                throw new CallPendingException(status, call) { MessageIds = [call.MessageId], HttpStatus = 202 };
            }
            // A host that is stopping ends each wait immediately.
            var pauseMs = Math.Clamp(operation.WaitMs, 0, 100);
            response = await operation.RunAsync(AnswerRequest(call), pauseMs).ConfigureAwait(false);
        }
        return ToReply(response);
    }

    private static (string Status, CallReference Call) ReadAccepted(
        Operation operation, CallReference call, Response response)
    {
        var status = response.Member("status") ?? throw operation.Unexpected(response.Status);
        var location = response.Member("location") ?? throw operation.Unexpected(response.Status);
        var parameters = HttpUtility.ParseQueryString(location.Split('?')[^1]);
        // On a topic, the host may have chosen the endpoint by the subscriptions' filters.
        var endpoint = parameters["endpoint"] ?? call.Endpoint;
        return (status, call with { Endpoint = endpoint, Request = parameters["request"] });
    }

    private static Reply? ToReply(Response response) => response.Status == 204 ? null : response.Content;

    private TReply? Parse<TReply>(Reply? reply, string[] ids)
    {
        if (reply is null || reply.Body.IsEmpty) return default;
        try
        {
            // A JsonElement would replace invalid bytes with U+FFFD.
            if (!Utf8.IsValid(reply.Body.Span)) throw new JsonException("the reply is not UTF-8");
            return (TReply?)ExactJson.Decode(reply.Body.Span, typeof(TReply), BodyOptions);
        }
        catch (JsonException cause)
        {
            throw new SpragException(
                $"the reply ({reply.ContentType}) is not JSON for {typeof(TReply).Display()}: {cause.Message}",
                cause)
            { MessageIds = ids, HttpStatus = 200 };
        }
    }

    private (string? Text, byte[]? Bytes, string? ContentType) EncodeBody(Message message)
    {
        var body = ExactJson.Encode(message.Body, BodyOptions);
        return body with { ContentType = message.ContentType ?? body.ContentType };
    }

    private object ToRecord(Message message)
    {
        var (text, bytes, contentType) = EncodeBody(message);
        return new
        {
            id = message.Id,
            type = message.Type,
            session = message.Session,
            body = text,
            body_base64 = bytes,
            content_type = contentType,
            headers = message.Headers,
            correlation_id = message.CorrelationId,
            at = message.At,
            delay_ms = Milliseconds(message.Delay),
            ttl_ms = Milliseconds(message.TimeToLive),
        };

        static long? Milliseconds(TimeSpan? time) => time is { } it ? (long)Math.Ceiling(it.TotalMilliseconds) : null;
    }

    private Request ToRequest(string route, string name, Message message, params (string, string?)[] query)
    {
        if (message is not { At: null, Delay: null, TimeToLive: null })
        {
            throw new ArgumentException($"a {route} cannot have At, Delay or TimeToLive; use SendAsync");
        }
        if (route == "query" && message is not { Id: null, CorrelationId: null })
        {
            throw new ArgumentException("a query cannot have Id or CorrelationId; use CallAsync");
        }
        var (text, bytes, contentType) = EncodeBody(message);
        var headers = message.Headers is null ? null : JsonSerializer.Serialize(message.Headers, Wire);
        query = [("type", message.Type), ("session", message.Session), ("headers", headers), .. query];
        return new(HttpMethod.Post, route, name, query)
        {
            Body = text is null ? bytes : ExactJson.StrictUtf8.GetBytes(text),
            ContentType = contentType,
        };
    }
}
