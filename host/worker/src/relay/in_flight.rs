//! The batches that a relay is sending, and whether a target has room for another.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use sprag_core::limits;
use sprag_store::OutboxRow;
use tokio::task::{self, JoinError, JoinSet};
use tracing::error;

/// A claim ends at this size. No more is claimed for a target while as much is being sent to it.
pub(super) const BATCH_BYTES: u32 = 4 << 20;
/// The rows in progress for one sink, as a multiple of a claim's.
const MAX_FULL_CLAIMS: usize = 16;
/// Each batch renews its own claims. One unconfirmed message keeps it open, so this exceeds their limit on RabbitMQ.
const MAX_BATCHES: usize = 256;

pub(super) fn size(row: &OutboxRow) -> usize {
    row.message.body.len() + limits::header_size(&row.message)
}

/// The unfinished part of a batch. Only that counts, so that one stuck queue does not stop a whole exchange.
pub(super) struct Load {
    target: usize,
    rows: AtomicUsize,
    bytes: AtomicUsize,
}

impl Load {
    pub(super) fn new(target: usize, rows: &[OutboxRow]) -> Arc<Self> {
        let bytes = AtomicUsize::new(rows.iter().map(size).sum());
        Arc::new(Self { target, rows: AtomicUsize::new(rows.len()), bytes })
    }

    pub(super) fn subtract(&self, finished: &[OutboxRow]) {
        self.rows.fetch_sub(finished.len(), Relaxed);
        self.bytes.fetch_sub(finished.iter().map(size).sum(), Relaxed);
    }
}

#[derive(Default)]
pub(super) struct InFlight {
    tasks: JoinSet<()>,
    loads: HashMap<task::Id, Arc<Load>>,
}

impl InFlight {
    pub(super) fn spawn(&mut self, load: Arc<Load>, send: impl Future<Output = ()> + Send + 'static) -> task::Id {
        let id = self.tasks.spawn(send).id();
        self.loads.insert(id, load);
        id
    }

    pub(super) fn count(&self) -> usize {
        self.loads.len()
    }

    pub(super) fn contains(&self, id: task::Id) -> bool {
        self.loads.contains_key(&id)
    }

    pub(super) fn has_room(&self, target: usize, is_sink: bool, claim_size: u32) -> bool {
        let loads = || self.loads.values().filter(|load| load.target == target);
        let max_batches = if is_sink { MAX_BATCHES } else { 1 };
        let rows: usize = loads().map(|load| load.rows.load(Relaxed)).sum();
        let bytes: usize = loads().map(|load| load.bytes.load(Relaxed)).sum();
        loads().count() < max_batches && rows < MAX_FULL_CLAIMS * claim_size as usize && bytes < BATCH_BYTES as usize
    }

    /// Waits for a batch to end. `None` if there is none.
    pub(super) async fn join_next(&mut self) -> Option<()> {
        let ended = self.tasks.join_next_with_id().await?;
        self.loads.remove(&ended.as_ref().map_or_else(JoinError::id, |(id, ())| *id));
        if let Err(error) = ended {
            error!(%error, "sending an outbox batch failed; its rows are sent when their claims expire");
        }
        Some(())
    }
}
