//! The values that the host's other components supply.

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use sprag_api::offsets::SourceOffsets;
use sprag_core::ids::EntityName;
use sprag_worker::signal::{CountersByEndpoint, Signals};

use crate::exports::Exports;

/// Counts of handler reloads, by result.
#[derive(Debug, Default)]
pub struct Changes {
    pub loaded: AtomicU64,
    pub replaced: AtomicU64,
    pub refused: AtomicU64,
    pub removed: AtomicU64,
}

/// A webhook's signals since the start.
#[derive(Debug, Clone)]
pub struct Hook {
    pub name: String,
    pub told: u64,
    pub dropped: u64,
    /// Failed delivery attempts.
    pub failures: u64,
    pub waiting: u64,
}

/// The embedded engine's statistics.
#[derive(Debug, Clone, Default)]
pub struct Engine {
    pub file_bytes: u64,
    pub log_bytes: u64,
    /// The part of the file that holds data and counts towards the limit.
    pub used_bytes: u64,
    pub limit_bytes: Option<u64>,
    /// Sends are being refused because of the limit.
    pub is_full: bool,
    pub refused_sends: u64,
    /// Commands that wait for the writer.
    pub queued: u64,
    pub commits: u64,
    pub commands: u64,
    pub checkpoints: u64,
    pub last_commit: Duration,
    /// A write failure has made the engine read-only.
    pub is_closed: bool,
    pub operations: Vec<BrokerOperation>,
    /// Service Bus Standard credits that the operations cost.
    pub credits: u64,
}

/// The engine's storage forecast. A value that is unknown has no series.
#[derive(Debug, Clone, Default)]
pub struct Storage {
    pub bytes_per_second: Option<f64>,
    pub full_in: Option<Duration>,
    /// Completed events that were dropped to make room.
    pub dropped_events: u64,
}

/// Totals for one kind of request from the embedded broker's network clients.
#[derive(Debug, Clone)]
pub struct BrokerOperation {
    pub kind: &'static str,
    pub calls: u64,
    pub throttled: u64,
}

/// The number of incoming webhook requests that had one result.
#[derive(Debug, Clone)]
pub struct IngressCount {
    pub ingress: String,
    pub result: &'static str,
    pub count: u64,
}

/// The inputs of a snapshot.
pub struct Sources {
    pub signals: Signals,
    pub counters: Arc<CountersByEndpoint>,
    pub changes: Arc<Changes>,
    pub exports: Arc<Exports>,
    pub engine: Arc<dyn Fn() -> Option<Engine> + Send + Sync>,
    pub storage: Arc<dyn Fn() -> Storage + Send + Sync>,
    pub hooks: Arc<dyn Fn() -> Vec<Hook> + Send + Sync>,
    pub ingress: Arc<dyn Fn() -> Vec<IngressCount> + Send + Sync>,
    /// Throttling responses received from all remote namespaces.
    pub throttled: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Messages that matched no subscription, by topic.
    pub unmatched: Arc<dyn Fn() -> Vec<(EntityName, u64)> + Send + Sync>,
    /// The sources on Kafka.
    pub offsets: Arc<dyn Fn() -> Vec<SourceOffsets> + Send + Sync>,
    pub version: &'static str,
}
