//! A RabbitMQ broker, its exchanges, and a source on it.

use std::{fmt, path::PathBuf, time::Duration};

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use sprag_core::{format::Selector, ids::EntityName};
use sprag_rabbitmq::mapping::RoutingKey;

use crate::{
    schema::{duration, name, one_of, secret, size, text_or_false},
    secrets::SecretFile,
};

const EXCHANGE_TYPES: &[&str] = &["topic", "direct", "fanout", "headers"];

#[derive(Clone, Deserialize, JsonSchema)]
pub struct RabbitMq {
    /// amqp://USER:PASSWORD@HOST:5672/VHOST, or amqps:// for TLS. Percent-encode special characters. For a
    /// cluster, list its nodes: HOST1:5672,HOST2:5672.
    #[schemars(transform = secret, example = &"env:RABBITMQ_URL")]
    pub url: String,
    #[serde(skip)]
    pub url_file: Option<SecretFile>,
    /// PEM files with CA certificates to trust in addition to the system's.
    #[schemars(example = ["ca.pem"])]
    pub ca_files: Vec<PathBuf>,
    /// Heartbeat timeout in whole seconds, which detects dead connections.
    #[schemars(transform = duration("1s", "5m"), extend("default" = "10s"))]
    pub heartbeat: Duration,
    /// Maximum unacknowledged messages per source.
    #[schemars(range(min = 1, max = 65_535), extend("default" = 1_000))]
    pub prefetch: u16,
    /// Exchanges that handlers can publish to.
    #[schemars(example = json!([{ "name": "payments" }]))]
    pub exchanges: Vec<Exchange>,
}

/// Omits the URL, which is a secret.
impl fmt::Debug for RabbitMq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RabbitMq").field("exchanges", &self.exchanges).finish_non_exhaustive()
    }
}

#[derive(Debug, Clone, Deserialize, JsonSchema)]
pub struct Exchange {
    /// Name that handlers publish to.
    #[schemars(transform = name, example = &"payments")]
    pub name: EntityName,
    /// Name on RabbitMQ. "" is the default exchange, which delivers to the queue in the routing key. Default: `name`.
    #[serde(default)]
    #[schemars(with = "Option<String>", length(min = 0), example = &"Shop:PaymentReceived")]
    pub exchange: String,
    /// Type with which `sprag topology apply` creates the exchange. A name with a colon defaults to "fanout".
    #[serde(rename = "type")]
    #[schemars(transform = one_of(EXCHANGE_TYPES), extend("default" = "topic"))]
    pub kind: String,
    /// May contain {type}, {session} and {PROPERTY}. Default: "{type}", or `name` on the default exchange.
    #[serde(rename = "routing_key")]
    #[schemars(length(min = 0), example = &"payments.{type}")]
    pub(crate) template: Option<String>,
    #[serde(skip)]
    pub routing_key: RoutingKey,
    /// Keep a message that reaches no queue in the outbox. If false, RabbitMQ discards it.
    #[schemars(extend("default" = true))]
    pub mandatory: bool,
}

/// The RabbitMQ queue that feeds an endpoint's source.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
pub struct RabbitSource {
    #[serde(skip)]
    pub transport: String,
    #[serde(skip)]
    pub queue: String,
    /// RabbitMQ and Kafka: a header, `rabbitmq.routing_key` or a JSON path that holds the session id. Required on
    /// RabbitMQ, where `false` means no sessions. Default on Kafka: the record's key.
    #[serde(rename = "session_from")]
    #[schemars(transform = text_or_false, example = &"$.customerId")]
    pub(crate) selector: Option<String>,
    #[serde(skip)]
    pub session_from: Option<Selector>,
    /// RabbitMQ, Kafka and connector mode: stop consuming while this many stored messages wait to be processed.
    /// Default: 10,000, and more if one tenant could hold up the others (docs/run/concurrency.md).
    #[schemars(range(min = 1, max = 1_000_000_000), example = 10_000)]
    pub max_backlog: Option<u64>,
    /// RabbitMQ and Kafka: the limit for a message with its headers. A larger one moves to the RabbitMQ queue
    /// QUEUE.sprag-oversized, or becomes a dead letter on Kafka.
    #[schemars(transform = size("1KiB", "100MiB"), extend("default" = "16MiB"))]
    pub max_message_size: u64,
    /// RabbitMQ only: type with which `sprag topology apply` creates the queue.
    #[schemars(transform = one_of(&["quorum", "classic"]), extend("default" = "quorum"))]
    pub queue_type: String,
    /// Whether the configuration states `queue_type`.
    #[serde(skip)]
    pub has_queue_type_key: bool,
    /// RabbitMQ only: bindings that `sprag topology apply` creates for the queue.
    #[schemars(example = json!([{ "exchange": "payments" }]))]
    pub bindings: Vec<Binding>,
}

#[derive(Debug, Clone, Deserialize, JsonSchema)]
pub struct Binding {
    /// Name of the exchange on RabbitMQ.
    #[schemars(transform = name, example = &"payments")]
    pub exchange: String,
    /// Type with which a missing exchange is created, unless it is listed in `exchanges`. The default is as there.
    #[serde(rename = "type")]
    #[schemars(transform = one_of(EXCHANGE_TYPES), extend("default" = "topic"))]
    pub kind: String,
    /// Binding key, or a pattern on a topic exchange. Required for a direct exchange.
    #[schemars(length(min = 0), extend("default" = "#"))]
    pub routing_key: String,
}
