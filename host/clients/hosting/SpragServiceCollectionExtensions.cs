using Microsoft.Extensions.Configuration;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.DependencyInjection.Extensions;
using Microsoft.Extensions.Hosting;
using Microsoft.Extensions.Options;

namespace Sprag.Client;

/// <summary>Adds Sprag's worker and client to an application.</summary>
public static class SpragServiceCollectionExtensions
{
    /// <summary>
    /// Adds a worker, which connects to the host once the application has started, and stops with the application.
    /// </summary>
    /// <param name="services">The application's services.</param>
    /// <param name="handler">The name of the service handler in sprag.toml.</param>
    /// <param name="configure">Changes the default options.</param>
    /// <returns>The worker's handlers. Add them before the application starts.</returns>
    public static SpragHandlers AddSpragWorker(
        this IServiceCollection services, string handler, Action<SpragOptions>? configure = null)
    {
        ArgumentException.ThrowIfNullOrWhiteSpace(handler);
        var registered = services.Where(it => it.ServiceType == typeof(WorkerDefinition));
        if (registered.Any(it => ((WorkerDefinition)it.ImplementationInstance!).Handler == handler))
        {
            throw new InvalidOperationException(
                $"{handler} already has a worker; add all its handlers to the result of one AddSpragWorker");
        }
        var options = new SpragOptions();
        configure?.Invoke(options);
        ArgumentOutOfRangeException.ThrowIfNegativeOrZero(options.Concurrency);
        ArgumentOutOfRangeException.ThrowIfLessThan(options.StopTimeout, TimeSpan.Zero);
        ArgumentOutOfRangeException.ThrowIfLessThan(options.UnhealthyAfter, TimeSpan.Zero);

        var definition = new WorkerDefinition(handler, options, new SpragHandlers(options));
        services.AddSingleton(definition);
        services.AddSingleton<IHostedService>(provider => new WorkerService(definition, provider));
        services.TryAddScoped(_ => Delivery.Current ?? throw new InvalidOperationException(
            "a Delivery can be injected only while a handler runs; code that also runs elsewhere can read "
            + "Delivery.Current"));
        return definition.Handlers;
    }

    /// <summary>Adds a shared <see cref="SpragClient"/>. Without its token, the start fails.</summary>
    public static IServiceCollection AddSpragClient(
        this IServiceCollection services, Action<SpragClientOptions>? configure = null)
    {
        services.AddOptions<SpragClientOptions>()
            .Configure(options => configure?.Invoke(options))
            .PostConfigure<IServiceProvider>(ReadConfiguration)
            .ValidateOnStart();
        services.TryAddSingleton(provider =>
        {
            var options = provider.GetRequiredService<IOptions<SpragClientOptions>>().Value;
            return new SpragClient(options.Url!, options.Token!)
            {
                Timeout = options.Timeout,
                JsonOptions = options.JsonOptions,
            };
        });
        return services;
    }

    private static void ReadConfiguration(SpragClientOptions options, IServiceProvider services)
    {
        var configuration = services.GetService<IConfiguration>();
        // A worker's token cannot send.
        var isTaken = services.GetServices<WorkerDefinition>().Any(worker => worker.Options.Token is null);
        var general = isTaken ? null : configuration?[HostSettings.TokenKey];
        options.Url = HostSettings.ReadUrl(options.Url, configuration);
        options.Token = HostSettings.ReadToken(options.Token ?? configuration?["SPRAG_CLIENT_TOKEN"] ?? general)
            ?? throw new InvalidOperationException(
                "the Sprag client has no token; set SPRAG_CLIENT_TOKEN or the option Token to the output of "
                + "`sprag token create NAME --role app`");
    }
}
