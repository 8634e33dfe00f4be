//! An endpoint and its inbox.

use std::{collections::BTreeMap, time::Duration};

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use sprag_core::{
    circuit,
    format::FormatConfig,
    ids::{EndpointName, EntityName, EventType, HandlerName},
    retry::RetryPolicy,
};
use sprag_worker::{limits::Limits, nimbus::routing_keys::RoutingKey};

use super::{
    kafka::KafkaSource,
    rabbitmq::RabbitSource,
    source::{Remote, ServiceBusSource},
    store::StoreRef,
};
use crate::schema::{duration, integer_or_auto, name, table_or_bool};

/// Skipped fields are resolved from the other keys of `[[endpoint]]`.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
pub struct Endpoint {
    /// Endpoint name. Its state, inbox and timers are stored under it.
    #[schemars(transform = name, example = &"billing")]
    pub name: EndpointName,
    /// Maximum concurrent sessions on each host, or concurrent messages if the source has no sessions. `"auto"` starts
    /// another whenever a run waits for a response. Default: 64, and up to 1,024 while workflows' steps wait
    /// (docs/run/concurrency.md).
    #[schemars(with = "Option<u32>", range(min = 1, max = 4_096), transform = integer_or_auto, example = 64)]
    pub concurrency: Option<Concurrency>,
    /// Maximum messages of one session that are fetched and committed together. 1 turns batching off.
    #[schemars(range(min = 1, max = 1_000), extend("default" = 256))]
    pub max_batch: u32,
    /// Handlers to use. Required if there are several endpoints. Default: all handlers.
    #[serde(default)]
    #[schemars(with = "Option<Vec<String>>", length(min = 1), transform = name, example = ["payment"])]
    pub handlers: Vec<HandlerName>,
    /// Deduplication: record processed messages so that duplicates are skipped. A table, `true` or `false`. With the
    /// NimBus topology, the default is false.
    #[schemars(transform = table_or_bool, example = json!({ "retention": "7d" }), extend("default" = true))]
    pub inbox: Option<Inbox>,
    /// Store for event history, actions, outbox and handler state: `embedded`, `memory` (see `allow_volatile`) or the
    /// NAME of a [store.NAME]. Default: the host's `engine`.
    #[serde(default)]
    #[schemars(with = "Option<String>", transform = name, example = &"embedded")]
    pub store: StoreRef,
    /// Data that the endpoint may leave behind after a change of its name, stores, source or ids. The host's refusal
    /// prints the entry to add (docs/run/renaming.md). Default: none.
    #[serde(default)]
    #[schemars(with = "Option<Vec<String>>", example = ["endpoint:invoices"])]
    pub start_without: Vec<String>,
    /// Confirm that no other host will serve this endpoint. Required for a shared source with a store in this host.
    #[schemars(extend("default" = false))]
    pub single_host: bool,
    /// Let `sprag run` use an in-memory store or inbox, whose data is lost when the host stops.
    #[schemars(extend("default" = false))]
    pub allow_volatile: bool,
    /// Queues, topics and exchanges that handlers may publish to, on any broker (docs/connect/publishing.md).
    /// Default: all.
    #[schemars(transform = name, example = ["invoices"])]
    pub publish: Option<Vec<EntityName>>,
    /// Queues on the source's broker that a request may name for its reply, whatever `publish` allows. `*` matches any
    /// text (docs/connect/publishing.md). Default: none.
    #[serde(default)]
    #[schemars(with = "Option<Vec<String>>", transform = name, example = ["amq.gen-*"])]
    pub reply_queues: Vec<String>,
    /// Message types that clients may run as read-only queries (docs/api.md). Default: none.
    #[serde(default)]
    #[schemars(with = "Option<Vec<String>>", transform = name, example = ["InvoiceStatus"])]
    pub queries: Vec<EventType>,
    /// Maximum concurrent queries on each host. Others wait up to 2 s and are then rejected.
    #[schemars(range(min = 1, max = 64), extend("default" = 16))]
    pub query_concurrency: u32,
    /// Queue or topic on the same broker that receives each outcome in the NimBus Resolver format. Default: `Resolver`
    /// with the NimBus topology, otherwise none.
    #[schemars(transform = name, example = &"Resolver")]
    pub resolver: Option<EntityName>,
    /// Obey the NimBus Manager's resubmit, skip and handoff commands. They are unsigned, so anyone who can send to the
    /// source can issue them. When off, they are logged and ignored.
    #[schemars(extend("default" = false))]
    pub nimbus_commands: bool,
    /// Number of runs interrupted by a host crash before the event fails as `host-ended`.
    #[schemars(range(min = 1, max = 100), extend("default" = 3))]
    pub host_ended_limit: u32,
    /// Also store completed events' messages for `retention.bodies`, so that they can be viewed, exported and run
    /// again.
    #[schemars(extend("default" = false))]
    pub keep_bodies: bool,
    /// Delete the oldest completed events while the embedded engine uses over 75% of `max_size`, to keep room for new
    /// messages. Inbox records and unresolved work stay (docs/run/retention.md).
    #[schemars(extend("default" = false))]
    pub drop_history_when_full: bool,
    /// The queue or subscription to receive from.
    #[serde(skip, default = "unresolved_source")]
    pub source: EntityName,
    /// Service Bus in direct mode.
    #[serde(skip)]
    pub remote: Option<Remote>,
    /// Service Bus in connector mode.
    #[serde(skip)]
    pub servicebus: Option<ServiceBusSource>,
    #[serde(skip)]
    pub rabbitmq: Option<RabbitSource>,
    #[serde(skip)]
    pub kafka: Option<KafkaSource>,
    #[serde(skip)]
    pub retry: Option<RetryPolicy>,
    #[serde(skip)]
    pub has_publish_format: bool,
    /// It may publish to RabbitMQ, but states no format. Only a configuration for the upgrade has such an endpoint.
    #[serde(skip)]
    pub lacks_publish_format: bool,
    /// False in the short form.
    #[serde(skip)]
    pub has_source_key: bool,
    /// The keys that the configuration states in `inbox`, with their text. `None` if it omits `inbox`.
    #[serde(skip)]
    pub inbox_keys: Option<BTreeMap<String, String>>,
    #[serde(skip)]
    pub formats: FormatConfig,
    #[serde(skip)]
    pub circuit: Option<circuit::Settings>,
    #[serde(skip)]
    pub limits: Limits,
    #[serde(skip)]
    pub routing_keys: Vec<RoutingKey>,
}

pub(crate) fn unresolved_source() -> EntityName {
    "".into()
}

#[derive(Debug, Clone, Deserialize, JsonSchema)]
pub struct Inbox {
    /// Default: the endpoint's `store`, so that records commit atomically with state. A separate store requires mode
    /// `record`.
    #[serde(default)]
    #[schemars(with = "Option<String>", transform = name, example = &"embedded")]
    pub store: StoreRef,
    /// `record` checks before a run and records after success. `transaction` also commits the handler's SQL with the
    /// record. `lease` also prevents concurrent runs of duplicates on sources without sessions. Default: `lease`
    /// on such a source, unless the inbox has a separate `store`; otherwise `record`.
    #[serde(default)]
    #[schemars(with = "Option<Mode>", example = &"record")]
    pub mode: Mode,
    /// Mode `lease` only: how long a crashed host's lease delays other hosts. Running handlers renew it.
    #[schemars(transform = duration("1s", "1d"), extend("default" = "30s"))]
    pub lease: Duration,
    /// How long after a message's success its duplicates may arrive and still be detected. The preset of an [[ingress]]
    /// raises the default to the period in which its provider can resend an event.
    #[schemars(transform = duration("1m", "3650d"), extend("default" = "7d"))]
    pub retention: Duration,
    /// Longest time between purges of old records. They are also purged ten times per `retention`.
    #[schemars(transform = duration("1s", "30d"), extend("default" = "1h"))]
    pub cleanup_interval: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    #[default]
    Record,
    Transaction,
    Lease,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Concurrency {
    Auto,
    #[serde(untagged)]
    Fixed(u32),
}

impl Endpoint {
    /// The explicit `concurrency`, or else the default for sessions that are not waiting for a response.
    pub fn base_concurrency(&self) -> u32 {
        match self.concurrency {
            Some(Concurrency::Fixed(number)) => number,
            Some(Concurrency::Auto) | None => 64,
        }
    }

    /// The inbox's store, if it differs from the endpoint's.
    pub fn inbox_beside(&self) -> Option<&StoreRef> {
        self.inbox.as_ref().map(|inbox| &inbox.store).filter(|store| **store != self.store)
    }

    /// Whether the configuration states this key of `inbox`.
    pub fn has_inbox_key(&self, key: &str) -> bool {
        self.inbox_keys.as_ref().is_some_and(|keys| keys.contains_key(key))
    }

    /// Describes the data that is held only in memory.
    pub fn volatile(&self) -> Option<&'static str> {
        let in_memory = |store: &StoreRef| matches!(store, StoreRef::Memory(_));
        match (in_memory(&self.store), self.inbox.as_ref().is_some_and(|inbox| in_memory(&inbox.store))) {
            (true, _) => Some("its records, its outbox and its handlers' state"),
            (false, true) => Some("its inbox"),
            (false, false) => None,
        }
    }

    /// Whether a connector fills the source from a remote broker.
    pub fn has_connector(&self) -> bool {
        self.rabbitmq.is_some() || self.kafka.is_some() || self.servicebus.is_some()
    }

    pub fn has_sql(&self) -> bool {
        self.inbox.as_ref().is_some_and(|inbox| inbox.mode == Mode::Transaction)
    }

    /// The entity that the endpoint reads on Service Bus, in either mode.
    pub fn service_bus_entity(&self) -> Option<(&EntityName, &Remote)> {
        match &self.servicebus {
            Some(source) => Some((&source.queue, &source.remote)),
            None => Some((&self.source, self.remote.as_ref()?)),
        }
    }

    pub fn transport(&self) -> Option<&str> {
        self.remote.as_ref().map(|remote| remote.transport.as_str())
    }
}
