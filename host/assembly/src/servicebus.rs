//! Builds the Service Bus connectors from the configuration, and starts and stops them.

pub(crate) mod modes;
mod stored_mode;
mod unfinished;

use std::sync::Arc;

use sprag_api::view::HealthCheck;
use sprag_config::Config;
use sprag_connector::{Connector, ConnectorStatus};
use sprag_core::ids::EndpointName;
use sprag_engine::Ingress;
use sprag_servicebus::connector::{QueueSource, SourceAlerts, SourceOptions, SourceQueue, run_connector};
use sprag_worker::Stop;

use crate::{
    connector_tasks::{ConnectorTasks, EndpointView, health_check},
    failure::Failure,
    lifecycle::{HealthProbe, Part, StopStep},
    resources::Resources,
};

const BROKER: &str = "Service Bus";

pub(crate) struct ServiceBusConnectors {
    connectors: Vec<Connector<QueueSource>>,
    sources: Vec<WatchedSource>,
    ingress: Arc<dyn Ingress>,
}

#[derive(Clone)]
struct WatchedSource {
    endpoint: EndpointName,
    queue: SourceQueue,
    status: ConnectorStatus,
    alerts: SourceAlerts,
}

impl WatchedSource {
    fn checks(&self) -> [HealthCheck; 2] {
        let name = format!("broker messages {}", self.endpoint);
        let reason = self.alerts.problem();
        [health_check(&self.status), HealthCheck { name, ok: reason.is_none(), needed: false, reason }]
    }
}

impl ServiceBusConnectors {
    /// Does not connect yet.
    pub(crate) fn new(config: &Config, resources: &Resources, endpoints: &EndpointView) -> Self {
        let mut this = Self { connectors: Vec::new(), sources: Vec::new(), ingress: resources.engine.ingress() };
        for endpoint in &config.endpoints {
            let Some(source) = &endpoint.servicebus else { continue };
            let namespace = &source.remote.transport;
            let watched = WatchedSource {
                endpoint: endpoint.name.clone(),
                queue: SourceQueue { transport: resources.transport(Some(namespace)), name: source.queue.clone() },
                status: ConnectorStatus::new(&format!("connector {}", endpoint.name), BROKER),
                alerts: SourceAlerts::default(),
            };
            let options = endpoints.connector_options(endpoint, source.max_backlog);
            let queue = QueueSource::new(SourceOptions {
                queue: watched.queue.clone(),
                store: resources.engine.store(),
                target: endpoint.source.clone(),
                max_backlog: options.max_backlog,
                max_message_size: config.servicebus[namespace].max_message_size,
                alerts: watched.alerts.clone(),
            });
            this.connectors.push(Connector::new(queue, options, watched.status.clone()));
            this.sources.push(watched);
        }
        this
    }
}

impl Part for ServiceBusConnectors {
    fn health(&self) -> Option<HealthProbe> {
        let sources = self.sources.clone();
        Some(Box::new(move || sources.iter().flat_map(WatchedSource::checks).collect()))
    }

    fn start(self: Box<Self>, stop: &Stop) -> Result<Vec<StopStep>, Failure> {
        let mut tasks = ConnectorTasks::new(stop);
        for connector in self.connectors {
            tasks.spawn_reader(|shutdown| run_connector(connector, Arc::clone(&self.ingress), shutdown));
        }
        for WatchedSource { queue, alerts, .. } in self.sources {
            tasks.spawn_reader(|shutdown| {
                Box::pin(async move {
                    tokio::select! {
                        () = shutdown => {}
                        never = alerts.watch_dead_letters(&queue) => match never {},
                    }
                })
            });
        }
        Ok(vec![tasks.into_stop_step(BROKER)])
    }
}
