using System.Net;
using System.Text.Json;

namespace Sprag.Client;

/// <summary>Sends a WebSocket's upgrade request, and reports the reason of a refusal, which .NET would drop.</summary>
internal sealed class UpgradeHandler(HttpClient http) : HttpMessageHandler
{
    private const int MaxProblemBytes = 16 << 10;

    protected override async Task<HttpResponseMessage> SendAsync(
        HttpRequestMessage request, CancellationToken cancellationToken)
    {
        var response = await http.SendAsync(request, HttpCompletionOption.ResponseHeadersRead, cancellationToken);
        if (response.StatusCode == HttpStatusCode.SwitchingProtocols) return response;
        using (response)
        {
            var detail = await ReadDetailAsync(response.Content, cancellationToken)
                ?? "check the address, and that each proxy passes WebSocket upgrades on";
            throw new HttpRequestException($"the response was {(int)response.StatusCode}: {detail}");
        }
    }

    /// <summary>Returns null unless the body is a problem of the host's API.</summary>
    private static async Task<string?> ReadDetailAsync(HttpContent content, CancellationToken cancellationToken)
    {
        var body = new byte[MaxProblemBytes];
        var stream = await content.ReadAsStreamAsync(cancellationToken);
        var length = await stream.ReadAtLeastAsync(body, body.Length, throwOnEndOfStream: false, cancellationToken);
        try
        {
            return Wire.SplitMembers(body.AsMemory(0, length)).TryGetValue("detail", out var detail)
                ? JsonSerializer.Deserialize<string>(detail.Span)
                : null;
        }
        catch (JsonException)
        {
            return null;
        }
    }
}
