using System.Diagnostics;

namespace Sprag.Client;

/// <summary>Follows a query's answer with conditional long polls.</summary>
/// <param name="url">The host's address, for errors.</param>
/// <param name="query">The query without a condition.</param>
/// <param name="startOperation">Its argument tells whether the operation is the watch's first.</param>
internal sealed class Watcher(string url, Request query, Func<bool, Operation> startOperation)
{
    private readonly Stopwatch clock = Stopwatch.StartNew();
    private string? etag;
    private Response? answer;
    private double notBeforeMs;

    private double NowMs => clock.Elapsed.TotalMilliseconds;

    /// <summary>Returns the first answer that differs from the last one.</summary>
    public async Task<Response> NextAsync()
    {
        var backoffMs = Operation.FirstBackoffMs;
        while (true)
        {
            var delayMs = Math.Max(0, notBeforeMs - NowMs);
            var startedMs = NowMs + delayMs;
            var response = await PollAsync(delayMs).ConfigureAwait(false);
            // Compares the content, because a proxy may change the ETag or ignore the condition.
            var hasChanged = response.Status != 304 && (answer is null || !IsSameAnswer(answer, response));
            var wasHeld = NowMs - startedMs >= Operation.MaxBackoffMs;
            backoffMs = Math.Min(Operation.MaxBackoffMs, backoffMs * 2);
            if (hasChanged || wasHeld) backoffMs = Operation.FirstBackoffMs;
            // Neither a host that does not wait nor a reply that always differs may cause a busy loop.
            notBeforeMs = startedMs + Operation.WithJitter(backoffMs);
            if (hasChanged)
            {
                answer = response;
                return response;
            }
        }
    }

    private async Task<Response> PollAsync(double delayMs)
    {
        var request = query with { IfNoneMatch = etag, IsLongPoll = etag is not null };
        var response = await startOperation(etag is null).RunAsync(request, delayMs).ConfigureAwait(false);
        if (response.Status == 304) return response;
        if (string.IsNullOrEmpty(response.ETag))
        {
            var problem = $"{url} sent no Sprag-ETag; watch needs proxies that pass on Sprag-ETag and If-None-Match";
            throw new SpragException(problem) { HttpStatus = response.Status };
        }
        etag = response.ETag;
        return response;
    }

    private static bool IsSameAnswer(Response a, Response b) =>
        a.Status == b.Status
        && a.Content.Type == b.Content.Type
        && a.Content.ContentType == b.Content.ContentType
        && a.Content.Body.Span.SequenceEqual(b.Content.Body.Span);
}
