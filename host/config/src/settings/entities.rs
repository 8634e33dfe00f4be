//! The queues, topics and subscriptions of the host's engine.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Deserialize;
use sprag_core::ids::EntityName;
use sprag_embedded::{EntityStatus, FilterSpec, RuleSpec};

use crate::schema::{duration, name, one_of, size};

const STATUSES: &[&str] = &["active", "disabled", "send-disabled", "receive-disabled"];

/// A queue, or a subscription, whose resolved name is `topic/subscription`. Skipped fields apply to only one of them.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
pub struct Queue {
    /// Name of the queue, or of the subscription within its topic.
    #[schemars(transform = name, example = &"orders")]
    pub name: EntityName,
    /// Require a session id on every message. Each session is processed in order. Default: true if an endpoint reads
    /// it; otherwise false for a new one, and unchanged for an existing one.
    #[serde(default)]
    #[schemars(with = "Option<bool>", example = false)]
    pub requires_session: bool,
    /// How long a message or session stays locked without renewal.
    #[schemars(transform = duration("1s", "5m"), extend("default" = "30s"))]
    pub lock_duration: Duration,
    /// Maximum deliveries before a message is dead-lettered.
    #[schemars(range(min = 1, max = 2_000), extend("default" = 10))]
    pub max_delivery_count: u32,
    /// Message time to live. Default: unlimited.
    #[schemars(transform = duration("1s", "3650d"), example = &"14d")]
    pub ttl: Option<Duration>,
    /// Dead-letter expired messages instead of discarding them.
    #[schemars(extend("default" = true))]
    pub dead_letter_on_expiry: bool,
    /// Total message size at which new messages are rejected. Default: only the host's `max_size` applies.
    #[schemars(transform = size("1KiB", "16TiB"), example = &"1GiB")]
    pub max_size: Option<u64>,
    /// Enable or disable sending and receiving. Stored messages are kept.
    #[schemars(with = "String", transform = one_of(STATUSES), extend("default" = "active"))]
    pub status: EntityStatus,
    /// Forward messages to this queue or topic, over at most four hops. Incompatible with `requires_session`.
    #[schemars(transform = name, example = &"invoices")]
    pub forward_to: Option<EntityName>,
    /// Forward dead letters to this queue or topic.
    #[schemars(transform = name, example = &"invoices")]
    pub forward_dead_letters_to: Option<EntityName>,
    /// Free text shown by administration clients.
    #[schemars(length(max = 1_024), example = &"owned by billing")]
    pub user_metadata: Option<String>,
    #[serde(skip)]
    pub duplicate_window: Option<Duration>,
    #[serde(skip)]
    pub max_message_size: u64,
    #[serde(skip)]
    pub filter: Option<FilterSpec>,
    #[serde(skip)]
    pub rules: Vec<RuleSpec>,
    /// Whether the configuration states `requires_session`.
    #[serde(skip)]
    pub has_sessions_key: bool,
    /// Whether the configuration states `max_message_size`.
    #[serde(skip)]
    pub has_size_key: bool,
}

#[derive(Debug, Clone, Deserialize, JsonSchema)]
pub struct Topic {
    /// Name that senders use.
    #[schemars(transform = name, example = &"shop")]
    pub name: EntityName,
    /// Discard a message if the same message id was sent within this window. Default: off.
    #[schemars(transform = duration("20s", "7d"), example = &"10m")]
    pub duplicate_window: Option<Duration>,
    /// Maximum message time to live for all subscriptions. Default: unlimited.
    #[schemars(transform = duration("1s", "3650d"), example = &"14d")]
    pub ttl: Option<Duration>,
    /// Maximum body size. The preset of an [[ingress]] raises the default to its provider's limit.
    #[schemars(transform = size("1KiB", "100MiB"), extend("default" = "1MiB"))]
    pub max_message_size: u64,
    /// Total message size at which new messages are rejected. Default: only the host's `max_size` applies.
    #[schemars(transform = size("1KiB", "16TiB"), example = &"1GiB")]
    pub max_size: Option<u64>,
    /// Enable or disable sending and receiving. Stored messages are kept.
    #[schemars(with = "String", transform = one_of(STATUSES), extend("default" = "active"))]
    pub status: EntityStatus,
    /// Free text shown by administration clients.
    #[schemars(length(max = 1_024), example = &"owned by billing")]
    pub user_metadata: Option<String>,
    #[serde(skip)]
    pub subscriptions: Vec<Queue>,
    /// Whether the configuration states `max_message_size`.
    #[serde(skip)]
    pub has_size_key: bool,
}
