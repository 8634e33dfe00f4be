using System.Data.Common;

namespace System.Data.SQLite;

/// <summary>Its state throws once it is disposed, and the clone of an open connection is open and enlisted.</summary>
internal sealed class SQLiteConnection : FakeSqliteConnection, ICloneable
{
    public override ConnectionState State =>
        IsDisposed ? throw new ObjectDisposedException(nameof(SQLiteConnection)) : base.State;

    public object Clone()
    {
        var clone = new SQLiteConnection { ConnectionString = ConnectionString };
        if (State == ConnectionState.Open) clone.Open();
        return clone;
    }

    protected override DbException CreateError(string message, int code) => new SQLiteException(message, code);
}

internal sealed class SQLiteException(string message, int code) : DbException(message, code);
