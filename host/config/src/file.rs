//! The sections of the file, its schema, and the order in which the sections are resolved.

use std::{collections::BTreeMap, sync::LazyLock};

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use crate::{
    config::Config,
    document::Node,
    schema::{self, SchemaKey},
    sections::{
        endpoint, entities, handler, handler_service, host, identity, ingress, schedule, servicebus, store, telemetry,
        tracking, webhook,
    },
    settings::{host::Embedded, kafka::Kafka, rabbitmq::RabbitMq},
};

/// # sprag.toml
/// Configuration of a Sprag host. `sprag check` also verifies durations, sizes, secrets and references to other keys.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct File {
    /// Host process settings.
    host: host::HostSection,
    /// Retention of event data. Each inbox has its own `retention`.
    #[serde(with = "tracking::Retention")]
    retention: sprag_worker::Keep,
    /// OpenID Connect authentication for the HTTP API, in addition to Sprag's own tokens.
    oidc: Option<identity::OidcSection>,
    /// Network access for Azure Service Bus clients. Always on in `sprag dev`; `sprag run` requires this section.
    embedded: Embedded,
    /// A queue in the host's engine.
    queue: Vec<entities::QueueSection>,
    /// A topic in the host's engine. Each subscription receives a copy of the messages that match its filter.
    topic: Vec<entities::TopicSection>,
    /// An Azure Service Bus namespace or compatible broker. Sources select it with `transport`.
    servicebus: BTreeMap<String, servicebus::ServiceBusSection>,
    /// A RabbitMQ virtual host. Sources select it with `transport` (docs/connect/rabbitmq.md).
    rabbitmq: BTreeMap<String, RabbitMq>,
    /// A Kafka cluster. Sources select it with `transport` (docs/connect/kafka.md).
    kafka: BTreeMap<String, Kafka>,
    /// A database. Endpoints select it with `store`.
    store: BTreeMap<String, store::StoreSection>,
    /// An endpoint receives messages from one source and runs handlers on them. A single one needs only a `name`.
    endpoint: Vec<endpoint::EndpointSection>,
    /// Optional settings for the handler with this file name.
    handler: BTreeMap<String, handler::HandlerSection>,
    /// Receive signed webhooks at POST /ingress/NAME (docs/connect/incoming-webhooks.md).
    ingress: Vec<ingress::IngressSection>,
    /// Send a message at recurring times (docs/connect/schedules.md).
    schedule: Vec<schedule::ScheduleSection>,
    /// Send notifications to a URL, queue or topic (docs/run/monitoring.md).
    webhook: Vec<webhook::WebhookSection>,
    /// OTLP export of traces and metrics. Off unless a collector is set here or in OTEL_* variables
    /// (docs/run/monitoring.md).
    telemetry: telemetry::TelemetrySection,
}

static SCHEMA: LazyLock<Value> = LazyLock::new(schema::derive::<File>);

/// The text of `docs/sprag.schema.json`.
pub fn json_schema() -> String {
    format!("{:#}\n", *SCHEMA)
}

/// The table whose keys are the file's sections.
pub(crate) fn root_key() -> SchemaKey {
    SchemaKey::root(&SCHEMA)
}

impl File {
    /// Resolves each section after the sections that it can refer to.
    pub(crate) fn resolve(self, root: &Node<'_>) -> Config {
        let mut config = Config {
            file: None,
            text: String::new(),
            host: self.host.resolve(&root.get("host")),
            keep: tracking::check_retention(self.retention, &root.get("retention")),
            oidc: self.oidc.map(|oidc| oidc.resolve(&root.get("oidc"))),
            embedded: self.embedded.resolve(&root.get("embedded")),
            queues: root.get("queue").items().iter().zip(self.queue).map(|(node, it)| it.resolve(node)).collect(),
            topics: root.get("topic").items().iter().zip(self.topic).map(|(node, it)| it.resolve(node)).collect(),
            servicebus: BTreeMap::new(),
            namespaces: root.get("servicebus").names().into_iter().map(str::to_owned).collect(),
            rabbitmq: BTreeMap::new(),
            kafka: BTreeMap::new(),
            stores: BTreeMap::new(),
            endpoints: Vec::new(),
            handlers: BTreeMap::new(),
            posted_services: BTreeMap::new(),
            ingresses: Vec::new(),
            webhooks: Vec::new(),
            schedules: Vec::new(),
            telemetry: self.telemetry.resolve(&root.get("telemetry")),
            source_warnings: Vec::new(),
        };
        entities::check_names(root, &config);
        let is_online = !root.document.is_offline;
        for (name, section) in self.servicebus.into_iter().filter(|_| is_online) {
            config.servicebus.extend(section.resolve(&root.get("servicebus").entry(&name)).map(|it| (name, it)));
        }
        for (name, section) in self.store {
            config.stores.extend(section.resolve(&root.get("store").entry(&name), &name).map(|it| (name, it)));
        }
        config.host.engine = store::resolve_engine(root, &config);
        for (name, section) in self.rabbitmq {
            let broker = section.resolve(&name, root, &config);
            config.rabbitmq.insert(name, broker);
        }
        for (name, section) in self.kafka {
            let cluster = section.resolve(&name, root, &config);
            config.kafka.insert(name, cluster);
        }
        for (node, section) in root.get("endpoint").items().iter().zip(self.endpoint) {
            let endpoint = section.resolve(node, root, &mut config);
            config.endpoints.push(endpoint);
        }
        endpoint::check_handler_lists(root, &config);
        for (node, endpoint) in root.get("endpoint").items().iter().zip(&config.endpoints) {
            endpoint.check_destinations(node, &config);
        }
        for (node, endpoint) in root.get("endpoint").items().iter().zip(&mut config.endpoints) {
            endpoint.check_publish_format(node, &config.rabbitmq);
        }
        for (node, section) in root.get("ingress").items().iter().zip(self.ingress) {
            let ingress = section.resolve(node, &mut config);
            config.ingresses.extend(ingress);
        }
        for (name, section) in self.handler {
            let handler = section.resolve(&root.get("handler").entry(&name), &name, &config);
            config.handlers.insert(name.into(), handler);
        }
        handler_service::assign_endpoints(root, &mut config);
        for (node, section) in root.get("schedule").items().iter().zip(self.schedule) {
            config.schedules.extend(section.resolve(node, &config));
        }
        for (node, section) in root.get("webhook").items().iter().zip(self.webhook).filter(|_| is_online) {
            config.webhooks.extend(section.resolve(node, root, &config));
        }
        config
    }
}
