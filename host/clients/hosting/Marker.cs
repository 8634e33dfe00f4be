using System.Security.Cryptography;
using System.Text;

namespace Sprag.Client;

/// <summary>A message's marker and its session's fence, inside the job's transaction.</summary>
internal sealed class Marker(Database database, Envelope envelope)
{
    private readonly Dictionary<string, object?> values = new()
    {
        ["marker"] = envelope.Key,
        ["fence"] = envelope.Session is null ? null : Hash($"{envelope.Endpoint}\n{envelope.Session}"),
        ["session"] = envelope.Session?.Replace("\0", ""),
        ["dispatched"] = envelope.Dispatched,
    };

    /// <summary>Returns true if the job must run, and false for a repeat.</summary>
    public async Task<bool> BeginAsync()
    {
        var state = database.Dialect == SqlDialect.Sqlite
            ? await BeginOnSqliteAsync()
            : (string)(await QueryAsync("begin")).Single();
        if (state == "stale")
        {
            throw new SpragTransientException("this delivery is stale: a later one of its session has committed");
        }
        return state == "new";
    }

    /// <summary>Returns the stored outcome of a repeat.</summary>
    public async Task<string> ReadOutcomeAsync()
    {
        return await QueryAsync("read") switch
        {
            [string outcome] => outcome,
            [] => throw new SpragTransientException("the marker was purged, or is newer than the snapshot"),
            _ => throw new SpragFailedException("once-incomplete",
                "an earlier run committed inside its job and did not finish; remove that commit and check the data, "
                + $"then skip the message, or delete the row {envelope.Key} from sprag_markers and resubmit it"),
        };
    }

    /// <summary>Stores the outcome. This also detects an aborted transaction, whose commit may not fail.</summary>
    public async Task FinishAsync(string outcome)
    {
        const string Text = "the job's transaction was aborted or ended before OnceAsync could commit it; do not "
            + "commit or roll back inside the job, and catch a database error only with a savepoint";
        values["outcome"] = outcome;
        try
        {
            if ((await database.QueryAsync(Statements.Get(database.Dialect, "finish")[0], values)).Count == 1) return;
        }
        catch (Exception cause) when (!HandlerResult.IsTransient(cause))
        {
            throw SpragFailedException.OnceAborted(Text, cause);
        }
        throw SpragFailedException.OnceAborted(Text);
    }

    public async Task<bool> ExistsAsync() => (await QueryAsync("read")).Count > 0;

    private static string Hash(string text) =>
        Convert.ToHexString(SHA256.HashData(Encoding.UTF8.GetBytes(text))).ToLowerInvariant();

    private async Task<string> BeginOnSqliteAsync()
    {
        if ((await QueryAsync("mark")).Count == 0) return "repeat";
        return envelope.Session is null || (await QueryAsync("fence")).Count > 0 ? "new" : "stale";
    }

    // SQLite's providers use the command's timeout as the lock wait. The other dialects set that in their statement.
    private Task<List<object>> QueryAsync(string name) => database.QueryAsync(
        Statements.Get(database.Dialect, name)[0], values, database.Dialect == SqlDialect.Sqlite ? 1 : null);
}
