using System.Data.Common;

namespace System.Data.SQLite;

/// <summary>Its state throws once it is disposed, and the clone of an open connection is open and enlisted.</summary>
internal sealed class SQLiteConnection : FakeSqliteConnection, ICloneable
{
    public new event SQLiteCommitHandler? Commit;

    public override ConnectionState State =>
        IsDisposed ? throw new ObjectDisposedException(nameof(SQLiteConnection)) : base.State;

    public object Clone()
    {
        var clone = new SQLiteConnection { ConnectionString = ConnectionString };
        if (State == ConnectionState.Open) clone.Open();
        return clone;
    }

    protected override bool RefusesCommit()
    {
        var commit = new CommitEventArgs { AbortTransaction = false };
        Commit?.Invoke(this, commit);
        return commit.AbortTransaction;
    }

    protected override DbException CreateError(string message, int code) => new SQLiteException(message, code);
}

internal delegate void SQLiteCommitHandler(object sender, CommitEventArgs commit);

internal sealed class CommitEventArgs : EventArgs
{
    public bool AbortTransaction;
}

internal sealed class SQLiteException(string message, int code) : DbException(message, code);
