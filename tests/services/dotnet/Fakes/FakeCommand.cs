using System.Collections;
using System.Data;
using System.Data.Common;
using System.Diagnostics.CodeAnalysis;

internal static class Commands
{
    /// <summary>Like Dapper and EF Core, it opens a closed connection for the statement.</summary>
    public static async Task ExecuteAsync(this DbConnection connection, string text, DbTransaction? transaction)
    {
        var wasClosed = connection.State == ConnectionState.Closed;
        if (wasClosed) await connection.OpenAsync();
        try
        {
            await using var command = connection.CreateCommand();
            (command.CommandText, command.Transaction) = (text, transaction);
            await using var reader = await command.ExecuteReaderAsync();
        }
        finally
        {
            if (wasClosed) await connection.CloseAsync();
        }
    }
}

/// <summary>As strict as Microsoft.Data.Sqlite about null.</summary>
internal sealed class FakeCommand(FakeConnection connection) : DbCommand
{
    public List<DbParameter> Values { get; } = [];

    [AllowNull]
    public override string CommandText { get; set; } = "";
    public override int CommandTimeout { get; set; } = 30;
    public override CommandType CommandType { get; set; }
    public override bool DesignTimeVisible { get; set; }
    public override UpdateRowSource UpdatedRowSource { get; set; }
    protected override DbConnection? DbConnection { get; set; } = connection;
    protected override DbTransaction? DbTransaction { get; set; }
    protected override DbParameterCollection DbParameterCollection => new Collection(Values);

    public override void Cancel() => throw new NotSupportedException();
    public override void Prepare() => throw new NotSupportedException();
    public override int ExecuteNonQuery() => throw new NotSupportedException();
    public override object ExecuteScalar() => throw new NotSupportedException();
    protected override DbParameter CreateDbParameter() => new Parameter();

    protected override DbDataReader ExecuteDbDataReader(CommandBehavior behavior)
    {
        if (connection.State != ConnectionState.Open) throw new InvalidOperationException("the connection is closed");
        if (!connection.Accepts(Transaction)) throw new InvalidOperationException("the transaction does not match");
        if (Values.Exists(it => it.Value is null)) throw new InvalidOperationException("a parameter has no value");
        var table = new DataTable { Columns = { { "value", typeof(object) } } };
        foreach (var value in connection.Execute(this)) table.Rows.Add(value);
        return table.CreateDataReader();
    }

    private sealed class Parameter : DbParameter
    {
        public override DbType DbType { get; set; } = DbType.Object;
        public override ParameterDirection Direction { get; set; }
        public override bool IsNullable { get; set; }
        [AllowNull]
        public override string ParameterName { get; set; } = "";
        public override int Size { get; set; }
        [AllowNull]
        public override string SourceColumn { get; set; } = "";
        public override bool SourceColumnNullMapping { get; set; }
        public override object? Value { get; set; }

        public override void ResetDbType() => throw new NotSupportedException();
    }

    /// <summary>Supports only adding.</summary>
    private sealed class Collection(IList items) : DbParameterCollection
    {
        public override int Count => items.Count;
        public override object SyncRoot => items;

        public override int Add(object value) => items.Add(value);
        public override void AddRange(Array values) => throw new NotSupportedException();
        public override void Clear() => throw new NotSupportedException();
        public override bool Contains(object value) => throw new NotSupportedException();
        public override bool Contains(string value) => throw new NotSupportedException();
        public override void CopyTo(Array array, int index) => throw new NotSupportedException();
        public override IEnumerator GetEnumerator() => throw new NotSupportedException();
        public override int IndexOf(object value) => throw new NotSupportedException();
        public override int IndexOf(string parameterName) => throw new NotSupportedException();
        public override void Insert(int index, object value) => throw new NotSupportedException();
        public override void Remove(object value) => throw new NotSupportedException();
        public override void RemoveAt(int index) => throw new NotSupportedException();
        public override void RemoveAt(string parameterName) => throw new NotSupportedException();
        protected override DbParameter GetParameter(int index) => throw new NotSupportedException();
        protected override DbParameter GetParameter(string parameterName) => throw new NotSupportedException();
        protected override void SetParameter(int index, DbParameter value) => throw new NotSupportedException();
        protected override void SetParameter(string name, DbParameter value) => throw new NotSupportedException();
    }
}
