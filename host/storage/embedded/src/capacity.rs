//! The size limits of the engine and its entities: enforcing them, and reporting how close they are.

use std::{
    collections::HashMap,
    path::Path,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use sprag_core::ids::EntityName;

use crate::{Engine, entity::EntityIndex, error::Stop, writer::Tx};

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
    fn admit(&self, scope: Option<EntityIndex>, used: u64, limit: u64, bytes: u64) -> bool {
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

    fn usage(&self, scope: Option<EntityIndex>, used: u64, limit: u64) -> Usage {
        let needed = self.last_size.lock().get(&scope).copied().unwrap_or(1);
        Usage { used, limit, is_full: used + needed > limit }
    }
}

/// Refuses a send of `bytes` that would exceed a limit. Settlements and operator actions are never refused.
pub(crate) fn check_room(tx: &Tx<'_>, entity: EntityIndex, bytes: u64) -> Result<(), Stop> {
    let check = |scope: Option<EntityIndex>, name: &str, used: u64, limit: u64| {
        if tx.shared.refusals.admit(scope, used, limit, bytes) {
            return Ok(());
        }
        Err(Stop::Full(format!("{name} is full: {used} of {limit} bytes are in use")))
    };
    if let Some(limit) = tx.shared.options.max_size {
        check(None, "the engine", tx.shared.used_bytes(), limit)?;
    }
    let entities = &tx.topology.entities;
    for target in std::iter::once(entity).chain(entities[entity].subscriptions.iter().copied()) {
        let spec = &entities[target].spec;
        let Some(limit) = spec.max_size else { continue };
        let used = tx.shared.with_index(|index| index.entities[target].counts.bytes);
        check(Some(target), spec.name.as_str(), used, limit)?;
    }
    Ok(())
}

impl Engine {
    pub fn capacity(&self) -> Capacity {
        let shared = &self.shared;
        let topology = shared.topology();
        let entities = topology.entities.iter().enumerate().filter_map(|(at, entity)| {
            // A deleted entity keeps its slot but loses its name.
            let limit = entity.spec.max_size.filter(|_| topology.position(&entity.spec.name) == Some(at))?;
            let used = shared.with_index(|index| index.entities[at].counts.bytes);
            Some((entity.spec.name.clone(), shared.refusals.usage(Some(at), used, limit)))
        });
        Capacity {
            engine: shared.options.max_size.map(|limit| shared.refusals.usage(None, shared.used_bytes(), limit)),
            entities: entities.collect(),
            refused_sends: shared.refusals.count.load(Relaxed),
        }
    }

    /// The data directory.
    pub fn directory(&self) -> &Path {
        &self.shared.options.dir
    }
}
