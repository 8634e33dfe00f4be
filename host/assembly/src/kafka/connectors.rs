//! Builds the Kafka connectors from the configuration, and starts and stops them.

use std::sync::Arc;

use sprag_api::view::HealthCheck;
use sprag_config::Config;
use sprag_connector::{Connector, ConnectorStatus};
use sprag_core::message::Message;
use sprag_engine::Ingress;
use sprag_kafka::{Destination, Monitor, PublishedKeys, Publisher, TopicSource, run_connector};
use sprag_macros::async_trait;
use sprag_worker::{Sink, Sinks, Stop, config::EndpointConfig};

use super::{cluster, rollback::KafkaEndpoint, source_options, sources};
use crate::{
    connector_tasks::{ConnectorTasks, EndpointView, health_check},
    engine::HostEngine,
    failure::{Exit, Failure},
    lifecycle::{HealthProbe, Part, StopStep},
};

struct TopicSink(Destination);

#[async_trait]
impl Sink for TopicSink {
    async fn send(&self, message: &Message) -> Result<(), sprag_transport::Error> {
        self.0.send(message).await
    }

    async fn probe(&self) -> Result<(), sprag_transport::Error> {
        self.0.probe().await
    }

    /// Kafka throttles a client by delaying its responses.
    fn probe_timeout(&self) -> std::time::Duration {
        std::time::Duration::from_secs(30)
    }

    fn begin_shutdown(&self) {
        self.0.begin_shutdown();
    }

    /// One request to a broker carries a record of each session.
    fn claim_size(&self) -> u32 {
        2_000
    }
}

pub(crate) struct KafkaConnectors {
    pub monitors: Vec<Arc<Monitor>>,
    pub sinks: Sinks,
    sources: Vec<Connector<TopicSource>>,
    publishers: Vec<Publisher>,
    endpoints: Vec<KafkaEndpoint>,
    statuses: Vec<ConnectorStatus>,
    ingress: Arc<dyn Ingress>,
}

impl KafkaConnectors {
    /// Does not connect yet.
    pub(crate) fn new(config: &Config, engine: &HostEngine, endpoints: &EndpointView) -> Result<Self, Failure> {
        let mut this = Self {
            monitors: Vec::new(),
            sinks: Sinks::new(),
            sources: Vec::new(),
            publishers: Vec::new(),
            endpoints: Vec::new(),
            statuses: Vec::new(),
            ingress: engine.ingress(),
        };
        for (name, section) in &config.kafka {
            let cluster = cluster(name, section)?;
            let first_monitor = this.monitors.len();
            for (endpoint, source) in sources(config, name) {
                let mut monitors = Vec::new();
                for topic in &source.topics {
                    let client = cluster.topic(topic, &source.group);
                    monitors.push(Monitor::new(
                        source_options(section, endpoint, source, topic),
                        client,
                        engine.store(),
                    ));
                }
                let options = endpoints.connector_options(endpoint, source.max_backlog);
                let status = this.add_status(&format!("connector {}", endpoint.name));
                this.sources.push(Connector::new(TopicSource::new(monitors.clone()), options, status));
                this.monitors.extend(monitors);
            }
            if section.topics.is_empty() {
                continue;
            }
            let mut publisher = Publisher::new(cluster.producer(), this.add_status(&format!("kafka {name}")));
            for topic in &section.topics {
                let keys = PublishedKeys::new(topic.as_str(), engine.store(), &this.monitors[first_monitor..]);
                this.sinks.insert(topic.clone(), Arc::new(TopicSink(publisher.add_destination(topic.as_str(), keys))));
            }
            this.publishers.push(publisher);
        }
        Ok(this)
    }

    /// Must finish before handlers run, because it decides which keys they can publish.
    pub(crate) async fn load_naming(&self) -> Result<(), Failure> {
        for monitor in &self.monitors {
            monitor.load_naming().await.map_err(|error| Failure::new(Exit::TryAgain, error.to_string()))?;
        }
        Ok(())
    }

    /// Must finish before handlers run, because another consumer may have processed their queued records.
    pub(crate) async fn attach(&mut self, endpoints: &[EndpointConfig]) -> Result<(), Failure> {
        for config in endpoints {
            let monitors =
                Vec::from_iter(self.monitors.iter().filter(|it| it.options().endpoint == config.name).cloned());
            if !monitors.is_empty() {
                let endpoint = KafkaEndpoint { config: config.clone(), monitors };
                endpoint.attach().await.map_err(|error| Failure::new(Exit::TryAgain, error.to_string()))?;
                self.endpoints.push(endpoint);
            }
        }
        Ok(())
    }

    fn add_status(&mut self, name: &str) -> ConnectorStatus {
        let status = ConnectorStatus::new(name, "Kafka");
        self.statuses.push(status.clone());
        status
    }
}

/// `monitors` are those of one endpoint.
fn offsets_check(monitors: &[Arc<Monitor>]) -> HealthCheck {
    let endpoint = &monitors[0].options().endpoint;
    let mut problems = Vec::from_iter(monitors.iter().flat_map(|it| it.report().problems).map(|problem| problem.text));
    problems.dedup();
    let reason = (!problems.is_empty()).then(|| problems.join(". "));
    HealthCheck { name: format!("offsets {endpoint}"), ok: reason.is_none(), needed: false, reason }
}

impl Part for KafkaConnectors {
    fn health(&self) -> Option<HealthProbe> {
        let statuses = self.statuses.clone();
        let monitors = self.monitors.clone();
        Some(Box::new(move || {
            let by_endpoint = monitors.chunk_by(|left, right| left.options().endpoint == right.options().endpoint);
            statuses.iter().map(health_check).chain(by_endpoint.map(offsets_check)).collect()
        }))
    }

    fn start(self: Box<Self>, stop: &Stop) -> Result<Vec<StopStep>, Failure> {
        let mut tasks = ConnectorTasks::new(stop);
        for monitor in self.monitors {
            tasks.spawn_reader(|shutdown| monitor.run(shutdown));
        }
        for source in self.sources {
            tasks.spawn_reader(|shutdown| run_connector(source, Arc::clone(&self.ingress), shutdown));
        }
        for publisher in self.publishers {
            tasks.spawn_publisher(|shutdown| publisher.run(shutdown));
        }
        for endpoint in self.endpoints {
            // A publisher's task ends after the worker has stopped.
            tasks.spawn_publisher(|shutdown| {
                Box::pin(async move {
                    shutdown.await;
                    endpoint.finish().await;
                })
            });
        }
        Ok(vec![tasks.into_stop_step("Kafka")])
    }
}
