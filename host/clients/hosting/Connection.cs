using System.Buffers;
using System.Net.WebSockets;
using System.Text.Json;

namespace Sprag.Client;

/// <summary>One attempt to connect to the host, and its WebSocket. No method blocks.</summary>
/// <param name="onProgress">
/// Is called while a large frame moves in either direction. A <c>welcome</c> cannot pass that frame, and a slow network
/// would otherwise make the worker reconnect and begin it again for ever.
/// </param>
internal sealed class Connection(Action onProgress) : IDisposable
{
    private const int PieceBytes = 256 << 10;

    // A read returns only when its buffer is full or the frame has ended, so a large buffer would hide progress.
    private const int ReadBytes = 4 << 10;

    private readonly ClientWebSocket socket = new();

    // Also the lock of the fields below.
    private readonly Queue<ReadOnlyMemory<byte>> results = [];
    private ReadOnlyMemory<byte>? hello;
    private bool mustClose, isSending;
    private volatile string? sendError;

    /// <summary>Connects, and passes on the host's frames. Returns the reason why the connection has ended.</summary>
    public async Task<string> RunAsync(
        Uri url, string handler, string? token, Action onOpen, Action<HostFrame> onFrame)
    {
        try
        {
            // The scheme changes from http or https to ws or wss.
            var address = $"ws{url.AbsoluteUri[4..].TrimEnd('/')}/api/services/{Uri.EscapeDataString(handler)}";
            if (token is not null) socket.Options.SetRequestHeader("Authorization", $"Bearer {token}");
            socket.Options.KeepAliveInterval = TimeSpan.Zero;
            using var invoker = new HttpMessageInvoker(new UpgradeHandler(HttpClients.For(url)));
            await socket.ConnectAsync(new(address), invoker, CancellationToken.None);
            onOpen();
            while (await ReceiveAsync() is { } json)
            {
                if (HostFrame.Parse(json) is { } frame) onFrame(frame);
            }
            var status = socket.CloseStatus ?? WebSocketCloseStatus.Empty;
            var reason = $"the host closed the connection with {(int)status} {socket.CloseStatusDescription}".TrimEnd();
            if (socket.State == WebSocketState.CloseReceived)
            {
                // The host may already be gone, which changes nothing about the reason.
                await socket.CloseOutputAsync(status, null, CancellationToken.None)
                    .ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
            }
            return reason;
        }
        catch (JsonException error)
        {
            return $"a frame from the host cannot be read: {error.Message}";
        }
        catch (Exception error)
        {
            return sendError ?? error.GetBaseException().Message;
        }
    }

    /// <summary>A hello passes the results that wait, and replaces an earlier one that waits.</summary>
    public void SendHello(ReadOnlyMemory<byte> frame) => Enqueue(() => hello = frame);

    public void SendResult(ReadOnlyMemory<byte> frame) => Enqueue(() => results.Enqueue(frame));

    /// <summary>Closes with 1000 after the frames that wait, which ends the worker's lease.</summary>
    public void Close() => Enqueue(() => mustClose = true);

    /// <summary>Drops the connection without a close frame, so that the lease continues.</summary>
    public void Dispose()
    {
        socket.Abort();
        socket.Dispose();
    }

    /// <summary>Returns null for a close frame. Each frame has its own buffer, which its job's payload keeps.</summary>
    private async Task<ReadOnlyMemory<byte>?> ReceiveAsync()
    {
        var buffer = new ArrayBufferWriter<byte>();
        while (true)
        {
            var piece = await socket.ReceiveAsync(buffer.GetMemory(ReadBytes)[..ReadBytes], CancellationToken.None);
            if (piece.MessageType == WebSocketMessageType.Close) return null;
            buffer.Advance(piece.Count);
            if (piece.EndOfMessage) return buffer.WrittenMemory;
            onProgress();
        }
    }

    private void Enqueue(Action add)
    {
        lock (results)
        {
            add();
            if (isSending) return;
            isSending = true;
        }
        // While the socket has room, this sends on the caller's thread, without the thread pool.
        _ = SendWaitingAsync();
    }

    private async Task SendWaitingAsync()
    {
        try
        {
            while (TakeNext() is { } send) await send();
        }
        catch (Exception error)
        {
            sendError = error.GetBaseException().Message;
            // After a close frame, RunAsync ends by itself and has the better reason.
            if (socket.CloseStatus is null) socket.Abort();
        }
    }

    private Func<Task>? TakeNext()
    {
        lock (results)
        {
            if (hello is { } greeting)
            {
                hello = null;
                return () => SendAsync(greeting);
            }
            if (results.TryDequeue(out var result)) return () => SendAsync(result);
            if (mustClose)
            {
                mustClose = false;
                return () => socket.CloseOutputAsync(WebSocketCloseStatus.NormalClosure, null, CancellationToken.None);
            }
            isSending = false;
            return null;
        }
    }

    private async Task SendAsync(ReadOnlyMemory<byte> frame)
    {
        for (; frame.Length > PieceBytes; frame = frame[PieceBytes..])
        {
            await socket.SendAsync(frame[..PieceBytes], WebSocketMessageType.Text, false, CancellationToken.None);
            onProgress();
        }
        await socket.SendAsync(frame, WebSocketMessageType.Text, true, CancellationToken.None);
    }
}
