//! The engine's handle and its life cycle.

mod group_commit;
pub(crate) mod lock;
pub(crate) mod open;
mod tasks;

use std::{collections::HashMap, path::Path, sync::Arc};

use parking_lot::Mutex;
use sprag_clock::Instant;
use sprag_core::time::Timestamp;
use sprag_entities::EntityIndex;
use sprag_transport::Callers;

use self::tasks::Tasks;
use crate::{
    memory::capacity::Capacity, meter::Meter, shared::Shared, sql::transaction::Transactions, stats::Stats, tier::Tier,
};

/// The name of the file in the data directory.
pub const FILE: &str = "engine.db";

/// When a connector's lease on a queue ends. `None` once it is released or taken over.
pub(crate) type FeedLease = Arc<Mutex<Option<Instant>>>;

/// The embedded engine: broker, inbox, outbox, handler state and tracking in one file. Dropping the last clone closes it.
#[derive(Clone)]
pub struct Engine {
    pub(crate) shared: Arc<Shared>,
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) transactions: Arc<Transactions>,
    pub(crate) callers: Callers,
    pub(crate) steps: sprag_transport::LocalSteps,
    pub(crate) feeds: Mutex<HashMap<EntityIndex, FeedLease>>,
    /// Serializes changes of the topology, each of which builds on the previous one.
    pub(crate) declaring: tokio::sync::Mutex<()>,
    meter: Meter,
    tasks: Tasks,
}

impl Engine {
    /// Fires the timers that are due and waits for their effects. Returns when the next message is due or expires.
    pub async fn tick(&self) -> Result<Option<Timestamp>, sprag_transport::Error> {
        self.shared.flush().await?;
        self.shared.tick().await;
        self.shared.flush().await?;
        Ok(self.shared.index.lock().next_due().map(Timestamp))
    }

    /// The emulated Azure Service Bus tier.
    pub fn tier(&self) -> Option<Tier> {
        self.shared.options.emulate
    }

    /// The data directory.
    pub fn directory(&self) -> &Path {
        &self.shared.options.dir
    }

    pub fn meter(&self) -> &Meter {
        &self.inner.meter
    }

    pub fn stats(&self) -> Stats {
        let shared = &self.shared;
        let size = |path: &Path| std::fs::metadata(path).map_or(0, |metadata| metadata.len());
        Stats {
            file_bytes: size(&shared.file),
            log_bytes: size(&shared.file.with_extension("db-wal")),
            used_bytes: shared.options.max_size.map(|_| shared.used_bytes()),
            queued: shared.queue.len(),
            closed: shared.closed().map(str::to_owned),
            ..shared.stats.look()
        }
    }

    pub fn capacity(&self) -> Capacity {
        let (shared, topology) = (&self.shared, self.shared.topology());
        let entities = topology.entities.iter().enumerate().filter_map(|(at, entity)| {
            // A deleted entity keeps its slot but loses its name.
            let limit = entity.spec.max_size.filter(|_| topology.position(&entity.spec.name) == Some(at))?;
            Some((entity.spec.name.clone(), shared.refusals.usage(Some(at), shared.entity_bytes(at), limit)))
        });
        Capacity {
            engine: shared.options.max_size.map(|limit| shared.refusals.usage(None, shared.used_bytes(), limit)),
            entities: entities.collect(),
            refused_sends: shared.refusals.count(),
        }
    }

    /// Writes the queued commands, checkpoints the log and frees the directory. Other clones fail afterwards.
    pub async fn close(&self) {
        if self.shared.options.inline {
            return self.inner.tasks.stop();
        }
        let inner = Arc::clone(&self.inner);
        if let Err(error) = tokio::task::spawn_blocking(move || inner.tasks.stop()).await {
            tracing::error!(%error, "closing the engine failed");
        }
    }

    /// For tests: stops as if the process had been killed. Queued commands are not written, every clone fails from now
    /// on, and the directory can be opened again at once.
    pub fn crash(&self) {
        self.shared.close("the engine has crashed".to_owned());
        self.inner.tasks.stop();
    }
}
