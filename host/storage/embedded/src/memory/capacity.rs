//! How close the engine and its entities are to their size limits.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use sprag_core::ids::EntityName;
use sprag_entities::EntityIndex;

/// What to do when the engine is full, or will be.
pub const FULL_ADVICE: &str = "Resubmit or skip any failures and let backlogs drain, then run \
     `sprag purge-events --history --yes`. To keep space free, raise [host] max_size, shorten [retention] history or \
     inbox.retention, or set an endpoint's drop_history_when_full";

/// The use of one size limit, in bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Usage {
    pub used: u64,
    pub limit: u64,
    /// The limit is reached, or the last send was refused and would still not fit.
    pub is_full: bool,
}

/// The use of all size limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Capacity {
    /// `None` if the engine has no limit.
    pub engine: Option<Usage>,
    /// The entities that have a limit of their own.
    pub entities: Vec<(EntityName, Usage)>,
    /// Sends that a limit has refused since the engine was opened.
    pub refused_sends: u64,
}

/// Sends are refused before a limit is reached exactly, so the bytes in use do not show that the engine is full.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    count: AtomicU64,
    /// The size of the last send, for each limit that refused it. The key `None` is the engine's limit.
    last_size: Mutex<HashMap<Option<EntityIndex>, u64>>,
}

impl Refusals {
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    pub(crate) fn admit(&self, scope: Option<EntityIndex>, used: u64, limit: u64, bytes: u64) -> bool {
        if used + bytes <= limit {
            self.last_size.lock().remove(&scope);
            return true;
        }
        self.count.fetch_add(1, Relaxed);
        // A send that is larger than the whole limit says nothing about free space.
        if bytes <= limit {
            self.last_size.lock().insert(scope, bytes);
        }
        false
    }

    pub(crate) fn usage(&self, scope: Option<EntityIndex>, used: u64, limit: u64) -> Usage {
        let needed = self.last_size.lock().get(&scope).copied().unwrap_or(1);
        Usage { used, limit, is_full: used + needed > limit }
    }
}
