using System.Data.Common;
using System.Diagnostics;
using System.Text.Json;
using System.Transactions;
using Sprag.Client;
using DataIsolationLevel = System.Data.IsolationLevel;

internal sealed record Script(JsonElement Steps);

/// <summary>Performs the steps of a <c>Script</c> message.</summary>
internal sealed class ScriptRunner(Delivery delivery, HttpClient http, bool usesScope, bool isSerializable)
{
    private DbConnection Connection => delivery.Services.GetRequiredService<DbConnection>();

    public async Task RunAsync(JsonElement steps, DbTransaction? transaction)
    {
        foreach (var step in steps.EnumerateArray()) await RunAsync(new Step(step), transaction);
    }

    private async Task RunAsync(Step step, DbTransaction? transaction)
    {
        switch (step["op"])
        {
            case "publish":
                delivery.Publish(step["entity"]!, step.ToMessage(), step["reply_to"]);
                break;
            case "reply":
                delivery.Reply(step.ToMessage());
                break;
            case "set_timer":
                delivery.SetTimer(step["name"]!, step.Duration("delay_ms")!.Value, step.ToMessage());
                break;
            case "cancel_timer":
                delivery.CancelTimer(step["name"]!);
                break;
            case "handoff":
                delivery.Handoff(step["reason"]!, step["external_id"], step.Time("expected_by_ms"));
                break;
            case "throw":
                throw step.ToException();
            case "get":
                await http.GetByteArrayAsync(step["url"]);
                break;
            case "await_cancel":
                await Task.Delay(Timeout.Infinite, delivery.CancellationToken);
                break;
            case "block":
                while (!File.Exists(step["path"])) Thread.Sleep(10);
                break;
            case "exit":
                Process.GetCurrentProcess().Kill();
                break;
            case "catch":
                await RunAsync(step.Steps, transaction).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
                break;
            case "once":
                await OnceAsync(step);
                break;
            case "sql":
                await Connection.ExecuteAsync(step["statement"]!, transaction);
                break;
            default:
                throw new NotSupportedException($"unknown operation {step["op"]}");
        }
    }

    private async Task OnceAsync(Step step)
    {
        if (usesScope)
        {
            var level = isSerializable ? IsolationLevel.Serializable : IsolationLevel.ReadCommitted;
            var options = new TransactionOptions { IsolationLevel = level };
            using var scope =
                new TransactionScope(TransactionScopeOption.Required, options, TransactionScopeAsyncFlowOption.Enabled);
            await delivery.OnceAsync(Connection, () => RunAsync(step.Steps, null));
            scope.Complete();
        }
        // Npgsql begins the library's own transaction at read committed, whatever the server's default is.
        else if (isSerializable || step.Find("join")?.GetBoolean() == true)
        {
            var level = isSerializable ? DataIsolationLevel.Serializable : DataIsolationLevel.Unspecified;
            await delivery.GuardAsync(async () =>
            {
                await Connection.OpenAsync();
                await using var transaction = await Connection.BeginTransactionAsync(level);
                await delivery.OnceAsync(transaction, () => RunAsync(step.Steps, transaction));
                await transaction.CommitAsync();
            });
        }
        else
        {
            await delivery.OnceAsync(Connection, transaction => RunAsync(step.Steps, transaction));
        }
    }

    private sealed class Step(JsonElement members)
    {
        public JsonElement Steps => members.GetProperty("steps");

        public string? this[string name] => Find(name)?.GetString();

        public JsonElement? Find(string name) => members.TryGetProperty(name, out var value) ? value : null;

        public TimeSpan? Duration(string name) =>
            Find(name) is { } it ? TimeSpan.FromMilliseconds(it.GetInt64()) : null;

        public DateTimeOffset? Time(string name) => DateTimeOffset.UnixEpoch + Duration(name);

        public Message ToMessage() =>
            new(this["type"]!, Find("json") ?? (object?)this["text"] ?? Find("base64")?.GetBytesFromBase64())
            {
                Id = this["id"],
                Session = this["session"],
                CorrelationId = this["correlation_id"],
                ContentType = this["content_type"],
                Headers = Find("properties")?.Deserialize<Dictionary<string, object>>(),
                At = Time("at_ms"),
            };

        public Exception ToException()
        {
            var (text, kind, delay) = (this["text"]!, this["kind"] ?? "test", Duration("retry_after_ms"));
            return this["as"] switch
            {
                "error" => new InvalidOperationException(text),
                "failed" => new SpragFailedException(kind, text) { RetryAfter = delay },
                "transient" => new SpragTransientException(text) { RetryAfter = delay },
                "dead-letter" => new SpragDeadLetterException(kind, text),
                "discard" => new SpragDiscardException(text),
                var other => new NotSupportedException($"unknown error {other}"),
            };
        }
    }
}
