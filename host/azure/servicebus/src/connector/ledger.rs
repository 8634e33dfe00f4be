//! The messages that are stored in the engine, and that the broker may still deliver.
//!
//! The ledger is the connector's position, so it commits with each batch. It recognises a redelivery without the
//! message's id or the inbox.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_core::{
    ids::{EntityName, SequenceNumber},
    message::Delivery,
    run::Version,
};
use sprag_engine::{POSITIONS, PositionWrite};
use sprag_store::Store;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::{error::SourceError, queue::SourceQueue};

const PRUNE_INTERVAL: Duration = Duration::from_secs(60);
/// How long pruning may delay a takeover.
const BRIEF_PRUNE: Duration = Duration::from_secs(1);

/// Has the enqueue time, because a queue that is created again reuses its sequence numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    sequence: i64,
    enqueued_at: i64,
}

impl Entry {
    pub(super) fn of(delivery: &Delivery) -> Self {
        Self { sequence: delivery.sequence.0, enqueued_at: delivery.enqueued_at.0 }
    }
}

pub(super) struct Ledger {
    store: Arc<dyn Store>,
    /// In [`POSITIONS`]. The value has two big-endian numbers per entry.
    key: String,
    version: Mutex<Version>,
    entries: Mutex<BTreeSet<Entry>>,
}

impl Ledger {
    /// `target` is the engine's queue.
    pub(super) fn new(store: Arc<dyn Store>, target: &EntityName) -> Self {
        Self { store, key: format!("servicebus/{target}"), version: Mutex::default(), entries: Mutex::default() }
    }

    pub(super) async fn load(&self) -> Result<(), SourceError> {
        let Some(row) = self.store.state_get(&POSITIONS.into(), &self.key).await? else { return Ok(()) };
        let (numbers, _) = row.value.as_chunks::<8>();
        let (pairs, _) = numbers.as_chunks::<2>();
        let entries = pairs.iter().map(|[sequence, enqueued_at]| Entry {
            sequence: i64::from_be_bytes(*sequence),
            enqueued_at: i64::from_be_bytes(*enqueued_at),
        });
        *self.entries.lock() = entries.collect();
        *self.version.lock() = row.version;
        Ok(())
    }

    /// The write that commits with a batch.
    pub(super) fn write_with(&self, batch: &[Entry]) -> PositionWrite {
        let mut value = Vec::new();
        for entry in self.entries.lock().iter().chain(batch) {
            value.extend_from_slice(&entry.sequence.to_be_bytes());
            value.extend_from_slice(&entry.enqueued_at.to_be_bytes());
        }
        PositionWrite { key: self.key.clone(), version: *self.version.lock(), value: value.into() }
    }

    /// Reads the version of this host's last write. If it is another host's, the lease rejects the next batch.
    pub(super) async fn refresh_version(&self) -> Result<(), SourceError> {
        let row = self.store.state_get(&POSITIONS.into(), &self.key).await?;
        *self.version.lock() = row.map(|row| row.version).unwrap_or_default();
        Ok(())
    }

    /// The messages must be durable, because their redeliveries are completed without being stored.
    pub(super) fn add(&self, stored: Vec<Entry>) {
        self.entries.lock().extend(stored);
    }

    pub(super) fn contains(&self, entry: Entry) -> bool {
        self.entries.lock().contains(&entry)
    }

    pub(super) fn remove(&self, entry: Entry) {
        self.entries.lock().remove(&entry);
    }

    /// Removes the entries whose completion succeeded without this host seeing the confirmation.
    pub(super) async fn keep_pruning(self: Arc<Self>, queue: SourceQueue) {
        loop {
            let old = self.entries.lock().clone();
            sleep(PRUNE_INTERVAL).await;
            if let Err(error) = self.prune(&queue, old).await {
                debug!(queue = %queue.name, %error, "cannot prune the connector's position; retrying later");
            }
        }
    }

    /// Each lease leaves its last batch behind, so a crash loop would otherwise grow the ledger without bound.
    pub(super) async fn prune_briefly(&self, queue: &SourceQueue) {
        let all = self.entries.lock().clone();
        let result = timeout(BRIEF_PRUNE, self.prune(queue, all)).await;
        if !matches!(result, Ok(Ok(()))) {
            debug!(queue = %queue.name, ?result, "cannot finish pruning the connector's position; retrying later");
        }
    }

    /// Removes candidates up to the first that the broker still has.
    async fn prune(&self, queue: &SourceQueue, candidates: BTreeSet<Entry>) -> Result<(), SourceError> {
        let mut next_on_broker = i64::MIN;
        for entry in candidates {
            if self.contains(entry) && entry.sequence >= next_on_broker {
                let next = queue.peek(SequenceNumber(entry.sequence), 1).await?.pop();
                let next = next.map(|next| Entry { sequence: next.sequence.0, enqueued_at: next.enqueued_at.0 });
                if next == Some(entry) {
                    break;
                }
                next_on_broker = next.map_or(i64::MAX, |next| next.sequence);
            }
            self.remove(entry);
        }
        Ok(())
    }
}

/// Whether the broker still has a message that a connector has stored in `target`. `store` is the engine's.
pub async fn has_uncompleted(
    store: Arc<dyn Store>,
    target: &EntityName,
    queue: &SourceQueue,
) -> Result<bool, SourceError> {
    let ledger = Ledger::new(store, target);
    ledger.load().await?;
    let all = ledger.entries.lock().clone();
    ledger.prune(queue, all).await?;
    Ok(!ledger.entries.lock().is_empty())
}
