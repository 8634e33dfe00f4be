using System.Data.Common;

namespace Microsoft.Data.SqlClient;

/// <summary>A fake without a database. It records its commands, and answers those with parameters in turn.</summary>
/// <param name="answers">Each is a list of rows, or an exception. Further commands return no rows.</param>
internal sealed class SqlConnection(params object[] answers) : FakeConnection
{
    /// <summary>A statement that is chosen as a deadlock's victim, which ends the transaction.</summary>
    public const string Deadlock = "DEADLOCK";

    private readonly Queue<object> remaining = new(answers);

    /// <summary>Omits the changes of the transaction mode, and has a BEGIN for each implicit transaction.</summary>
    public List<FakeCommand> Commands { get; } = [];

    /// <summary>Each instance is a separate database.</summary>
    public override string Database { get; } = $"{Guid.NewGuid()}";

    public Exception? CommitError { get; init; }

    public Exception? OpenError { get; init; }

    /// <summary>The session's setting IMPLICIT_TRANSACTIONS.</summary>
    public bool IsImplicit { get; set; }

    public bool IsInImplicitTransaction { get; private set; }

    /// <summary>The first word of each command.</summary>
    public string Summary => string.Join(' ', Commands.Select(command => command.CommandText.Split(' ')[0]));

    /// <summary>SqlClient drops a transaction that has ended from its command.</summary>
    public override bool Accepts(DbTransaction? transaction) => Current is null || transaction == Current;

    public override List<object> Execute(FakeCommand command)
    {
        var text = command.CommandText;
        if (text.Contains("SET IMPLICIT_TRANSACTIONS"))
        {
            var earlier = IsImplicit ? 2 : 0;
            IsImplicit = text.Contains("IMPLICIT_TRANSACTIONS ON");
            return text.Contains("@@OPTIONS") ? [earlier] : [];
        }
        if (text.Contains("ROLLBACK")) IsInImplicitTransaction = false;
        else if (IsImplicit && Current is null && !IsInImplicitTransaction && text is not ("BEGIN" or "COMMIT"))
        {
            IsInImplicitTransaction = true;
            Commands.Add(new(this) { CommandText = "BEGIN" });
        }
        Commands.Add(command);
        if (text == Deadlock)
        {
            Current = null;
            throw new SqlException(1205);
        }
        if (text == "COMMIT" && CommitError is not null) throw CommitError;
        if (command.Values.Count == 0 || !remaining.TryDequeue(out var answer)) return [];
        return answer is Exception error ? throw error : [.. (object[])answer];
    }

    protected override void Connect()
    {
        if (OpenError is not null) throw OpenError;
    }

    protected override void Disconnect()
    {
    }
}

internal sealed class SqlException(int number, byte severity = 16) : DbException($"error {number}")
{
    public int Number => number;

    public byte Class => severity;
}
