using System.Diagnostics;
using System.Net.Http.Headers;
using System.Security.Authentication;
using System.Text.Json;
using System.Text.RegularExpressions;

namespace Sprag.Client;

internal sealed record Request(HttpMethod Method, string Route, string Name, params (string Key, string? Value)[] Query)
{
    public byte[]? Body { get; init; }
    public string? ContentType { get; init; }
    public string? IdempotencyKey { get; init; }
    public string? IfNoneMatch { get; init; }

    /// <summary>For a call: the host responds once the message is stored.</summary>
    public bool SkipsWait { get; init; }

    /// <summary>
    /// The host holds the first attempt until the answer changes, and the timeout starts when that attempt fails. The
    /// retries are not held, so that a recovery shows at once.
    /// </summary>
    public bool IsLongPoll { get; init; }
}

internal sealed record Response(int Status, Reply Content)
{
    public string? ETag { get; init; }
    public bool HasMessageId { get; init; }

    /// <summary>A member of the body, or null. A proxy's error page has none.</summary>
    public string? Member(string name)
    {
        try
        {
            using var document = JsonDocument.Parse(Content.Body);
            var root = document.RootElement;
            var isObject = root.ValueKind == JsonValueKind.Object;
            return isObject && root.TryGetProperty(name, out var value) ? value.ToString() : null;
        }
        catch (JsonException)
        {
            return null;
        }
    }
}

/// <summary>Runs the HTTP requests of one operation, with retries, within its deadline.</summary>
internal sealed partial class Operation(
    HttpClient http, string url, string token, TimeSpan timeout, string? traceParent, string[] messageIds,
    CancellationToken cancellation)
{
    public const double FirstBackoffMs = 100;
    public const double MaxBackoffMs = 5000;

    // An earlier attempt with the same Idempotency-Key is still running.
    private const string KeyInUse = "SPR0217";
    // Longer waits take several requests, so that proxies do not close an idle connection.
    private const double MaxWaitMs = 30_000;
    // Replaces a connection whose peer has vanished.
    private const double MaxAttemptMs = 60_000;

    private long started = Stopwatch.GetTimestamp();
    private bool maybeStored;
    private bool hasReportedRepeat;

    public Action<Repeat>? OnRepeat { get; init; }

    private double RemainingMs => (timeout - Stopwatch.GetElapsedTime(started)).TotalMilliseconds;

    /// <summary>How long the host may wait, so that its "pending" response arrives before the deadline.</summary>
    public double WaitMs => RemainingMs - Math.Min(1000, timeout.TotalMilliseconds / 5);

    /// <summary>Returns a successful response, or 304 for a conditional request.</summary>
    public async Task<Response> RunAsync(Request request, double delayMs = 0)
    {
        if (request.Name is null or "" or "." or "..")
        {
            throw new ArgumentException($"invalid entity or endpoint \"{request.Name}\"");
        }
        try
        {
            for (var backoffMs = FirstBackoffMs; ; backoffMs = Math.Min(MaxBackoffMs, backoffMs * 2))
            {
                await Task.Delay(TimeSpan.FromMilliseconds(delayMs), cancellation).ConfigureAwait(false);
                var (response, error, retryAfterMs) = await AttemptAsync(request).ConfigureAwait(false);
                if (response is not null) return response;
                if (request.IsLongPoll)
                {
                    request = request with { IsLongPoll = false };
                    started = Stopwatch.GetTimestamp();
                }
                delayMs = retryAfterMs + WithJitter(backoffMs);
                if (delayMs >= RemainingMs) throw error!;
            }
        }
        catch (OperationCanceledException) when (cancellation.IsCancellationRequested)
        {
            throw new SpragCanceledException(messageIds, cancellation);
        }
    }

    public static double WithJitter(double backoffMs) => backoffMs * (0.5 + Random.Shared.NextDouble() / 2);

    /// <summary>The error for a response that does not have the API's form.</summary>
    public SpragException Unexpected(int status)
    {
        maybeStored = true;
        return Error($"{url} did not respond like a Sprag host", status);
    }

    /// <summary>Returns an error that may be retried, and throws any other.</summary>
    private async Task<(Response? Response, SpragException? Error, double RetryAfterMs)> AttemptAsync(Request request)
    {
        using var message = CreateMessage(request);
        using var attempt = CancellationTokenSource.CreateLinkedTokenSource(cancellation);
        var limitMs = request.IsLongPoll ? MaxAttemptMs : Math.Clamp(RemainingMs, 1, MaxAttemptMs);
        attempt.CancelAfter(TimeSpan.FromMilliseconds(limitMs));
        try
        {
            using var received = await http.SendAsync(message, attempt.Token).ConfigureAwait(false);
            var body = await received.Content.ReadAsByteArrayAsync(attempt.Token).ConfigureAwait(false);
            var status = (int)received.StatusCode;
            // An injected HttpClient may follow a redirect, for which it removes the token.
            if (!message.Headers.Contains("Authorization")) throw Unexpected(status);

            var replyType = received.Headers.TryGetValues("Sprag-Reply-Type", out var types) ? types.First() : null;
            var hasType = received.Content.Headers.NonValidated.TryGetValues("Content-Type", out var contentType);
            var response = new Response(status, new Reply(
                replyType is null ? null : Uri.UnescapeDataString(replyType),
                hasType ? contentType.ToString() : null,
                body))
            {
                // A compressing proxy may remove the standard header.
                ETag = received.Headers.NonValidated.TryGetValues("Sprag-ETag", out var etag) ? etag.ToString() : null,
                HasMessageId = received.Headers.Contains("Sprag-Message-Id"),
            };
            // 507 is a full queue.
            maybeStored |= response.HasMessageId || status is >= 500 and not 507;
            ReportRepeat(received.Headers);
            if (received.IsSuccessStatusCode) return (response, null, 0);
            if (status == 304 && request.IfNoneMatch is not null) return (response, null, 0);

            var (code, detail) = (response.Member("code"), response.Member("detail"));
            if (status == 422 && response.Member("kind") is { } kind)
            {
                throw new CallFailedException(kind, response.Member("text") ?? "", response.Member("outcome") ?? "")
                { MessageIds = messageIds, HttpStatus = status, Code = code };
            }
            var error = Error($"{url} responded with {status}{(detail is null ? "" : $": {detail}")}", status, code);
            if (status is not (429 or 502 or 503 or 504 or 507) && code != KeyInUse) throw error;
            var retryAfter = received.Headers.RetryAfter;
            var delay = retryAfter?.Delta ?? retryAfter?.Date - DateTimeOffset.UtcNow ?? TimeSpan.Zero;
            return (null, error, Math.Max(0, delay.TotalMilliseconds));
        }
        catch (Exception cause) when (cause is HttpRequestException or IOException or OperationCanceledException)
        {
            cancellation.ThrowIfCancellationRequested();
            var reason = cause is OperationCanceledException ? "timed out" : cause.GetBaseException().Message;
            if (IsRefusal(cause)) throw Error($"cannot connect to {url}: {reason}", cause: cause);
            maybeStored = true;
            return (null, Error($"no response from {url}: {reason}", cause: cause), 0);
        }
    }

    /// <summary>Whether the connection failed before the request was sent, and would fail again.</summary>
    private static bool IsRefusal(Exception error) => error switch
    {
        HttpRequestException { InnerException: AuthenticationException } => true,
        // .NET 8 gives the proxy's status only in the text.
        HttpRequestException { HttpRequestError: HttpRequestError.ProxyTunnelError } =>
            PermanentStatus().IsMatch(error.Message),
        _ => false,
    };

    [GeneratedRegex("'(?!408|429)[34][0-9]{2}'")]
    private static partial Regex PermanentStatus();

    private void ReportRepeat(HttpResponseHeaders headers)
    {
        if (hasReportedRepeat || !headers.Contains("Sprag-Repeated")) return;
        hasReportedRepeat = true;
        var isKnown = headers.TryGetValues("Sprag-Body-Differs", out var differs);
        OnRepeat?.Invoke(new Repeat(isKnown ? differs!.First() == "true" : null));
    }

    private HttpRequestMessage CreateMessage(Request request)
    {
        var callWait = request.SkipsWait ? "0s" : $"{(int)Math.Ceiling(Math.Clamp(WaitMs, 1, MaxWaitMs))}ms";
        var search = string.Join('&', request.Query
            .Append((Key: "timeout", Value: request.Route == "call" ? callWait : null))
            .Append((Key: "wait", Value: request.IsLongPoll ? $"{(int)MaxWaitMs}ms" : null))
            .Where(field => field.Value is not null)
            .Select(field => $"{field.Key}={Uri.EscapeDataString(ExactJson.RequireWellFormed(field.Value!))}"));
        var path = $"{url}/api/{request.Route}/{Uri.EscapeDataString(request.Name)}";
        var message = new HttpRequestMessage(request.Method, search.Length == 0 ? path : $"{path}?{search}");
        message.Headers.Authorization = new("Bearer", token);
        if (traceParent is not null) message.Headers.Add("traceparent", Checked("traceparent", traceParent));
        if (request.IdempotencyKey is { } key) message.Headers.Add("Idempotency-Key", key);
        if (request.IfNoneMatch is { } etag) message.Headers.TryAddWithoutValidation("If-None-Match", etag);
        if (request.Method == HttpMethod.Post) message.Content = new ByteArrayContent(request.Body ?? []);
        if (request.ContentType is { } type)
        {
            message.Content?.Headers.TryAddWithoutValidation("Content-Type", Checked("content type", type));
        }
        return message;
    }

    private static string Checked(string name, string value) =>
        value.All(c => c is >= ' ' and <= '~') ? value : throw new ArgumentException($"invalid {name} \"{value}\"");

    private SpragException Error(string text, int? status = null, string? code = null, Exception? cause = null) =>
        maybeStored && messageIds.Length > 0
            ? new OutcomeUnknownException(text, cause) { MessageIds = messageIds, HttpStatus = status, Code = code }
            : new SpragException(text, cause) { MessageIds = messageIds, HttpStatus = status, Code = code };
}
