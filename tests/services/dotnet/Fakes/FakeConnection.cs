using System.Data;
using System.Data.Common;
using System.Diagnostics.CodeAnalysis;
using System.Transactions;
using IsolationLevel = System.Data.IsolationLevel;

/// <summary>
/// A fake ADO.NET provider, so that the tests need no NuGet source. Its subclasses have the type names of real
/// providers, by which the library recognises them.
/// </summary>
internal abstract class FakeConnection : DbConnection, ISinglePhaseNotification
{
    private bool isOpen;
    private bool isConnected;
    private Transaction? ambient;

    [AllowNull]
    public override string ConnectionString { get; set; } = "";

    public override string Database => "";

    public override string DataSource => ConnectionString;

    public override string ServerVersion => "";

    public override ConnectionState State => isOpen ? ConnectionState.Open : ConnectionState.Closed;

    public FakeTransaction? Current { get; set; }

    protected bool IsEnlisted => ambient is not null;

    protected bool IsDisposed { get; private set; }

    public static FakeConnection For(string url) => url.StartsWith("sqlite:", StringComparison.Ordinal)
        ? new Microsoft.Data.Sqlite.SqliteConnection { ConnectionString = url["sqlite:".Length..] }
        : new Npgsql.NpgsqlConnection { ConnectionString = url };

    /// <summary>Returns the first column of each row.</summary>
    public abstract List<object> Execute(FakeCommand command);

    public List<object> Execute(string text) => Execute(new FakeCommand(this) { CommandText = text });

    /// <summary>Says whether a command with this transaction can run.</summary>
    public virtual bool Accepts(DbTransaction? transaction) => transaction == Current;

    public override void Open()
    {
        ObjectDisposedException.ThrowIf(IsDisposed, this);
        OpenSession(Transaction.Current);
    }

    /// <summary>As in a pool, the session lasts until its ambient transaction ends.</summary>
    public override void Close()
    {
        if (isConnected && ambient is null)
        {
            (isConnected, Current) = (false, null);
            Disconnect();
        }
        SetOpen(false);
    }

    public override void ChangeDatabase(string databaseName) => throw new NotSupportedException();

    public override void EnlistTransaction(Transaction? transaction)
    {
        if (transaction == ambient) return;
        transaction!.EnlistVolatile(this, EnlistmentOptions.None);
        ambient = transaction;
        Execute(BeginStatement(Enum.Parse<IsolationLevel>($"{transaction.IsolationLevel}")));
    }

    public void SinglePhaseCommit(SinglePhaseEnlistment enlistment)
    {
        if (EndAmbient("COMMIT") is { } error) enlistment.Aborted(error);
        else enlistment.Committed();
    }

    public void Rollback(Enlistment enlistment)
    {
        if (EndAmbient("ROLLBACK") is { } error) Console.Error.WriteLine($"the rollback failed: {error.Message}");
        enlistment.Done();
    }

    /// <summary>A scope with a second connection commits in two phases, which the tests' server refuses.</summary>
    public void Prepare(PreparingEnlistment enlistment) =>
        enlistment.ForceRollback(EndAmbient($"PREPARE TRANSACTION '{Guid.NewGuid()}'"));

    public void Commit(Enlistment enlistment) => throw new NotSupportedException();

    public void InDoubt(Enlistment enlistment) => throw new NotSupportedException();

    /// <summary>Starts a session without a transaction, unless an ambient one has kept the last session.</summary>
    protected void OpenSession(Transaction? transaction)
    {
        if (isOpen) throw new InvalidOperationException("the connection is already open");
        if (!isConnected) Connect();
        isConnected = true;
        if (transaction is not null) EnlistTransaction(transaction);
        SetOpen(true);
    }

    /// <summary>Closes the connection because its session has ended.</summary>
    protected void Break()
    {
        ambient = null;
        Close();
    }

    protected abstract void Connect();

    protected abstract void Disconnect();

    protected virtual string BeginStatement(IsolationLevel level) => "BEGIN";

    protected override DbTransaction BeginDbTransaction(IsolationLevel isolationLevel)
    {
        if (!isOpen || Current is not null || ambient is not null)
        {
            throw new InvalidOperationException("the connection is closed or already in a transaction");
        }
        Execute(BeginStatement(isolationLevel));
        return Current = new FakeTransaction(this, isolationLevel);
    }

    protected override DbCommand CreateDbCommand() => new FakeCommand(this);

    protected override void Dispose(bool disposing)
    {
        IsDisposed = true;
        if (disposing) Close();
    }

    private void SetOpen(bool value)
    {
        if (isOpen == value) return;
        var earlier = isOpen ? ConnectionState.Open : ConnectionState.Closed;
        isOpen = value;
        OnStateChange(new(earlier, value ? ConnectionState.Open : ConnectionState.Closed));
    }

    private Exception? EndAmbient(string statement)
    {
        if (ambient is null) return new InvalidOperationException("the transaction's session has ended");
        try
        {
            Execute(statement);
            return null;
        }
        catch (DbException error)
        {
            return error;
        }
        finally
        {
            ambient = null;
            if (!isOpen) Close();
        }
    }
}

/// <summary>Like Npgsql's, it keeps its connection when it has ended, and commits an aborted one silently.</summary>
internal sealed class FakeTransaction(FakeConnection connection, IsolationLevel level) : DbTransaction
{
    public override IsolationLevel IsolationLevel => connection.Current == this ? level : throw Ended();

    protected override DbConnection DbConnection => connection;

    public override void Commit() => End("COMMIT");

    public override void Rollback() => End("ROLLBACK");

    protected override void Dispose(bool disposing)
    {
        if (connection.Current == this) Rollback();
    }

    private static InvalidOperationException Ended() => new("the transaction has completed");

    private void End(string statement)
    {
        if (connection.Current != this) throw Ended();
        connection.Current = null;
        connection.Execute(statement);
    }
}
