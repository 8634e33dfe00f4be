using System.Data.Common;
using System.Text.Json;

namespace Sprag.Client;

/// <summary>The settings of a worker and its handlers.</summary>
// Not a record, whose ToString would show the token.
public sealed class SpragOptions
{
    /// <summary>
    /// The host's address, which may have a path prefix. Default: the configuration value SPRAG_URL, or else
    /// http://127.0.0.1:8080.
    /// </summary>
    public Uri? Url { get; set; }

    /// <summary>
    /// A token with the role <c>service</c>, which only <c>sprag dev</c> does not need. Default: the configuration
    /// value SPRAG_TOKEN.
    /// </summary>
    public string? Token { get; set; }

    /// <summary>How many jobs run at once. Default: 1.</summary>
    public int Concurrency { get; set; } = 1;

    /// <summary>Identifies the worker to operators. Default: the machine's name and the process id.</summary>
    public string Name { get; set; } = $"{Environment.MachineName}:{Environment.ProcessId}";

    /// <summary>How long a stop lets jobs run before it cancels them. Default: 20 seconds.</summary>
    public TimeSpan StopTimeout { get; set; } = TimeSpan.FromSeconds(20);

    /// <summary>How long a job can outlast its limit before the worker is unhealthy. Default: 30 seconds.</summary>
    public TimeSpan UnhealthyAfter { get; set; } = TimeSpan.FromSeconds(30);

    /// <summary>For payloads. Default: the web defaults, which use camelCase names, with fields.</summary>
    public JsonSerializerOptions JsonOptions { get; set; } = ExactJson.WebDefaults();

    /// <summary>How long <c>OnceAsync</c> keeps its markers. Default: 30 days.</summary>
    public TimeSpan Retention { get; set; } = OnceTables.DefaultRetention;

    /// <summary>
    /// Returns a connection to each database in which <c>OnceAsync</c> keeps markers, so that <c>sprag forget</c>
    /// reaches them. It gets a scope's services. A closed connection is opened and closed again, and none is disposed.
    /// Give <c>_ => []</c> if the application does not use <c>OnceAsync</c>. Without this option, an erasure fails.
    /// </summary>
    public Func<IServiceProvider, IEnumerable<DbConnection>>? Databases { get; set; }

    /// <summary>The database of <c>OnceAsync</c>. Default: that of the connection's provider, if it is known.</summary>
    public SqlDialect? Dialect { get; set; }
}
