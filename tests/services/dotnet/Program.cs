// The .NET test service. ../README.md has its contract.
using System.Data.Common;
using System.Text.Json;
using Microsoft.Extensions.Diagnostics.HealthChecks;
using Sprag.Client;

if (args is ["--self-test"]) return await SelfTest.RunAsync();

var builder = Host.CreateEmptyApplicationBuilder(new());
var settings = builder.Configuration;
settings.AddEnvironmentVariables();
var (driver, url) = (settings["DRIVER"], settings["DATABASE_URL"]);
if (driver is not (null or "connection" or "scope"))
{
    throw new InvalidOperationException("DRIVER must be connection or scope");
}
var isSerializable = settings["ISOLATION"] == "serializable";

builder.Logging.AddConsole().SetMinimumLevel(LogLevel.Warning);
// The health check's own log would repeat the cause of a refusal.
builder.Logging.AddFilter("Microsoft.Extensions.Diagnostics.HealthChecks", LogLevel.None);
builder.Services.AddHealthChecks().AddSpragCheck();
builder.Services.AddScoped<DbConnection>(_ =>
    FakeConnection.For(url ?? throw new InvalidOperationException("set DATABASE_URL")));
builder.Services.AddSingleton(new HttpClient(new SocketsHttpHandler { UseProxy = false })
{
    Timeout = Timeout.InfiniteTimeSpan,
    DefaultRequestHeaders = { { "Worker", $"{Environment.ProcessId}" } },
});

var handlers = builder.Services.AddSpragWorker("billing", options =>
{
    if (settings.GetValue<int?>("CONCURRENCY") is { } concurrency) options.Concurrency = concurrency;
    if (settings.GetValue<long?>("STOP_MS") is { } stop) options.StopTimeout = TimeSpan.FromMilliseconds(stop);
    if (settings.GetValue<long?>("UNHEALTHY_MS") is { } late) options.UnhealthyAfter = TimeSpan.FromMilliseconds(late);
    options.Databases = services => url is null ? [] : [services.GetRequiredService<DbConnection>()];
});
handlers
    .On("Forward", (Delivery delivery) =>
        delivery.Publish("out", new Message("Forwarded", delivery.Json<JsonElement>())))
    .On<Script>((Script script, Delivery delivery, HttpClient http) =>
        new ScriptRunner(delivery, http, usesScope: driver == "scope", isSerializable).RunAsync(script.Steps, null));
foreach (var type in $"Echo,{settings["ECHO_TYPES"]}".Split(',', StringSplitOptions.RemoveEmptyEntries))
{
    handlers.On(type, (Delivery delivery) => delivery.Reply(new Message("Echoed", new
    {
        id = delivery.Id,
        type = delivery.Type,
        endpoint = delivery.Endpoint,
        session = delivery.Session,
        attempt = delivery.Attempt,
        delivery_count = delivery.DeliveryCount,
        correlation_id = delivery.CorrelationId,
        content_type = delivery.ContentType,
        properties = delivery.Properties,
        body_base64 = delivery.Body,
    })));
}

if (url is not null)
{
    await using var connection = FakeConnection.For(url);
    await OnceTables.CreateAsync(connection);
}
using var app = builder.Build();
await app.StartAsync();
Console.WriteLine("ready");
var stopped = app.WaitForShutdownAsync();
var health = app.Services.GetRequiredService<HealthCheckService>();
for (HealthStatus? shown = null; !stopped.IsCompleted; await Task.Delay(20))
{
    var status = (await health.CheckHealthAsync()).Status;
    if (status != shown) Console.WriteLine(status == HealthStatus.Healthy ? "healthy" : "unhealthy");
    shown = status;
}
await stopped;
Console.WriteLine("stopped");
if (settings["LINGER"] is not null) await Task.Delay(Timeout.Infinite);
return 0;
