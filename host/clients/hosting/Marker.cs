namespace Sprag.Client;

/// <summary>A message's marker and its session's fence, inside the job's transaction.</summary>
internal sealed class Marker(Database database, Envelope envelope)
{
    private readonly Dictionary<string, object?> values = new()
    {
        ["marker"] = envelope.Key,
        ["fence"] = envelope.Session is null ? null : Wire.Hash($"{envelope.Endpoint}\n{envelope.Session}"),
        ["session"] = envelope.Session is null ? null : ToColumn(envelope.Session),
        ["dispatched"] = envelope.Dispatched,
    };

    /// <summary>Removes NUL characters, which PostgreSQL's text cannot hold.</summary>
    public static string ToColumn(string session) => session.Replace("\0", "");

    public static SpragFailedException Aborted(Exception? cause = null) => SpragFailedException.OnceAborted(
        "the job's transaction was aborted or ended before OnceAsync could commit it, and some of its statements may "
        + "have committed; check the data before you resubmit. Do not commit or roll back inside the job, and catch "
        + "a database error only with a savepoint", cause);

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
        values["outcome"] = outcome;
        try
        {
            if ((await database.QueryAsync(Statements.Get(database.Dialect, "finish")[0], values)).Count == 1) return;
        }
        catch (Exception cause) when (!HandlerResult.IsTransient(cause))
        {
            throw Aborted(cause);
        }
        throw Aborted();
    }

    public async Task<bool> ExistsAsync() => (await QueryAsync("read")).Count > 0;

    private async Task<string> BeginOnSqliteAsync()
    {
        if ((await QueryAsync("mark")).Count == 0) return "repeat";
        return envelope.Session is null || (await QueryAsync("fence")).Count > 0 ? "new" : "stale";
    }

    // SQLite's providers use the command's timeout as the lock wait. The other dialects set that in their statement.
    private Task<List<object>> QueryAsync(string name) => database.QueryAsync(
        Statements.Get(database.Dialect, name)[0], values, database.Dialect == SqlDialect.Sqlite ? 1 : null);
}
