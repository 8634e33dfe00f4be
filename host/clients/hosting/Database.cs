using System.Data;
using System.Data.Common;

namespace Sprag.Client;

/// <summary>Executes the library's statements on the application's connection.</summary>
internal sealed record Database(DbConnection Connection, DbTransaction? Transaction, SqlDialect Dialect)
{
    /// <summary>Returns the first column of each row.</summary>
    public async Task<List<object>> QueryAsync(
        Statement statement, Dictionary<string, object?>? values = null, int? timeoutSeconds = null,
        CancellationToken cancellationToken = default)
    {
        await using var command = Connection.CreateCommand();
        command.Transaction = Transaction;
        command.CommandText = statement.Text;
        if (timeoutSeconds is { } seconds) command.CommandTimeout = seconds;
        foreach (var name in statement.Parameters)
        {
            var parameter = command.CreateParameter();
            var value = values![name];
            parameter.ParameterName = $"@{name}";
            // A null has no type of its own.
            parameter.DbType = value is long ? DbType.Int64 : DbType.String;
            parameter.Value = value ?? DBNull.Value;
            // SqlClient would declare each text's length, and SQL Server would cache a plan for each length.
            if (Dialect == SqlDialect.SqlServer && name is "session" or "outcome") parameter.Size = -1;
            command.Parameters.Add(parameter);
        }

        try
        {
            var rows = new List<object>();
            await using var reader = await command.ExecuteReaderAsync(cancellationToken);
            // An error can follow the rows, and disposing a reader may not report it.
            do
            {
                while (await reader.ReadAsync(cancellationToken)) rows.Add(reader.GetValue(0));
            }
            while (await reader.NextResultAsync(cancellationToken));
            return rows;
        }
        catch (DbException cause) when (Providers.IsMissingTable(cause, Dialect))
        {
            throw new SpragFailedException("once-setup",
                "the tables sprag_markers and sprag_fences are missing; create them with OnceTables.CreateAsync at "
                + "start-up, or with OnceTables.Script in a migration", cause);
        }
        catch (DbException cause) when (Providers.IsReadOnly(cause))
        {
            throw new SpragTransientException($"the database is read-only, as a standby is: {cause.Message}", cause);
        }
    }
}
