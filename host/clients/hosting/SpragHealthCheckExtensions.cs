using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Diagnostics.HealthChecks;

namespace Sprag.Client;

/// <summary>Reports the health of the application's workers.</summary>
// No other file may use a type of the health checks, because a Worker Service can lack their assemblies.
public static class SpragHealthCheckExtensions
{
    /// <summary>
    /// Adds a check that fails while a worker is not connected, or has a job that has outlasted its time limit by
    /// <see cref="SpragOptions.UnhealthyAfter"/>.
    /// </summary>
    /// <param name="builder">The application's health checks.</param>
    /// <param name="name">The name of the check.</param>
    /// <param name="requireConnection">
    /// Pass false for a liveness probe, so that an outage of the host does not restart the application.
    /// </param>
    /// <param name="tags">The tags by which a probe selects its checks.</param>
    public static IHealthChecksBuilder AddSpragCheck(
        this IHealthChecksBuilder builder, string name = "sprag", bool requireConnection = true,
        IEnumerable<string>? tags = null) =>
        builder.Add(new(name, services => new WorkerCheck(services, requireConnection), failureStatus: null, tags));

    private sealed class WorkerCheck(IServiceProvider services, bool requireConnection) : IHealthCheck
    {
        public Task<HealthCheckResult> CheckHealthAsync(HealthCheckContext context, CancellationToken cancellationToken)
        {
            var workers = services.GetServices<WorkerDefinition>().ToList();
            var problems = workers.Select(Describe).OfType<string>().ToList();
            if (workers.Count == 0) problems.Add("the application has no worker; call AddSpragWorker");
            return Task.FromResult(problems.Count == 0
                ? HealthCheckResult.Healthy()
                : new HealthCheckResult(context.Registration.FailureStatus, string.Join("; ", problems)));
        }

        private string? Describe(WorkerDefinition worker) =>
            (worker.Health.Fault ?? (requireConnection ? worker.Health.Disconnection : null)) is { } problem
                ? $"{worker.Handler}: {problem}"
                : null;
    }
}
