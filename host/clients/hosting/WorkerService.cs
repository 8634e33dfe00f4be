using Microsoft.Extensions.Configuration;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;
using Microsoft.Extensions.Logging;

namespace Sprag.Client;

/// <summary>Starts and stops a worker with its application.</summary>
internal sealed class WorkerService(WorkerDefinition definition, IServiceProvider services)
    : IHostedService, IDisposable
{
    private Worker? worker;

    public Task StartAsync(CancellationToken cancellationToken)
    {
        var (handler, options, handlers) = definition;
        if (handlers.Types.Count == 0)
        {
            throw new InvalidOperationException($"the worker of {handler} has no handlers; add one with On");
        }
        handlers.CheckServices(services);
        var configuration = services.GetService<IConfiguration>();
        var url = HostSettings.ReadUrl(options.Url, configuration);
        var token = HostSettings.ReadToken(options.Token ?? configuration?[HostSettings.TokenKey]);

        var logger = services.GetRequiredService<ILogger<Worker>>();
        worker = new Worker(definition, url, token, new JobRunner(handlers, services, logger), logger);
        var lifetime = services.GetRequiredService<IHostApplicationLifetime>();
        // StopAsync may come only after the web server has finished its requests.
        lifetime.ApplicationStopping.Register(worker.Stop);
        // A job may need hosted services that start after this one, such as a migration.
        lifetime.ApplicationStarted.Register(worker.Start);
        return Task.CompletedTask;
    }

    public async Task StopAsync(CancellationToken cancellationToken)
    {
        if (worker is null) return;
        worker.Stop();
        // The application's ShutdownTimeout can be shorter than the worker's StopTimeout.
        await using var registration = cancellationToken.Register(worker.StopNow);
        await worker.Completion;
    }

    /// <summary>An application can be disposed without a stop. Its jobs then lose their services.</summary>
    public void Dispose() => worker?.StopNow();
}
