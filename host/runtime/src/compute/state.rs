//! What the host keeps between an instance's calls of `compute`.
//!
//! Snapshots and the undoing of a step restore only the guest. Each write therefore gives a zlib stream a new id, so a
//! restored guest never reaches a stream in another state than the one that it knows. It rebuilds the stream instead.

use std::{collections::BTreeMap, sync::Arc};

use sprag_compute::{Hash, zlib::Stream};

use crate::{budget::Charge, run_clock::RunClock};

#[derive(Default)]
pub(crate) struct ComputeState {
    /// The hash of the preceding call, if its state cannot be saved in the guest.
    pub(super) unsaved_hash: Option<Box<Hash>>,
    /// By id, so the least recently used one comes first.
    streams: BTreeMap<u64, ChargedStream>,
    stream_bytes: usize,
}

pub(super) struct ChargedStream {
    pub(super) stream: Stream,
    pub(super) charge: TemporaryCharge,
}

/// Leaves its run's account when it is dropped, so that the run's size is its peak and not the sum of its calls.
pub(super) struct TemporaryCharge {
    charge: Option<Charge>,
    clock: Arc<RunClock>,
}

impl TemporaryCharge {
    pub(super) fn new(charge: Charge, clock: &Arc<RunClock>) -> Self {
        Self { charge: Some(charge), clock: Arc::clone(clock) }
    }

    fn bytes(&self) -> usize {
        self.charge.as_ref().map_or(0, Charge::bytes)
    }
}

impl Drop for TemporaryCharge {
    fn drop(&mut self) {
        if let Some(charge) = self.charge.take() {
            self.clock.memory.keep_until_end(charge, 0);
        }
    }
}

impl ComputeState {
    /// Replaces any stream with this id, which an undone step has left.
    pub(super) fn insert_stream(&mut self, id: u64, stream: ChargedStream) {
        self.remove_stream(id);
        self.stream_bytes += stream.charge.bytes();
        self.streams.insert(id, stream);
    }

    pub(super) fn remove_stream(&mut self, id: u64) -> Option<ChargedStream> {
        let stream = self.streams.remove(&id)?;
        self.stream_bytes -= stream.charge.bytes();
        Some(stream)
    }

    /// Drops the least recently used streams, until the others have at most `limit` bytes.
    pub(super) fn evict_streams(&mut self, limit: usize) {
        while self.stream_bytes > limit
            && let Some(&oldest) = self.streams.keys().next()
        {
            self.remove_stream(oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::budget::{BUDGET, RunKind};

    #[tokio::test]
    async fn consecutive_charges_do_not_add_up_to_a_large_run() {
        let endpoint = "consecutive-charges".into();
        let clock = RunClock::start(Duration::from_secs(60));
        let _active = clock.memory.begin(&endpoint, RunKind::Repeatable { seed: None });
        for _ in 0..10_000 {
            drop(TemporaryCharge::new(clock.memory.charge(512 << 10).await, &clock));
        }
        // Their sum is 5 GB, of which a hundred would not fit.
        assert!(BUDGET.room(&endpoint) > 100);
    }
}
