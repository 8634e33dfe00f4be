//! Builds the parts of a host, and lists them.
//!
//! The data directory is locked first, because its holder decides whether anything else may happen. The ports follow,
//! so that a conflict is reported before handlers are compiled. Nothing is served until the parts start.

mod services;
mod stages;

use std::{rc::Rc, sync::Arc};

use sprag_runtime::Registry;
use tokio::sync::Notify;

use self::{
    services::Services,
    stages::{EndpointStores, Foundation, LoadedHandlers, Observers},
};
use crate::{
    connector_tasks::EndpointView,
    failure::Failure,
    hubs::{HubUpdates, HubsPart},
    inventory::Inventory,
    kafka::connectors::KafkaConnectors,
    lifecycle::{Lifecycle, Part},
    network::Reached,
    parts::{
        announcement::AnnouncementPart,
        listeners::{GatewayPart, HttpPart},
        observers::{MessageLogPart, RatesPart, TelemetryPart},
        processing::{HandlerFolderPart, SchedulerPart, WorkerPart},
        replication::ReplicationPart,
        supervision::{ClusterPart, JobsPart},
    },
    persistent::Persistent,
    plan::Plan,
    rabbitmq::Connectors,
    reload::{ConfigReloader, ReloadStatus},
    resources,
    servicebus::{ServiceBusConnectors, modes::SourceModes},
};

pub(crate) struct AssembledHost {
    pub parts: Vec<Box<dyn Part>>,
    pub registry: Arc<Registry>,
    pub addresses: Reached,
    pub modes: SourceModes,
}

/// Completes `plan` with the endpoints that follow from the handlers, if it declares none.
pub(crate) async fn assemble(
    plan: &mut Plan,
    persistent: &mut Persistent,
    lifecycle: &Lifecycle,
    reload_requests: Arc<Notify>,
) -> Result<AssembledHost, Failure> {
    let began = sprag_clock::real::instant();
    let foundation = Foundation::open(plan, persistent).await?;
    let handlers = LoadedHandlers::load(plan, persistent, &foundation).await?;
    let config = &plan.config;
    let router = handlers.releases.versions.router();
    let endpoints = EndpointView { handlers: Arc::clone(&router), counters: Arc::default() };
    let mut kafka = KafkaConnectors::new(config, &foundation.engine, &endpoints)?;
    kafka.load_naming().await?;
    resources::refuse_unsafe_topology(config).await?;
    let stores =
        EndpointStores::open(plan, persistent, &foundation, kafka.monitors.clone(), lifecycle.stop_signal()).await?;
    kafka.attach(&stores.endpoints).await?;
    let observers =
        Observers::subscribe(plan, &stores, &handlers, Arc::clone(&endpoints.counters), kafka.monitors.clone())?;
    let service_bus = ServiceBusConnectors::new(config, &stores.resources, &endpoints);
    let connectors = Connectors::new(config, &foundation.engine, &endpoints)?;
    foundation.engine.set_external(sprag_config::DestinationNames::new(config).outside_engine());
    // As late as possible: a new forwarding rule moves messages at once, which a failed start cannot undo.
    foundation.engine.declare(config).await?;
    let inventory = Inventory::start(&foundation.engine, config).await?;
    let worker = stages::worker(config, &foundation, &handlers, &stores, &observers, lifecycle.stop_signal()).await?;
    let worker = worker.with_sinks(connectors.sinks.clone().into_iter().chain(kafka.sinks.clone()).collect());
    let reloader = ConfigReloader {
        config: config.clone(),
        folder: plan.folder.clone(),
        listeners: foundation.network.credentials(),
        handlers: handlers.releases.versions.reloader(handlers.watcher.control()),
        ingresses: Arc::clone(&observers.ingresses),
        webhooks: observers.hooks.reloader(),
        telemetry: observers.telemetry.reloader(),
        status: ReloadStatus::default(),
        is_dev: plan.show.is_some(),
        requests: reload_requests,
    };
    let files = Arc::clone(&handlers.releases.files);
    let queues = connectors.hand_overs();
    let context = services::ServiceContext {
        config,
        foundation: &foundation,
        stores: &stores,
        observers: &observers,
        queues: &queues,
    };
    let services = Services::build(context, handlers.releases, inventory, worker.running(), lifecycle.health()).await?;
    foundation.handover.finish().await?;

    let Foundation { engine, server, network, .. } = foundation;
    persistent.sockets = Some(server.handover().map_err(|error| Failure::failed(error.to_string()))?);
    let addresses = Reached { applications: server.applications_address(), ..network.reached() };
    let announcement = AnnouncementPart {
        plan: plan.clone(),
        api_address: server.address(),
        addresses: addresses.clone(),
        token: persistent.token.clone(),
        sign_in_link: sprag_console::owner_link(&server),
        wasm: handlers.wasm,
        host_file: Rc::clone(&persistent.host_file),
        began,
    };
    let hub_updates = HubUpdates::new(config, &engine, &stores.resources, &stores.endpoints);
    let metrics = observers.telemetry.metrics(&services.operations);

    // Parts start, and their health checks are listed, in this order.
    let parts: Vec<Box<dyn Part>> = vec![
        Box::new(MessageLogPart(observers.message_log)),
        Box::new(RatesPart(observers.rates)),
        Box::new(services.releases),
        Box::new(engine.clone()),
        Box::new(ReplicationPart::new(config)),
        Box::new(observers.storage),
        Box::new(services.watchdog),
        Box::new(services.recovery),
        Box::new(JobsPart(Arc::clone(&services.operations.jobs))),
        Box::new(ClusterPart(services.cluster)),
        Box::new(TelemetryPart { telemetry: observers.telemetry, operations: services.operations }),
        Box::new(GatewayPart { network, engine: engine.embedded().cloned() }),
        Box::new(connectors),
        Box::new(kafka),
        Box::new(service_bus),
        Box::new(HandlerFolderPart { watcher: handlers.watcher, files }),
        Box::new(observers.hooks),
        Box::new(SchedulerPart(services.scheduler)),
        Box::new(HubsPart { sockets: stores.worker_sockets, updates: hub_updates }),
        Box::new(HttpPart { server, routes: services.routes, health: services.health, metrics }),
        Box::new(WorkerPart { worker, grace: config.host.shutdown_grace }),
        Box::new(announcement),
        Box::new(reloader),
        Box::new(stores.migrations),
    ];
    Ok(AssembledHost { parts, registry: handlers.registry, addresses, modes: stores.modes })
}
