using System.Data.Common;
using System.Diagnostics;
using Microsoft.Data.SqlClient;
using Microsoft.Extensions.Diagnostics.HealthChecks;
using Microsoft.Extensions.Options;
using Sprag.Client;
using static SelfTest;

/// <summary>What a worker does in a .NET application. The shared suite has the protocol's rules.</summary>
internal static class HostingTests
{
    private const string TraceId = "4bf92f3577b34da6a3ce929d0e0e4736", SpanId = "00f067aa0ba902b7";

    public static async Task AJobContinuesItsMessagesTraceWithAndWithoutAListener()
    {
        await using var host = await FakeHost.StartAsync();
        var seen = new List<Activity?>();
        // The application's start has an activity, which no job may inherit.
        using var start = new Activity("start").Start();
        using var app = await StartAsync(host, services =>
            services.AddSpragWorker("billing").On("Test", () => seen.Add(Activity.Current)));
        async Task RunWithAndWithoutParentAsync()
        {
            foreach (var parent in new[] { $"00-{TraceId}-{SpanId}-01", null })
            {
                await host.StartJobAsync(traceParent: parent);
                Equal(await host.NextResultAsync(), "done");
            }
            var (child, root) = (seen[^2]!, seen[^1]!);
            Equal(($"{child.TraceId}", $"{child.ParentSpanId}", child.TraceStateString), (TraceId, SpanId, "shop=1"));
            Equal((child.Recorded, child.IsStopped, root.ParentId), (true, true, null));
        }

        await RunWithAndWithoutParentAsync();
        using var listener = new ActivityListener
        {
            ShouldListenTo = source => source.Name == "Sprag.Hosting",
            Sample = (ref ActivityCreationOptions<ActivityContext> _) => ActivitySamplingResult.AllDataAndRecorded,
        };
        ActivitySource.AddActivityListener(listener);
        await RunWithAndWithoutParentAsync();
        Equal((seen[2]!.Kind, seen[2]!.GetTagItem("messaging.message.id")), (ActivityKind.Consumer, "m-1"));
        await app.StopAsync();
    }

    public static async Task AJobsLogHasItsMessageAndSession()
    {
        await using var host = await FakeHost.StartAsync();
        var log = new ScopeRecorder();
        using var app = await StartAsync(host, services => services.AddSingleton<ILoggerProvider>(log)
            .AddSpragWorker("billing").On("Test", (ILogger<Mailer> logger) => logger.LogCritical("sent")));
        await host.StartJobAsync();
        Equal(await host.NextResultAsync(), "done");
        Equal((log.Values["MessageId"], log.Values["Session"]), ("m-1", "c-7"));
        await app.StopAsync();
    }

    public static async Task ServicesGetTheDeliveryOnlyInsideAHandler()
    {
        var services = new ServiceCollection().AddScoped<Mailer>();
        var handlers = services.AddSpragWorker("billing").On("Test", (Mailer mailer, IServiceScopeFactory scopes) =>
        {
            mailer.Send();
            using var inner = scopes.CreateScope();
            inner.ServiceProvider.GetRequiredService<Mailer>().Send();
        });
        await using var provider = services.BuildServiceProvider(validateScopes: true);
        for (var i = 0; i < 2; i++) Equal((await handlers.InvokeAsync(new("Test"), provider)).Published.Count, 2);
        Equal(Delivery.Current, null);
        using var outside = provider.CreateScope();
        Contains(Refusal(() => outside.ServiceProvider.GetService<Mailer>()), "only while a handler runs");
    }

    public static async Task TheWorkerRunsBetweenTheApplicationsStartAndTheBeginningOfItsStop()
    {
        await using var host = await FakeHost.StartAsync();
        var (other, threads) = (new GatedService(), MinimumThreads());
        using var app = Build(host.Url, services =>
        {
            services.AddSpragWorker("billing", options => options.Concurrency = 7).On("Test", () => { });
            // It starts after the worker's service, and stops before it, as a web server does.
            services.AddHostedService(_ => other);
        });
        var starting = app.StartAsync();
        await other.IsStarting.Task;
        // A second worker, which connects in the meantime, shows that the first has had the time to do so.
        await using (var second = await FakeHost.StartAsync())
        {
            using var witness = await StartAsync(second, it => it.AddSpragWorker("mail").On("Test", () => { }));
            await second.NextAsync("hello");
            await witness.StopAsync();
        }
        Equal((host.Request, MinimumThreads()), (null, threads));

        other.MayStart.SetResult();
        await starting;
        await host.NextAsync("hello");
        Equal((host.Request, MinimumThreads()), ("/api/services/billing Bearer worker-token", threads + 7));

        var stopping = app.StopAsync();
        await host.NextAsync("hello", hello => (int)hello["concurrency"]! == 0);
        other.MayStop.SetResult();
        await stopping;
        Equal(MinimumThreads(), threads);
    }

    public static async Task AShorterShutdownTimeoutCancelsTheJobs()
    {
        await using var host = await FakeHost.StartAsync();
        using var app = await StartAsync(host, services => services
            .Configure<HostOptions>(options => options.ShutdownTimeout = TimeSpan.FromMilliseconds(50))
            .AddSpragWorker("billing", options => options.StopTimeout = TimeSpan.MaxValue)
            .On("Test", (CancellationToken token) => Task.Delay(Timeout.Infinite, token)));
        await host.StartJobAsync();
        await host.NextAsync("hello", hello => hello["jobs"]!.AsArray().Count == 1);
        await app.StopAsync();
        Equal(await host.NextResultAsync(), "wait");
    }

    public static async Task ACallbackOfTheTokenThatBlocksDoesNotStopTheLease()
    {
        await using var host = await FakeHost.StartAsync();
        var (isCalled, mayReturn) = (new TaskCompletionSource(), new TaskCompletionSource());
        using var app = await StartAsync(host, services => services.AddSpragWorker("billing")
            .On("Test", async (CancellationToken token) =>
            {
                token.Register(() =>
                {
                    Task.Run(isCalled.SetResult);
                    mayReturn.Task.Wait();
                });
                await mayReturn.Task;
                token.ThrowIfCancellationRequested();
            }));
        await host.StartJobAsync(timeMs: 200);
        await isCalled.Task;
        // These are more than can have arrived before the deadline.
        for (var i = 0; i < 20; i++) await host.NextAsync("hello");
        mayReturn.SetResult();
        Equal(await host.NextResultAsync(), "failed timeout timeout");
        await app.StopAsync();
    }

    public static async Task AnErrorIsNoAnswerIfAJoinedTransactionMayHaveCommitted()
    {
        object[] begun = ["new"], found = [1], none = [];
        (object Marker, bool Throws, string Result)[] cases =
        [
            (found, true, "failed exception after-commit"),
            (new SqlException(229), true, "failed exception after-commit"),
            (none, true, "failed exception"),
            (new SqlException(229), false, "failed once-aborted refused"),
        ];
        foreach (var (marker, throws, expected) in cases)
        {
            await using var host = await FakeHost.StartAsync();
            // The two empty answers are those of the purge.
            DbConnection connection = new SqlConnection(begun, found, none, none, marker);
            using var app = await StartAsync(host, it => it.AddSpragWorker("billing").On("Test", async delivery =>
            {
                await connection.OpenAsync();
                await using var transaction = await connection.BeginTransactionAsync();
                await delivery.OnceAsync(transaction, () => Task.CompletedTask);
                await transaction.CommitAsync();
                if (throws) throw new FormatException();
            }));
            await host.StartJobAsync();
            Equal(await host.NextResultAsync(), expected);
            await app.StopAsync();
        }
    }

    public static async Task ALivenessCheckIgnoresTheConnection()
    {
        using var app = Build(null, services =>
        {
            services.AddSpragWorker("billing");
            services.AddHealthChecks().AddSpragCheck().AddSpragCheck("live", requireConnection: false);
        });
        var checks = (await app.Services.GetRequiredService<HealthCheckService>().CheckHealthAsync()).Entries;
        Equal((checks["sprag"].Status, checks["live"].Status), (HealthStatus.Unhealthy, HealthStatus.Healthy));
        Contains(checks["sprag"].Description, "billing: the worker has not connected");
    }

    public static async Task TheClientNeverTakesTheWorkersToken()
    {
        static (string?, string?) Read(IHost app)
        {
            app.Services.GetRequiredService<SpragClient>();
            var options = app.Services.GetRequiredService<IOptions<SpragClientOptions>>().Value;
            return (options.Url?.AbsoluteUri, options.Token);
        }
        static void AddBoth(IServiceCollection services) =>
            services.AddSpragClient().AddSpragWorker("billing").On("Test", () => { });

        using var alone = Build(null, services => services.AddSpragClient());
        Equal(Read(alone), ("http://127.0.0.1:8080/", "worker-token"));
        using var both = Build("https://sprag.example/prefix", AddBoth, ("SPRAG_CLIENT_TOKEN", "app-token\n"));
        Equal(Read(both), ("https://sprag.example/prefix", "app-token"));
        await using var host = await FakeHost.StartAsync();
        using var mistaken = Build(host.Url, AddBoth);
        Contains(Refusal(mistaken.Start), "set SPRAG_CLIENT_TOKEN");
    }

    public static async Task WithoutATokenTheRequestHasNoAuthorization()
    {
        await using var host = await FakeHost.StartAsync();
        using var app = Build(host.Url, it => it.AddSpragWorker("a b").On("Test", () => { }), ("SPRAG_TOKEN", null));
        await app.StartAsync();
        await host.NextAsync("hello");
        Equal(host.Request, "/api/services/a%20b");
        await app.StopAsync();
    }

    public static async Task MistakesFailAtStartUp()
    {
        await using var host = await FakeHost.StartAsync();
        string Refuse(Action<IServiceCollection> add, params (string, string?)[] settings) => Refusal(() =>
        {
            using var app = Build(host.Url, add, settings);
            app.Start();
        });
        string RefuseHandlers(Action<SpragHandlers> register) => Refuse(it => register(it.AddSpragWorker("billing")));
        static void AddWorker(IServiceCollection services) => services.AddSpragWorker("billing").On("T", () => { });

        foreach (var bad in new[] { ("SPRAG_TOKEN", "hunter2 x"), ("SPRAG_URL", "http://me:hunter2@sprag.example") })
        {
            Contains(Refuse(AddWorker, bad), bad.Item1 == "SPRAG_URL" ? "set SPRAG_URL" : "token is malformed");
            Equal(Refuse(AddWorker, bad).Contains("hunter2"), false);
        }
        Contains(Refuse(it => it.AddSpragWorker("billing", options => options.Concurrency = 0)), "Concurrency");
        Contains(Refuse(it => Array.ForEach([it, it], AddWorker)), "already has a worker");
        Contains(RefuseHandlers(_ => { }), "has no handlers");
        Contains(RefuseHandlers(it => it.On("T", (Mailer _) => { })), "register it as a service");
        Contains(RefuseHandlers(it => it.On("T", () => { }).On("T", () => { })), "already has a handler");
        Contains(RefuseHandlers(it => it.On("T", async void () => await Task.Yield())), "cannot be awaited");
        Contains(RefuseHandlers(it => it.On("T", () => Task.CompletedTask.ConfigureAwait(false))), "cannot be awaited");
        Equal(host.Request, null);
    }

    public static Task TheLibraryUsesNoAssemblyOfAspNetCore()
    {
        var names = typeof(Delivery).Assembly.GetReferencedAssemblies().Select(it => it.Name!);
        Equal(string.Join(' ', names.Where(name => name.StartsWith("Microsoft.AspNetCore"))), "");
        return Task.CompletedTask;
    }

    private static IHost Build(string? url, Action<IServiceCollection> add, params (string, string?)[] settings)
    {
        var builder = Host.CreateEmptyApplicationBuilder(new());
        builder.Configuration.AddInMemoryCollection([new("SPRAG_URL", url), new("SPRAG_TOKEN", "worker-token")]);
        foreach (var (key, value) in settings) builder.Configuration[key] = value;
        add(builder.Services);
        return builder.Build();
    }

    private static async Task<IHost> StartAsync(FakeHost host, Action<IServiceCollection> add)
    {
        var app = Build(host.Url, add);
        await app.StartAsync();
        return app;
    }

    private static int MinimumThreads()
    {
        ThreadPool.GetMinThreads(out var threads, out _);
        return threads;
    }

    private sealed class Mailer(Delivery delivery)
    {
        public void Send() => delivery.Publish("mail", new Message("SendReceipt"));
    }

    private sealed class GatedService : IHostedService
    {
        public TaskCompletionSource IsStarting { get; } = new();

        public TaskCompletionSource MayStart { get; } = new();

        public TaskCompletionSource MayStop { get; } = new();

        public Task StartAsync(CancellationToken cancellationToken)
        {
            IsStarting.SetResult();
            return MayStart.Task;
        }

        public Task StopAsync(CancellationToken cancellationToken) => MayStop.Task;
    }

    /// <summary>Collects the values of the scopes of critical entries.</summary>
    private sealed class ScopeRecorder : ILoggerProvider, ILogger, ISupportExternalScope
    {
        private IExternalScopeProvider? scopes;

        public Dictionary<string, object?> Values { get; } = [];

        public void SetScopeProvider(IExternalScopeProvider scopeProvider) => scopes = scopeProvider;

        public ILogger CreateLogger(string categoryName) => this;

        public IDisposable? BeginScope<TState>(TState state) where TState : notnull => scopes?.Push(state);

        public bool IsEnabled(LogLevel level) => level == LogLevel.Critical;

        public void Log<TState>(
            LogLevel level, EventId id, TState state, Exception? error, Func<TState, Exception?, string> format)
        {
            if (IsEnabled(level)) scopes?.ForEachScope(Record, Values);
        }

        public void Dispose()
        {
        }

        private static void Record(object? scope, Dictionary<string, object?> values)
        {
            foreach (var (name, value) in (IEnumerable<KeyValuePair<string, object?>>)scope!) values[name] = value;
        }
    }
}
