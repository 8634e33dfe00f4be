//! Counts of what the whole process holds.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Running and idle instances.
pub(crate) static INSTANCES: Gauge = Gauge::new();
/// Handlers' HTTP connections.
pub(crate) static CONNECTIONS: Gauge = Gauge::new();
/// The data of snapshots. It is in memory files, which are not part of the process's private memory.
pub(crate) static IMAGE_BYTES: Gauge = Gauge::new();

pub(crate) struct Gauge(AtomicUsize);

/// A part of a [`Gauge`]'s value, until it is dropped.
pub(crate) struct Usage {
    gauge: &'static Gauge,
    amount: usize,
}

impl Gauge {
    pub(crate) const fn new() -> Self {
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
