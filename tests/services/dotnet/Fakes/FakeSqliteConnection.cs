using System.Data;
using System.Data.Common;
using System.Runtime.InteropServices;
using System.Text;

/// <summary>A fake that passes its statements to the real SQLite. A command's timeout is its lock wait.</summary>
internal abstract class FakeSqliteConnection : FakeConnection
{
    private const string Library = "libsqlite3.so.0";
    private const int Ok = 0, Row = 100, Done = 101, CopyValue = -1;
    private nint handle;
    // The field keeps it from being collected.
    private CommitHook? commitHook;

    private delegate int CommitHook(nint state);

    protected bool IsInTransaction => sqlite3_get_autocommit(handle) == 0;

    protected override DbProviderFactory DbProviderFactory => new Factory(GetType());

    public override List<object> Execute(FakeCommand command)
    {
        Check(sqlite3_busy_timeout(handle, command.CommandTimeout * 1000));
        Check(sqlite3_prepare_v2(handle, command.CommandText, -1, out var statement, 0));
        try
        {
            foreach (var parameter in command.Values)
            {
                var index = sqlite3_bind_parameter_index(statement, parameter.ParameterName);
                if (parameter.Value is long number) Check(sqlite3_bind_int64(statement, index, number));
                if (parameter.Value is not string text) continue;
                Check(sqlite3_bind_text(statement, index, text, Encoding.UTF8.GetByteCount(text), CopyValue));
            }
            var rows = new List<object>();
            while (Check(sqlite3_step(statement)) == Row)
            {
                rows.Add(Marshal.PtrToStringUTF8(sqlite3_column_text(statement, 0)) ?? (object)DBNull.Value);
            }
            return rows;
        }
        finally
        {
            // Its result repeats that of the last step.
            _ = sqlite3_finalize(statement);
        }
    }

    protected abstract DbException CreateError(string message, int code);

    protected override string BeginStatement(IsolationLevel level) =>
        level == IsolationLevel.ReadUncommitted ? "BEGIN" : "BEGIN IMMEDIATE";

    protected virtual bool RefusesCommit() => false;

    protected override void Connect()
    {
        Check(sqlite3_open(ConnectionString, out handle));
        sqlite3_commit_hook(handle, commitHook = _ => RefusesCommit() ? 1 : 0, 0);
    }

    protected override void Disconnect() => Check(sqlite3_close(handle));

    private int Check(int code) => code is Ok or Row or Done
        ? code
        : throw CreateError(Marshal.PtrToStringUTF8(sqlite3_errmsg(handle))!, code);

    [DllImport(Library)] private static extern int sqlite3_open(string path, out nint connection);
    [DllImport(Library)] private static extern int sqlite3_close(nint connection);
    [DllImport(Library)] private static extern nint sqlite3_errmsg(nint connection);
    [DllImport(Library)] private static extern int sqlite3_get_autocommit(nint connection);
    [DllImport(Library)] private static extern nint sqlite3_commit_hook(nint connection, CommitHook hook, nint state);
    [DllImport(Library)] private static extern int sqlite3_busy_timeout(nint connection, int milliseconds);
    [DllImport(Library)] private static extern int sqlite3_bind_parameter_index(nint statement, string name);
    [DllImport(Library)] private static extern int sqlite3_bind_int64(nint statement, int index, long value);
    [DllImport(Library)] private static extern int sqlite3_step(nint statement);
    [DllImport(Library)] private static extern nint sqlite3_column_text(nint statement, int column);
    [DllImport(Library)] private static extern int sqlite3_finalize(nint statement);

    [DllImport(Library)]
    private static extern int sqlite3_bind_text(nint statement, int index, string value, int length, nint destructor);

    [DllImport(Library)]
    private static extern int sqlite3_prepare_v2(nint connection, string sql, int length, out nint result, nint tail);

    private sealed class Factory(Type type) : DbProviderFactory
    {
        public override DbConnection CreateConnection() => (DbConnection)Activator.CreateInstance(type)!;
    }
}
