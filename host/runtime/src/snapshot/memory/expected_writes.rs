//! Predicts the pages that a new instance will modify, so that they can be copied before it runs.
//!
//! An interpreter reads most pages before it writes to them. The kernel then has to replace a shared page that is
//! already mapped, and interrupts every processor to do so. That costs several times as much as the copy.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;

/// Copied pages count as modified. One in so many instances therefore gets none, and corrects the prediction.
const SAMPLE_INTERVAL: usize = 8;
/// A run that modifies more would make all new instances large.
const MAX_BYTES: usize = 2 << 20;

#[derive(Default)]
pub(super) struct ExpectedWrites {
    ranges: Mutex<Arc<[Range<usize>]>>,
    instances: AtomicUsize,
}

impl ExpectedWrites {
    /// `ranges` are those of the first run in a memory that had no private pages.
    pub(super) fn record(&self, ranges: &[Range<usize>]) {
        if ranges.iter().map(ExactSizeIterator::len).sum::<usize>() <= MAX_BYTES {
            *self.ranges.lock() = ranges.into();
        }
    }

    pub(super) fn for_new_instance(&self) -> Arc<[Range<usize>]> {
        let is_sample = self.instances.fetch_add(1, Relaxed).is_multiple_of(SAMPLE_INTERVAL);
        if is_sample { Arc::default() } else { Arc::clone(&self.ranges.lock()) }
    }
}
