using Sprag.Client;

/// <summary>Gives a test the URL of a database with the tables of OnceAsync, and an empty table of entries.</summary>
internal static class TestDatabases
{
    public const string Insert = "INSERT INTO entries VALUES (1)", InsertAnother = "INSERT INTO entries VALUES (2)";

    public static FakeConnection Open(string url)
    {
        var connection = FakeConnection.For(url);
        connection.Open();
        return connection;
    }

    public static object CountEntries(string url)
    {
        using var connection = Open(url);
        return connection.Execute("SELECT count(*) FROM entries").Single();
    }

    public static async Task OnPostgreSqlAsync(Func<string, Task> test)
    {
        if (Environment.GetEnvironmentVariable("DATABASE_URL") is not { } url)
        {
            Console.WriteLine("skipped PostgreSQL: set DATABASE_URL to an empty database");
            return;
        }
        await using var connection = await CreateTablesAsync(url);
        try
        {
            await test(url);
        }
        finally
        {
            connection.Execute("DROP TABLE entries, sprag_markers, sprag_fences");
        }
    }

    public static async Task OnSqliteAsync(Func<string, Task> test)
    {
        var directory = Directory.CreateTempSubdirectory();
        try
        {
            var url = $"sqlite:{directory.FullName}/test.db";
            await using var connection = await CreateTablesAsync(url);
            await test(url);
        }
        finally
        {
            directory.Delete(recursive: true);
        }
    }

    private static async Task<FakeConnection> CreateTablesAsync(string url)
    {
        var connection = Open(url);
        await OnceTables.CreateAsync(connection);
        connection.Execute("CREATE TABLE entries (number int PRIMARY KEY)");
        return connection;
    }
}
