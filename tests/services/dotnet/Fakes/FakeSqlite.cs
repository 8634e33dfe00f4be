using System.Data.Common;
using System.Transactions;

namespace Microsoft.Data.Sqlite;

/// <summary>Of the real providers, only this one cannot join a scope, and can open a disposed connection.</summary>
internal sealed class SqliteConnection : FakeSqliteConnection
{
    public override void Open() => OpenSession(null);

    public override void EnlistTransaction(Transaction? transaction) => throw new NotSupportedException();

    /// <summary>It refuses commands after SQLite has rolled their transaction back.</summary>
    public override bool Accepts(DbTransaction? transaction) =>
        base.Accepts(transaction) && (transaction is null || IsInTransaction);

    protected override DbException CreateError(string message, int code) => new SqliteException(message, code);
}

internal sealed class SqliteException(string message, int code) : DbException(message)
{
    public int SqliteErrorCode => code;
}
