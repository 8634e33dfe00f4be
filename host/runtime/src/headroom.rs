//! Counts the process's instances and connections, and estimates how many more runs fit.

use std::{
    sync::{
        LazyLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use sprag_platform::Memory;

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
/// With fewer instances, the process's memory says little about their size.
const MIN_SAMPLE: usize = 64;
/// An eighth of the memory stays free, within these bounds.
const MIN_RESERVE: u64 = 48 << 20;
const MAX_RESERVE: u64 = 1 << 30;
/// How long a measurement is used, with less and with more than [`MAX_RESERVE`] to spare.
const SHORT_VALIDITY: Duration = Duration::from_millis(10);
const LONG_VALIDITY: Duration = Duration::from_millis(200);
/// Idle workflow instances: always allowed, and allowed on a quiet host with memory to spare.
const MIN_PARKED: usize = 16;
const MAX_PARKED: usize = 256;
const MAX_PARKED_BYTES: u64 = 512 << 20;

/// Running and idle instances.
pub(crate) static INSTANCES: Gauge = Gauge::new();
/// Handlers' HTTP connections.
pub(crate) static CONNECTIONS: Gauge = Gauge::new();
/// The memory that compacted instances need again when they resume.
pub(crate) static COMPACTED_BYTES: Gauge = Gauge::new();
/// Instances for additional steps that are about to be created.
static RESERVED: Gauge = Gauge::new();
static PARKED: Gauge = Gauge::new();
static PARKED_BYTES: Gauge = Gauge::new();

pub(crate) struct Gauge(AtomicUsize);

/// A part of a [`Gauge`]'s value, until it is dropped.
pub(crate) struct Usage {
    gauge: &'static Gauge,
    amount: usize,
}

impl Gauge {
    const fn new() -> Self {
        Self(AtomicUsize::new(0))
    }

    pub(crate) fn get(&self) -> usize {
        self.0.load(Relaxed)
    }

    pub(crate) fn add(&'static self, amount: usize) -> Usage {
        self.0.fetch_add(amount, Relaxed);
        Usage { gauge: self, amount }
    }
}

impl Drop for Usage {
    fn drop(&mut self) {
        self.gauge.0.fetch_sub(self.amount, Relaxed);
    }
}

/// How many more runs each resource of the process allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Headroom {
    pub memory: usize,
    pub files: usize,
    pub mappings: usize,
}

impl Headroom {
    pub fn measure() -> Self {
        // The other half is for callers, databases and brokers.
        static MAX_CONNECTIONS: LazyLock<usize> =
            LazyLock::new(|| getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| files as usize / 2));
        static PEAK: Mutex<Peak> = Mutex::new(Peak { instances: 0, bytes: 0 });
        let instances = INSTANCES.get();
        let reserved = RESERVED.get();
        let memory = match recent_memory() {
            Some(memory) => PEAK.lock().estimate_room(memory, instances),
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

/// The allocator keeps the memory of a burst's instances, and reuses it. Until it has returned half, the burst
/// therefore gives a better estimate than the few instances that remain.
struct Peak {
    instances: usize,
    bytes: u64,
}

impl Peak {
    /// How many more runs fit in memory.
    fn estimate_room(&mut self, memory: Memory, instances: usize) -> usize {
        if instances >= self.instances || !(self.bytes / 2..self.bytes * 2).contains(&memory.private) {
            *self = Self { instances, bytes: memory.private };
        }
        let run_size = (memory.private / self.instances.max(MIN_SAMPLE) as u64).max(1);
        // The memory of ended runs still counts as used, so a host that was once full would never replace them. Half of
        // the reserve covers the case that their successors cannot reuse it.
        let covered = memory.available.saturating_sub(reserve(memory) / 2) / run_size;
        let replacements = (self.instances - instances).min(covered as usize);
        replacements.max((spare(memory) / run_size) as usize)
    }
}

fn recent_memory() -> Option<Memory> {
    static LATEST: Mutex<Option<(Instant, Option<Memory>)>> = Mutex::new(None);
    let now = sprag_clock::real::instant();
    let mut latest = LATEST.lock();
    if let Some((_, memory)) = latest.filter(|(valid_until, _)| now < *valid_until) {
        return memory;
    }
    let memory = sprag_platform::measure_memory();
    let is_tight = memory.is_some_and(|memory| spare(memory) < MAX_RESERVE);
    *latest = Some((now + if is_tight { SHORT_VALIDITY } else { LONG_VALIDITY }, memory));
    memory
}

fn reserve(memory: Memory) -> u64 {
    (memory.total / 8).clamp(MIN_RESERVE, MAX_RESERVE)
}

fn spare(memory: Memory) -> u64 {
    memory.available.saturating_sub(reserve(memory))
}

/// Whether to save memory at the cost of processor time. This begins before admission stops.
pub(crate) fn is_memory_short() -> bool {
    recent_memory().is_some_and(|memory| spare(memory) < reserve(memory))
}

/// Whether the reserve is in use, or compacted instances may need it.
pub(crate) fn is_memory_exhausted() -> bool {
    is_overcommitted() || recent_memory().is_some_and(|memory| spare(memory) == 0)
}

/// Whether memory is short, and could run out if all compacted instances resumed together.
pub(crate) fn is_overcommitted() -> bool {
    let needed = COMPACTED_BYTES.get() as u64;
    needed > 0 && is_memory_short() && recent_memory().is_some_and(|memory| needed > memory.available / 2)
}

/// Takes room for an additional step's instance. It leaves the last of the headroom to messages.
pub(crate) fn try_reserve() -> Option<Usage> {
    let Headroom { memory, files, mappings } = Headroom::measure();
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
    let max_count = if is_memory_short() { MIN_PARKED } else { MAX_PARKED.max(INSTANCES.get() / 2) };
    let max_bytes = recent_memory().map_or(MAX_PARKED_BYTES, |memory| MAX_PARKED_BYTES.min(memory.total / 8));
    (count <= max_count && PARKED_BYTES.get() as u64 <= max_bytes).then_some(parked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_host_replaces_ended_runs_until_half_of_its_reserve_is_used() {
        let memory = |used: u64| Memory { total: 512 << 20, available: (512 - used) << 20, private: used << 20 };
        let mut peak = Peak { instances: 0, bytes: 0 };
        for (used, instances, room) in [(448, 896, 0), (448, 890, 6), (448, 100, 64), (480, 100, 0), (448, 896, 0)] {
            assert_eq!(peak.estimate_room(memory(used), instances), room, "{used} MiB, {instances} instances");
        }
    }
}
