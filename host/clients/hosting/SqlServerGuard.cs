using System.Data.Common;

namespace Sprag.Client;

/// <summary>
/// Keeps a job on SQL Server from committing after its transaction has ended. A deadlock rolls the transaction back,
/// and SqlClient then runs commands without it. In implicit mode, they begin another one, which is rolled back here.
/// </summary>
internal static class SqlServerGuard
{
    // Without parameters, a command does not run in sp_executesql, so its setting lasts. The row is the earlier mode.
    private static readonly Statement Enter = new("SELECT @@OPTIONS & 2; SET IMPLICIT_TRANSACTIONS ON;");
    private static readonly Statement Leave = new("SET IMPLICIT_TRANSACTIONS OFF;");
    private static readonly Statement RollBack = new("IF @@TRANCOUNT > 0 ROLLBACK;");

    public static async Task RunAsync(Database database, ConnectionWatch watch, Func<Task> job)
    {
        var wasImplicit = await database.QueryAsync(Enter) is [not 0];
        bool hasEnded;
        try
        {
            await job();
        }
        finally
        {
            hasEnded = !Providers.IsOpenOn(watch, database.Transaction!);
            try
            {
                if (hasEnded) database = database with { Transaction = null };
                if (hasEnded && !watch.HasClosed) await database.QueryAsync(RollBack);
                if (!wasImplicit && !watch.HasClosed) await database.QueryAsync(Leave);
            }
            // A close has the same effect, and the job's own error is not hidden.
            catch (Exception error) when (error is DbException or InvalidOperationException)
            {
                watch.Close(error);
            }
        }
        watch.RequireOpen();
        if (hasEnded) throw Marker.Aborted();
    }
}
