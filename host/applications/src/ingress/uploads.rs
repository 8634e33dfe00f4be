//! Bounds the memory of bodies whose signature cannot be checked yet.
//!
//! Anyone can begin an upload and never finish it. If a full budget refused new uploads, such clients would lock the
//! provider out. So the oldest uploads make room instead: a provider's takes a moment, and is never the oldest for
//! long.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::sync::Notify;

pub(super) struct Uploads {
    limit: usize,
    next_number: AtomicU64,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    total: usize,
    /// The size and eviction signal of each upload that holds memory, oldest first.
    uploads: BTreeMap<u64, (usize, Arc<Notify>)>,
}

/// One request's share of the budget. Dropping it frees the share.
pub(super) struct Upload<'a> {
    all: &'a Uploads,
    number: u64,
    eviction: Arc<Notify>,
}

impl Uploads {
    /// `limit` must exceed the size of one body.
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, next_number: AtomicU64::default(), usage: Mutex::default() }
    }

    pub(super) fn begin(&self) -> Upload<'_> {
        Upload { all: self, number: self.next_number.fetch_add(1, Relaxed), eviction: Arc::default() }
    }
}

impl Upload<'_> {
    /// Counts another chunk, and evicts other uploads until the total is within the limit.
    pub(super) fn grow(&self, bytes: usize) {
        let mut usage = self.all.usage.lock();
        let own = usage.uploads.remove(&self.number).map_or(0, |(size, _)| size) + bytes;
        usage.total += bytes;
        while usage.total > self.all.limit
            && let Some((_, (size, eviction))) = usage.uploads.pop_first()
        {
            usage.total -= size;
            eviction.notify_one();
        }
        usage.uploads.insert(self.number, (own, Arc::clone(&self.eviction)));
    }

    /// Returns once the upload has to drop its buffer.
    pub(super) async fn evicted(&self) {
        self.eviction.notified().await;
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        let mut usage = self.all.usage.lock();
        if let Some((size, _)) = usage.uploads.remove(&self.number) {
            usage.total -= size;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn the_oldest_other_uploads_make_room() {
        let uploads = Uploads::new(10);
        let all = [(); 4].map(|()| uploads.begin());
        all.iter().for_each(|upload| upload.grow(2));
        all[0].grow(5);
        assert_eq!(all.each_ref().map(|upload| upload.evicted().now_or_never().is_some()), [false, true, true, false]);
        drop(all);
        assert_eq!(uploads.usage.lock().total, 0);
    }
}
