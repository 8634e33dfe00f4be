using System.Net.WebSockets;
using System.Text.Json;
using System.Text.Json.Nodes;
using System.Threading.Channels;

/// <summary>A fake Sprag host for one connection. It answers each hello, and confirms each result.</summary>
internal sealed class FakeHost : IAsyncDisposable
{
    private readonly WebApplication server;
    private readonly TaskCompletionSource<WebSocket> connected = new();
    private readonly Channel<JsonNode> frames = Channel.CreateUnbounded<JsonNode>();
    private readonly SemaphoreSlim sending = new(1);

    private FakeHost()
    {
        var builder = WebApplication.CreateEmptyBuilder(new());
        builder.WebHost.UseKestrelCore().UseUrls("http://127.0.0.1:0");
        server = builder.Build();
        server.UseWebSockets();
        server.Run(ServeAsync);
    }

    public string Url => server.Urls.Single();

    /// <summary>The path and the Authorization header of the worker's request.</summary>
    public string? Request { get; private set; }

    public static async Task<FakeHost> StartAsync()
    {
        var host = new FakeHost();
        await host.server.StartAsync();
        return host;
    }

    /// <summary>Sends a message of the type Test, with the id m-1 and the session c-7.</summary>
    public async Task StartJobAsync(double timeMs = 300_000, string? traceParent = null)
    {
        await NextAsync("hello");
        var cloudEvent = new
        {
            specversion = "1.0",
            id = "m-1",
            type = "Test",
            spragendpoint = "billing",
            spragsession = "c-7",
            spragattempt = 1,
            spragdelivery = 1,
            spragkey = new string('a', 64),
            spragdigest = new string('b', 64),
            spragdispatched = "1799055000131",
            traceparent = traceParent,
            tracestate = "shop=1",
        };
        string[] types = ["Test"];
        await SendAsync(new { frame = "run", run = $"{Guid.NewGuid()}", types, time_ms = timeMs, @event = cloudEvent });
    }

    /// <summary>Returns the next result, followed by its kind and its cause if it has them.</summary>
    public async Task<string> NextResultAsync()
    {
        var frame = await NextAsync("result");
        JsonNode?[] parts = [frame["result"]!["result"], frame["result"]!["kind"], frame["cause"]];
        return string.Join(' ', parts.OfType<JsonNode>());
    }

    /// <summary>Skips frames until one of that kind fits.</summary>
    public async Task<JsonNode> NextAsync(string kind, Func<JsonNode, bool>? fits = null)
    {
        while (true)
        {
            var frame = await frames.Reader.ReadAsync();
            if ((string?)frame["frame"] == kind && fits?.Invoke(frame) != false) return frame;
        }
    }

    public ValueTask DisposeAsync() => server.DisposeAsync();

    private async Task ServeAsync(HttpContext context)
    {
        Request = $"{context.Request.Path} {context.Request.Headers.Authorization}".TrimEnd();
        using var socket = await context.WebSockets.AcceptWebSocketAsync();
        connected.SetResult(socket);
        var buffer = new byte[1 << 16];
        var length = 0;
        while (await socket.ReceiveAsync(buffer.AsMemory(length), default) is
            { MessageType: WebSocketMessageType.Text } piece)
        {
            length += piece.Count;
            if (!piece.EndOfMessage) continue;
            var frame = JsonNode.Parse(buffer.AsSpan(0, length))!;
            length = 0;
            await SendAsync((string?)frame["frame"] == "hello"
                ? new { frame = "welcome", protocol = 1, lease_ms = 60, max_result_bytes = 1 << 16, max_messages = 9 }
                : new { frame = "done", run = frame["run"] });
            frames.Writer.TryWrite(frame);
        }
        await socket.CloseAsync(WebSocketCloseStatus.NormalClosure, null, default);
    }

    private async Task SendAsync(object frame)
    {
        var socket = await connected.Task;
        var json = JsonSerializer.SerializeToUtf8Bytes(frame);
        await sending.WaitAsync();
        try
        {
            await socket.SendAsync(json, WebSocketMessageType.Text, true, default);
        }
        finally
        {
            sending.Release();
        }
    }
}
