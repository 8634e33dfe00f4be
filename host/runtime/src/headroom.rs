//! Estimates how many more runs fit into the process's memory, open files and mappings.

use std::sync::LazyLock;

use rustix::process::{Resource, getrlimit};
use sprag_core::ids::EndpointName;

use crate::{
    budget::{BUDGET, memory_size},
    gauge::{CONNECTIONS, Gauge, INSTANCES, Usage},
};

/// Each reserves 4 GiB, so these take half of a 47-bit address space.
const MAX_INSTANCES: u64 = 16_384;
/// A memory and a stack with their guards, and the memory's growth.
const MAPPINGS_PER_INSTANCE: u64 = 7;
/// For the instance pool, threads and the allocator.
const OTHER_MAPPINGS: u64 = 8_000;
/// The address space of an instance without the pool, with a margin for the rest of the process.
const SMALL_RESERVATION: u64 = 128 << 20;
/// The instances that are assumed to fit where memory cannot be measured.
const UNMEASURED_INSTANCES: usize = 2_048;
/// Idle workflow instances: always allowed, and allowed on a quiet host with memory to spare.
const MIN_PARKED: usize = 16;
const MAX_PARKED: usize = 256;
const MAX_PARKED_BYTES: usize = 512 << 20;

/// Instances for additional steps that are about to be created.
static RESERVED: Gauge = Gauge::new();
static PARKED: Gauge = Gauge::new();
static PARKED_BYTES: Gauge = Gauge::new();

/// How many more runs each resource of the process allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Headroom {
    pub memory: usize,
    pub files: usize,
    pub mappings: usize,
}

impl Headroom {
    /// `memory` is for runs of the size that the endpoint has recently had.
    pub fn measure(endpoint: &EndpointName) -> Self {
        // The other half is for callers, databases and brokers.
        static MAX_CONNECTIONS: LazyLock<usize> =
            LazyLock::new(|| getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| files as usize / 2));
        let instances = INSTANCES.get();
        let reserved = RESERVED.get();
        let memory = match memory_size() {
            Some(_) => BUDGET.room(endpoint),
            None => UNMEASURED_INSTANCES.saturating_sub(instances),
        };
        Self {
            memory: memory.saturating_sub(reserved),
            files: MAX_CONNECTIONS.saturating_sub(CONNECTIONS.get() + reserved),
            mappings: Self::max_instances().saturating_sub(instances + reserved),
        }
    }

    /// The most instances for which the process has address space and memory mappings.
    pub fn max_instances() -> usize {
        static LIMIT: LazyLock<u64> = LazyLock::new(|| {
            let mappings = sprag_platform::max_mappings().unwrap_or(u64::MAX).saturating_sub(OTHER_MAPPINGS);
            let address_space = getrlimit(Resource::As).current.unwrap_or(u64::MAX);
            MAX_INSTANCES.min(mappings / MAPPINGS_PER_INSTANCE).min(address_space / SMALL_RESERVATION)
        });
        *LIMIT as usize
    }
}

/// Takes room for an additional step's instance. It leaves the last of the headroom to messages.
pub(crate) fn try_reserve(endpoint: &EndpointName) -> Option<Usage> {
    let Headroom { memory, files, mappings } = Headroom::measure(endpoint);
    (memory.min(files).min(mappings) > INSTANCES.get() / 8).then(|| RESERVED.add(1))
}

/// An idle workflow instance's part of the budget for such instances.
pub(crate) struct Parked {
    _count: Usage,
    _bytes: Usage,
}

pub(crate) fn try_park(bytes: usize) -> Option<Parked> {
    let parked = Parked { _count: PARKED.add(1), _bytes: PARKED_BYTES.add(bytes) };
    let count = PARKED.get();
    // On a busy host, many instances are idle only for the commit between two steps.
    let max_count = if BUDGET.is_short() { MIN_PARKED } else { MAX_PARKED.max(INSTANCES.get() / 2) };
    (count <= max_count && PARKED_BYTES.get() <= max_parked_bytes()).then_some(parked)
}

/// The memory that all idle workflow instances can have together.
pub(crate) fn max_parked_bytes() -> usize {
    memory_size().map_or(MAX_PARKED_BYTES, |size| MAX_PARKED_BYTES.min(size.total / 8))
}
