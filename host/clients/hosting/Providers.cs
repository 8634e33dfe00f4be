using System.Data;
using System.Data.Common;
using System.Transactions;
using IsolationLevel = System.Data.IsolationLevel;

namespace Sprag.Client;

/// <summary>The databases that <c>OnceAsync</c> supports.</summary>
public enum SqlDialect
{
    PostgreSql,
    Sqlite,
    SqlServer,
}

/// <summary>The differences between ADO.NET providers, whose public types this package cannot reference.</summary>
internal static class Providers
{
    // A command timeout, a deadlock, a lock timeout or shortage, an update conflict under snapshot isolation, and the
    // failovers and throttling of Azure SQL.
    private static readonly int[] TransientSqlServerErrors =
    {
        -2, 1204, 1205, 1222, 3960, 4060, 4221, 10928, 10929, 40143, 40197, 40501, 40540, 40613, 42108, 42109, 49918,
        49919, 49920,
    };

    public static SqlDialect DialectOf(DbConnection connection)
    {
        if (Is(connection, "Npgsql.NpgsqlConnection")) return SqlDialect.PostgreSql;
        if (Is(connection, "Microsoft.Data.Sqlite.SqliteConnection", "System.Data.SQLite.SQLiteConnection"))
        {
            return SqlDialect.Sqlite;
        }
        if (IsSqlClient(connection)) return SqlDialect.SqlServer;
        throw new NotSupportedException($"the database of a {connection.GetType()} is unknown; if it is PostgreSQL, "
            + "SQLite or SQL Server, set SpragOptions.Dialect, and pass the dialect to the methods of OnceTables");
    }

    /// <summary>
    /// At other levels, Microsoft.Data.Sqlite waits for the write lock in BEGIN, with the application's timeout. At
    /// this one, the marker's statement takes that lock, after which no other connection has uncommitted changes.
    /// </summary>
    public static IsolationLevel IsolationOf(DbConnection connection) =>
        Is(connection, "Microsoft.Data.Sqlite.SqliteConnection")
            ? IsolationLevel.ReadUncommitted
            : IsolationLevel.Unspecified;

    public static bool IsSystemDataSqlite(DbConnection connection) =>
        Is(connection, "System.Data.SQLite.SQLiteConnection");

    /// <summary>Refuses a transaction that has ended, because each statement would then commit by itself.</summary>
    public static DbConnection ConnectionOf(DbTransaction transaction)
    {
        ArgumentNullException.ThrowIfNull(transaction);
        return OpenConnectionOf(transaction) ?? throw new InvalidOperationException(
            "OnceAsync cannot join a transaction that has ended; pass an open one, or the connection");
    }

    /// <summary>Npgsql reuses a transaction's object for the next user of the pooled connection.</summary>
    public static bool IsOpenOn(ConnectionWatch watch, DbTransaction transaction) =>
        !watch.HasClosed && OpenConnectionOf(transaction) == watch.Connection;

    /// <summary>For a closed connection that has its settings, SqlClient's plain error is an exhausted pool.</summary>
    public static async Task OpenAsync(DbConnection connection, CancellationToken cancellationToken)
    {
        try
        {
            await connection.OpenAsync(cancellationToken);
        }
        catch (InvalidOperationException cause)
            when (cause is not ObjectDisposedException && IsSqlClient(connection) && connection.ConnectionString != "")
        {
            throw new SpragTransientException($"cannot open the connection: {cause.Message}", cause);
        }
    }

    /// <summary>Returns a closed connection to the same database, if the provider can create one.</summary>
    public static DbConnection? CopyClosed(DbConnection connection, SqlDialect dialect)
    {
        // Only a clone keeps a server's password. System.Data.SQLite's would be open, and wait for the job's lock.
        if (dialect != SqlDialect.Sqlite && connection is ICloneable source) return source.Clone() as DbConnection;
        var copy = DbProviderFactories.GetFactory(connection)?.CreateConnection();
        if (copy is not null) copy.ConnectionString = connection.ConnectionString;
        return copy;
    }

    /// <summary>A connection that was opened before the scope, or with Enlist=false, has not enlisted.</summary>
    public static void Enlist(DbConnection connection, Transaction ambient)
    {
        try
        {
            connection.EnlistTransaction(ambient);
        }
        catch (NotSupportedException cause)
        {
            throw new NotSupportedException(
                $"a {connection.GetType()} cannot join a TransactionScope; call OnceAsync outside the scope", cause);
        }
    }

    /// <summary>Of the supported providers, only Npgsql implements <see cref="DbException.IsTransient"/>.</summary>
    public static bool IsTransient(DbException error) =>
        error.IsTransient
        || IsLockTimeout(error)
        // A serialization failure, a deadlock, and a session that was ended for idling in its transaction.
        || error.SqlState is "40001" or "40P01" or "25P03"
        || (SqlServerProperty(error, "Number") is int number && TransientSqlServerErrors.Contains(number))
        // SqlClient reports a connection that has failed with this severity.
        || SqlServerProperty(error, "Class") is (byte)20;

    /// <summary>
    /// Recognises SqlClient's error where EF Core or the handler opens the connection. It has neither a class nor a
    /// number of its own, so a translated one is not recognised.
    /// </summary>
    public static bool IsExhaustedPool(InvalidOperationException error) =>
        error.Message.Contains("elapsed prior to obtaining a connection from the pool", StringComparison.Ordinal);

    public static bool IsReadOnly(DbException error) =>
        error.SqlState == "25006" || SqlServerProperty(error, "Number") is 3906;

    public static bool IsLockTimeout(DbException error) =>
        error.SqlState == "55P03"
        // SQLITE_BUSY and SQLITE_LOCKED.
        || (SqliteCode(error) & 0xFF) is 5 or 6
        || SqlServerProperty(error, "Number") is 1222;

    public static bool IsMissingTable(DbException error, SqlDialect dialect) => dialect switch
    {
        SqlDialect.PostgreSql => error.SqlState == "42P01",
        SqlDialect.SqlServer => SqlServerProperty(error, "Number") is 208,
        // SQLite has no code for it, and does not translate its messages.
        _ => error.Message.Contains("no such table", StringComparison.Ordinal),
    };

    /// <summary>Returns null if the transaction has ended.</summary>
    private static DbConnection? OpenConnectionOf(DbTransaction transaction)
    {
        try
        {
            // Npgsql keeps the connection of a completed transaction, but throws here.
            _ = transaction.IsolationLevel;
            return transaction.Connection is { State: not ConnectionState.Closed } connection ? connection : null;
        }
        catch (InvalidOperationException)
        {
            return null;
        }
    }

    private static bool IsSqlClient(DbConnection connection) =>
        Is(connection, "Microsoft.Data.SqlClient.SqlConnection", "System.Data.SqlClient.SqlConnection");

    private static int? SqliteCode(DbException error)
    {
        if (Is(error, "System.Data.SQLite.SQLiteException")) return error.ErrorCode;
        return Is(error, "Microsoft.Data.Sqlite.SqliteException") ? (int?)Property(error, "SqliteErrorCode") : null;
    }

    private static object? SqlServerProperty(DbException error, string name) =>
        Is(error, "Microsoft.Data.SqlClient.SqlException", "System.Data.SqlClient.SqlException")
            ? Property(error, name)
            : null;

    private static object? Property(DbException error, string name) =>
        error.GetType().GetProperty(name)?.GetValue(error);

    private static bool Is(object value, params string[] typeNames)
    {
        for (var type = value.GetType(); type is not null; type = type.BaseType)
        {
            if (typeNames.Contains(type.FullName)) return true;
        }
        return false;
    }
}
