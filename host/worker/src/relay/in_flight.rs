//! The batches that a relay is sending, and whether a target has room for another.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::{ids::EntityName, limits};
use sprag_store::OutboxRow;
use tokio::{
    task::{self, JoinError, JoinSet},
    time::Instant,
};
use tracing::error;

use super::targets::TargetKind;

/// A claim ends at this size. No more is claimed for a sink while as much is being sent to it.
pub(super) const BATCH_BYTES: u32 = 4 << 20;
/// The rows in progress for one sink, as a multiple of a claim's.
const MAX_FULL_CLAIMS: usize = 16;
/// Each batch renews its own claims. One unconfirmed message keeps it open, so this exceeds their limit on RabbitMQ.
const MAX_BATCHES: usize = 256;
/// After this long, a batch for a namespace holds back only its unfinished destinations. Not sooner, because a claim
/// that leaves out a destination has to read past its backlog.
const STALL_TIME: Duration = Duration::from_secs(2);
const MAX_STALLED_BATCHES: usize = 8;
/// On a slow connection every batch stalls, and all of them must be confirmed before their sends time out.
const MAX_STALLED_BYTES: usize = 2 * BATCH_BYTES as usize;

pub(super) fn size(row: &OutboxRow) -> usize {
    row.message.body.len() + limits::header_size(&row.message)
}

/// The unfinished part of a batch. Only that counts, so that one stuck queue does not stop a whole exchange.
pub(super) struct Load {
    target: usize,
    kind: TargetKind,
    started_at: Instant,
    /// The destination and size of each row, by its id.
    unfinished: Mutex<HashMap<i64, (EntityName, usize)>>,
}

impl Load {
    pub(super) fn new(target: usize, kind: TargetKind, rows: &[OutboxRow]) -> Arc<Self> {
        let unfinished = Mutex::new(rows.iter().map(|row| (row.id, (row.entity.clone(), size(row)))).collect());
        Arc::new(Self { target, kind, started_at: Instant::now(), unfinished })
    }

    /// Call this after releasing unsent rows. Until then, a claim would skip those that have no session.
    pub(super) fn finish(&self, ids: &[i64]) {
        let mut unfinished = self.unfinished.lock();
        for id in ids {
            unfinished.remove(id);
        }
    }

    pub(super) fn destinations(&self) -> BTreeSet<EntityName> {
        self.unfinished.lock().values().map(|(name, _)| name.clone()).collect()
    }

    fn rows(&self) -> usize {
        self.unfinished.lock().len()
    }

    fn bytes(&self) -> usize {
        self.unfinished.lock().values().map(|(_, size)| size).sum()
    }

    /// A batch without unfinished rows waits for the store, not for its broker.
    fn is_stalled(&self) -> bool {
        self.started_at.elapsed() >= STALL_TIME && self.rows() > 0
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

    pub(super) fn has_room(&self, target: usize, kind: TargetKind, claim_size: u32) -> bool {
        let loads = Vec::from_iter(self.loads.values().filter(|load| load.target == target));
        let bytes: usize = loads.iter().map(|load| load.bytes()).sum();
        match kind {
            TargetKind::Engine => loads.is_empty(),
            TargetKind::Namespace => {
                loads.len() < MAX_STALLED_BATCHES
                    && bytes < MAX_STALLED_BYTES
                    && loads.iter().all(|load| load.is_stalled())
            }
            TargetKind::Sink => {
                let rows: usize = loads.iter().map(|load| load.rows()).sum();
                loads.len() < MAX_BATCHES
                    && rows < MAX_FULL_CLAIMS * claim_size as usize
                    && bytes < BATCH_BYTES as usize
            }
        }
    }

    /// The namespaces' entities with unfinished rows. Each gets one batch at a time.
    pub(super) fn busy_destinations(&self) -> Vec<EntityName> {
        let loads = self.loads.values().filter(|load| load.kind == TargetKind::Namespace);
        loads.flat_map(|load| load.destinations()).collect()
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
