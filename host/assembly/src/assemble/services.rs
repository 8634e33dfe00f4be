//! Builds the services for applications and operators, and their routes.

use std::sync::Arc;

use sprag_api::Operations;
use sprag_applications::{ApplicationServices, CallService, QueryService, ScheduleService, Scheduler, SendService};
use sprag_config::Config;
use sprag_endpoints::{AuditWriter, EndpointDirectory, MessageMasking};
use sprag_operations::{Cluster, OperationsConfig, Watchdog, WorkflowEngine, WorkflowRecovery};
use sprag_releases::ReleaseContext;
use sprag_server::{HealthSource, RouteSet};
use sprag_store::jobs::Jobs;
use sprag_worker::{Running, handlers::Handlers};

use super::stages::{EndpointStores, Foundation, Observers, ReleaseInputs};
use crate::{
    backup, erasure, failure::Failure, inventory::Inventory, lifecycle::PartHealth, offsets::OffsetService,
    parts::supervision::ReleasesPart, rabbitmq::hand_over::QueueHandOver, reserved_ids, schedules, shared,
};

/// The stages that the services are built from.
#[derive(Clone, Copy)]
pub(super) struct ServiceContext<'a> {
    pub config: &'a Config,
    pub foundation: &'a Foundation,
    pub stores: &'a EndpointStores,
    pub observers: &'a Observers,
    pub queues: &'a [Arc<QueueHandOver>],
}

pub(super) struct Services {
    pub operations: Operations,
    pub releases: ReleasesPart,
    pub watchdog: Watchdog,
    pub recovery: WorkflowRecovery,
    pub cluster: Option<Arc<Cluster>>,
    pub scheduler: Arc<Scheduler>,
    pub routes: RouteSet,
    pub health: HealthSource,
}

impl Services {
    pub(super) async fn build(
        context: ServiceContext<'_>,
        releases: ReleaseInputs,
        inventory: Arc<Inventory>,
        running: Running,
        part_health: PartHealth,
    ) -> Result<Self, Failure> {
        let ServiceContext { config, foundation, stores, observers, queues } = context;
        let engine = &foundation.engine;
        let ReleaseInputs { versions, files, folder } = releases;
        let handlers = versions.router();
        let scheduler = schedules::scheduler(config, engine, &stores.endpoints, stores.outbox.clone());
        let outbox_store = stores.outbox.is_used().then_some(&stores.outbox.store);
        let directory =
            EndpointDirectory::with_store(stores.endpoints.clone(), stores.resources.transports(), outbox_store);
        let catalog = versions.catalog(files, folder, directory.clock().clone(), sprag_config::show_limits);
        let masking = MessageMasking::new(config.host.masks.clone(), directory.clone());
        let applications = context.applications(&directory, Arc::clone(&handlers), masking.clone());
        let schedules = Arc::new(ScheduleService::new(directory.clone(), Arc::clone(&scheduler)));
        let audit = AuditWriter::new(directory.clone());
        let (service, tasks) = versions.into_service(ReleaseContext {
            masking,
            directory: directory.clone(),
            seal: stores.seal.clone(),
            signals: observers.signals.clone(),
            schedules: config.schedules.clone(),
        });
        let cluster = context.join_cluster(&directory, &inventory).await?;
        let rates = Arc::clone(&observers.rates);
        let watchdog =
            Watchdog::new(directory.clone(), Arc::clone(&handlers), rates.clone(), running, config.host.stall_after)
                .with_sinks(config.remote_destinations().cloned().collect());
        let recovery = WorkflowRecovery {
            engine: WorkflowEngine { directory: directory.clone(), store: engine.store() },
            handlers: Arc::clone(&handlers),
            interval: config.host.stall_after,
        };
        let backup = backup::Folder { engine: engine.embedded().cloned(), data: config.host.data.clone() };
        let group = foundation.group.as_ref().map(|group| group.state.clone());
        let operations = sprag_operations::build(OperationsConfig {
            directory: directory.clone(),
            handlers,
            seal: stores.seal.clone(),
            signals: observers.signals.clone(),
            rates,
            masks: config.host.masks.clone(),
            catalog: Some(Arc::new(catalog)),
            backup: Some(Arc::new(backup)),
            cluster: cluster.clone(),
            entities: Some(inventory),
            erasure: Some(erasure::config(engine, group, config, Arc::clone(foundation.server.saved_responses()))),
            jobs: Jobs::new(engine.store(), engine.embedded().is_none().then(|| foundation.membership.clone())),
            batch_size: sprag_operations::BATCH_SIZE,
            other_checks: Arc::new(move || part_health.checks()),
            watchdog: watchdog.report(),
        });
        let releases = ReleasesPart { service: Arc::new(service), tasks, actions: Arc::clone(&operations.actions) };
        let actions = Arc::clone(&operations.actions);
        let monitors = observers.kafka_monitors.clone();
        let offsets = Arc::new(OffsetService { monitors, queues: queues.to_vec(), directory, audit, actions });
        let server = &foundation.server;
        let routes = sprag_console::routes(server, operations.clone(), releases.service.clone(), schedules, offsets)
            .merge(sprag_applications::routes(applications, server.shutdown().clone()))
            .merge(stores.worker_sockets.routes(server));
        let health = health_source(&operations);
        Ok(Self { operations, releases, watchdog, recovery, cluster, scheduler, routes, health })
    }
}

impl ServiceContext<'_> {
    fn applications(
        self,
        directory: &EndpointDirectory,
        handlers: Arc<dyn Handlers>,
        masking: MessageMasking,
    ) -> ApplicationServices {
        let Observers { signals, counters, ingresses, .. } = self.observers;
        let engine = Arc::new(self.foundation.engine.clone());
        ApplicationServices {
            sends: SendService::new(directory.clone(), signals.clone(), Some(engine)),
            calls: CallService::new(directory.clone(), signals.clone()),
            queries: QueryService::new(directory.clone(), handlers, Arc::clone(counters)),
            ingresses: Arc::clone(ingresses),
            outbox: self.stores.outbox.clone(),
            masking,
            connector_names: sprag_config::DestinationNames::new(self.config).connector_names(),
            reserved_id_prefixes: reserved_ids::prefixes(self.config).map(|(prefix, _)| prefix).collect(),
        }
    }

    /// None with the embedded engine.
    async fn join_cluster(
        self,
        directory: &EndpointDirectory,
        inventory: &Inventory,
    ) -> Result<Option<Arc<Cluster>>, Failure> {
        let Foundation { membership, shared_state, .. } = self.foundation;
        let Some(state) = shared_state.clone() else { return Ok(None) };
        let Observers { signals, rates, .. } = self.observers;
        let joined = Cluster::join(membership, state, directory.clone(), signals, Arc::clone(rates), inventory.names());
        joined.await.map(Some).map_err(shared::unavailable)
    }
}

fn health_source(operations: &Operations) -> HealthSource {
    let monitoring = Arc::clone(&operations.monitoring);
    Box::new(move || {
        let monitoring = Arc::clone(&monitoring);
        Box::pin(async move { monitoring.health().await })
    })
}
