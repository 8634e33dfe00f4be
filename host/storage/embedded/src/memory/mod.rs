//! The engine's state in memory: everything that both a command in the writer and its caller can reach.

pub(crate) mod cache;
pub(crate) mod capacity;
pub(crate) mod known;

use std::{
    collections::{BTreeSet, HashSet},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::{Mutex, RwLock};
use rusqlite::Connection;
use sprag_core::{
    ids::{EndpointName, EntityName},
    time::Timestamp,
};
use sprag_entities::{EntityIndex, EntitySpec, Prepared, Topology, UnmatchedLog};
use sprag_store::Versioned;

use self::{cache::Cache, capacity::Refusals, known::Known};
use crate::{
    error::Stop,
    id_hash::state_hash,
    index::Index,
    options::Options,
    state::{self, StateCache},
};

pub(crate) struct Memory {
    pub(crate) options: Options,
    pub(crate) topology: RwLock<Arc<Topology>>,
    /// Lock it directly only to read. Changes go through `Shared::with_index`.
    pub(crate) index: Mutex<Index>,
    pub(crate) cache: Mutex<Cache>,
    pub(crate) state: Mutex<StateCache>,
    pub(crate) known: Known,
    /// Endpoints that use this engine as both source and store.
    pub(crate) served: RwLock<HashSet<EndpointName>>,
    /// Destinations on other brokers.
    pub(crate) external: RwLock<BTreeSet<EntityName>>,
    pub(crate) refusals: Refusals,
    pub(crate) unmatched: UnmatchedLog,
    /// Measured only if [`Options::max_size`] is set.
    pub(crate) used_bytes: AtomicU64,
    closed: OnceLock<String>,
}

impl Memory {
    pub(crate) fn new(options: Options, topology: Arc<Topology>, index: Index) -> Self {
        let (state, known, served, external, refusals, unmatched, used_bytes, closed) = Default::default();
        let (topology, index, cache) = (topology.into(), index.into(), Cache::new(options.message_cache).into());
        Self {
            options,
            topology,
            index,
            cache,
            state,
            known,
            served,
            external,
            refusals,
            unmatched,
            used_bytes,
            closed,
        }
    }

    pub(crate) fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.topology.read())
    }

    /// Why writes are disabled, if they are.
    pub(crate) fn closed(&self) -> Option<&str> {
        self.closed.get().map(String::as_str)
    }

    /// Disables writes. The first reason is kept.
    pub(crate) fn close(&self, reason: String) {
        self.closed.get_or_init(|| reason);
    }

    pub(crate) fn refuse_when_closed(&self) -> Result<(), Stop> {
        match self.closed() {
            Some(reason) => Err(Stop::Closed(format!("writes are disabled until the host restarts: {reason}"))),
            None => Ok(()),
        }
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Relaxed)
    }

    /// Reads a state key. `connection` is used only if neither the cache nor the Bloom filter has the answer.
    pub(crate) fn read_state(
        &self,
        connection: &Connection,
        endpoint: i64,
        key: &str,
        now: Timestamp,
    ) -> rusqlite::Result<Option<Versioned>> {
        let cached = self.state.lock().get(endpoint, key, now);
        if cached.is_some() || self.known.excludes(state_hash(endpoint, key)) {
            return Ok(cached);
        }
        state::get(connection, endpoint, key, now)
    }

    /// The size of all the entity's messages.
    pub(crate) fn entity_bytes(&self, entity: EntityIndex) -> u64 {
        self.index.lock().entities[entity].counts.bytes
    }

    /// Checks a newly sent message against the limits of the emulated tier and of its destination.
    ///
    /// Retries and forwarded copies are exempt from the tier's limits, so enabling emulation strands no stored message.
    pub(crate) fn check_sent(
        &self,
        destination: &EntitySpec,
        message: &Prepared,
    ) -> Result<(), sprag_transport::Error> {
        if let Some(tier) = self.options.emulate {
            tier.check_message(message)?;
        }
        destination.accepts(&message.message, message.size.into())
    }
}
