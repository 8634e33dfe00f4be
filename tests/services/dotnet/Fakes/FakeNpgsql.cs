using System.Data;
using System.Data.Common;
using System.Globalization;
using System.Runtime.InteropServices;

namespace Npgsql;

/// <summary>A fake that passes its statements to a real PostgreSQL through libpq.</summary>
internal sealed class NpgsqlConnection : FakeConnection, ICloneable
{
    private const string Library = "libpq.so.5";
    private const int CommandOk = 1, TuplesOk = 2, SqlStateField = 'C';
    private nint handle;

    /// <summary>Its pool has got a session inside a transaction, which the next user would share.</summary>
    public bool HasLeakedATransaction { get; private set; }

    public object Clone()
    {
        ObjectDisposedException.ThrowIf(IsDisposed, this);
        return new NpgsqlConnection { ConnectionString = ConnectionString };
    }

    /// <summary>Versions 8 and 9 run a command whatever its transaction is.</summary>
    public override bool Accepts(DbTransaction? transaction) => true;

    /// <summary>An error from a subscriber of StateChange undoes the opening.</summary>
    public override void Open()
    {
        var wasClosed = State == ConnectionState.Closed;
        try
        {
            base.Open();
        }
        catch when (wasClosed)
        {
            HasLeakedATransaction |= IsEnlisted;
            Close();
            throw;
        }
    }

    public override List<object> Execute(FakeCommand command)
    {
        var text = command.CommandText;
        foreach (var (parameter, index) in command.Values.Select((parameter, index) => (parameter, index)))
        {
            text = text.Replace(parameter.ParameterName, $"${index + 1}");
        }
        // The OIDs of bigint and text.
        var types = command.Values.Select(it => it.DbType == DbType.Int64 ? 20 : 25).ToArray();
        var values = command.Values
            .Select(it => it.Value is DBNull ? null : Convert.ToString(it.Value, CultureInfo.InvariantCulture))
            .ToArray();
        var result = PQexecParams(handle, text, values.Length, types, values, 0, 0, 0);
        try
        {
            if (PQresultStatus(result) is not (CommandOk or TuplesOk))
            {
                var error = Failure(result);
                if (PQstatus(handle) != 0) Break();
                throw error;
            }
            return Enumerable.Range(0, PQntuples(result)).Select(row => PQgetisnull(result, row, 0) == 1
                ? (object)DBNull.Value
                : Marshal.PtrToStringUTF8(PQgetvalue(result, row, 0))!).ToList();
        }
        finally
        {
            PQclear(result);
        }
    }

    protected override string BeginStatement(IsolationLevel level) =>
        $"BEGIN ISOLATION LEVEL {(level == IsolationLevel.Serializable ? "SERIALIZABLE" : "READ COMMITTED")}";

    protected override void Connect()
    {
        handle = PQconnectdb(ConnectionString);
        if (PQstatus(handle) == 0) return;
        var error = Failure(0);
        Disconnect();
        throw error;
    }

    protected override void Disconnect() => PQfinish(handle);

    private NpgsqlException Failure(nint result) => new(
        Marshal.PtrToStringUTF8(PQerrorMessage(handle))!,
        Marshal.PtrToStringUTF8(PQresultErrorField(result, SqlStateField)),
        isBroken: PQstatus(handle) != 0);

    // On Linux, strings are marshalled as UTF-8.
    [DllImport(Library)] private static extern nint PQconnectdb(string url);
    [DllImport(Library)] private static extern int PQstatus(nint connection);
    [DllImport(Library)] private static extern nint PQerrorMessage(nint connection);
    [DllImport(Library)] private static extern void PQfinish(nint connection);
    [DllImport(Library)] private static extern int PQresultStatus(nint result);
    [DllImport(Library)] private static extern nint PQresultErrorField(nint result, int field);
    [DllImport(Library)] private static extern int PQntuples(nint result);
    [DllImport(Library)] private static extern int PQgetisnull(nint result, int row, int column);
    [DllImport(Library)] private static extern nint PQgetvalue(nint result, int row, int column);
    [DllImport(Library)] private static extern void PQclear(nint result);

    [DllImport(Library)]
    private static extern nint PQexecParams(
        nint connection, string text, int count, int[] types, string?[] values, nint lengths, nint formats, int format);
}

internal sealed class NpgsqlException(string message, string? sqlState, bool isBroken = false) : DbException(message)
{
    public override string? SqlState => sqlState;

    /// <summary>As in Npgsql, an idle transaction's timeout is not transient, and a refused PREPARE is.</summary>
    public override bool IsTransient => (isBroken && sqlState != "25P03") || sqlState == "55000";
}
