using System.Net;
using System.Net.Sockets;
using System.Reflection;

namespace Sprag.Client;

/// <summary>Provides the default HTTP clients, and checks those that the application passes.</summary>
internal static class HttpClients
{
    // The Connection Attempt Delay of RFC 8305.
    private static readonly TimeSpan Stagger = TimeSpan.FromMilliseconds(250);
    private static readonly HttpClient Direct = Create(useProxy: false);
    private static readonly HttpClient Proxied = Create(useProxy: true);

    /// <summary>A proxy could read the token of a plain request, and loopback would be the proxy's machine.</summary>
    public static HttpClient For(Uri url) => url.Scheme == Uri.UriSchemeHttps && !url.IsLoopback ? Proxied : Direct;

    private static HttpClient Create(bool useProxy) => new(new SocketsHttpHandler
    {
        AllowAutoRedirect = false,
        UseCookies = false,
        // Picks up DNS changes.
        PooledConnectionLifetime = TimeSpan.FromMinutes(2),
        UseProxy = useProxy,
        Proxy = useProxy ? new DefaultProxy() : null,
        ConnectCallback = ConnectAsync,
    });

    /// <summary>.NET's own, without the password in its address, which .NET quotes in errors.</summary>
    private sealed class DefaultProxy : IWebProxy
    {
        public ICredentials? Credentials
        {
            get => HttpClient.DefaultProxy.Credentials;
            set => throw new NotSupportedException();
        }

        public Uri? GetProxy(Uri destination) => HttpClient.DefaultProxy.GetProxy(destination) is { } address
            ? new UriBuilder(address) { UserName = "", Password = "" }.Uri
            : null;

        public bool IsBypassed(Uri host) => HttpClient.DefaultProxy.IsBypassed(host);
    }

    /// <summary>Refuses a client that would send a plain request through a proxy.</summary>
    public static HttpClient Check(HttpClient http, Uri url)
    {
        if (url.Scheme == Uri.UriSchemeHttp && ProxyOf(http) is { } proxy
            && !proxy.IsBypassed(url) && proxy.GetProxy(url) is { } address && address != url)
        {
            throw new ArgumentException(
                $"the HttpClient would show the token for {url} to a proxy; use https, or set UseProxy = false",
                nameof(http));
        }
        return http;
    }

    private static IWebProxy? ProxyOf(HttpClient http)
    {
        // HttpClient does not expose its handler.
        var field = typeof(HttpMessageInvoker).GetField("_handler", BindingFlags.Instance | BindingFlags.NonPublic);
        var handler = field?.GetValue(http);
        while (handler is DelegatingHandler outer) handler = outer.InnerHandler;
        return handler switch
        {
            SocketsHttpHandler { UseProxy: true } sockets => sockets.Proxy ?? HttpClient.DefaultProxy,
            HttpClientHandler { UseProxy: true } standard => standard.Proxy ?? HttpClient.DefaultProxy,
            _ => null,
        };
    }

    private static async ValueTask<Stream> ConnectAsync(
        SocketsHttpConnectionContext context, CancellationToken cancellation)
    {
        var target = context.DnsEndPoint;
        var addresses = await Dns.GetHostAddressesAsync(target.Host, cancellation).ConfigureAwait(false);
        var socket = await RaceAsync(addresses, target.Port, cancellation).ConfigureAwait(false);
        return new NetworkStream(socket, ownsSocket: true);
    }

    /// <summary>Staggers the attempts. The standard handler would wait minutes for an address that is silent.</summary>
    public static async Task<Socket> RaceAsync(IPAddress[] addresses, int port, CancellationToken cancellation)
    {
        if (addresses.Length == 0) throw new SocketException((int)SocketError.HostNotFound);
        using var race = CancellationTokenSource.CreateLinkedTokenSource(cancellation);
        var waiting = new Queue<IPAddress>(addresses);
        var running = new List<Task<Socket>>();
        try
        {
            while (true)
            {
                if (waiting.TryDequeue(out var address)) running.Add(OpenAsync(address, port, race.Token));
                var next = Task.WhenAny(running);
                if (waiting.Count > 0) await Task.WhenAny(next, Task.Delay(Stagger, race.Token)).ConfigureAwait(false);
                if (waiting.Count > 0 && !next.IsCompleted) continue;
                var finished = await next.ConfigureAwait(false);
                running.Remove(finished);
                // Reading the exception marks it as observed.
                var hasSucceeded = finished.Exception is null && !finished.IsCanceled;
                if (hasSucceeded || running.Count + waiting.Count == 0) return await finished.ConfigureAwait(false);
            }
        }
        finally
        {
            await race.CancelAsync().ConfigureAwait(false);
            foreach (var loser in running)
            {
                await ((Task)loser).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
                if (loser.IsCompletedSuccessfully) loser.Result.Dispose();
            }
        }
    }

    private static async Task<Socket> OpenAsync(IPAddress address, int port, CancellationToken cancellation)
    {
        var socket = new Socket(address.AddressFamily, SocketType.Stream, ProtocolType.Tcp) { NoDelay = true };
        try
        {
            await socket.ConnectAsync(address, port, cancellation).ConfigureAwait(false);
            return socket;
        }
        catch
        {
            socket.Dispose();
            throw;
        }
    }
}
