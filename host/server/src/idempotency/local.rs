//! Idempotency keys in the memory of one host.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use axum::response::Response;
use parking_lot::Mutex;
use sprag_core::ids::SessionId;
use tokio::time::Instant;

use super::{
    entry::{Entry, capture},
    erase,
};

/// This many of the newest keys are always kept.
const MIN_KEYS: usize = 1_000;
/// Older ones are kept long enough for a client's retries, as far as they fit into [`MAX_BYTES`].
const RETENTION: Duration = Duration::from_secs(300);
const MAX_BYTES: usize = 64 << 20;
/// The estimated size of an entry with its headers, without its key and body.
const ENTRY_BYTES: usize = 1_024;

#[derive(Default)]
pub(super) struct LocalResponses(Mutex<KeyTable>);

#[derive(Default)]
struct KeyTable {
    entries: HashMap<String, Entry>,
    /// The keys of finished requests, oldest first. A running request is never evicted.
    finished: BTreeMap<(Instant, String), usize>,
    bytes: usize,
}

/// Frees the key of a request that ends without a saved response, so that it can be repeated.
struct Reservation<'a>(&'a LocalResponses, Option<String>);

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        if let Some(key) = self.1.take() {
            self.0.0.lock().entries.remove(&key);
        }
    }
}

impl LocalResponses {
    pub(super) fn erase(&self, sessions: &[SessionId], erases: bool) -> u64 {
        let mut keys = self.0.lock();
        let mut count = 0;
        for saved in keys.entries.values_mut().filter_map(|entry| entry.answer.as_mut()) {
            if erase::names_session(&saved.2, sessions) {
                count += 1;
                if erases {
                    *saved = erase::replacement();
                }
            }
        }
        count
    }

    pub(super) async fn run_once(
        &self,
        key: String,
        digest: [u8; 32],
        run: impl Future<Output = Response>,
    ) -> Response {
        let mut reservation = {
            let mut keys = self.0.lock();
            if let Some(first) = keys.entries.get(&key) {
                return first.respond(digest);
            }
            keys.entries.insert(key.clone(), Entry { request: digest, answer: None });
            Reservation(self, Some(key))
        };
        let (response, saved) = capture(run.await).await;
        if let Some(saved) = saved
            && let Some(key) = reservation.1.take()
        {
            let bytes = ENTRY_BYTES + 2 * key.len() + saved.2.len();
            let mut keys = self.0.lock();
            keys.entries.insert(key.clone(), Entry { request: digest, answer: Some(saved) });
            keys.finished.insert((Instant::now(), key), bytes);
            keys.bytes += bytes;
            keys.evict();
        }
        response
    }
}

impl KeyTable {
    fn evict(&mut self) {
        while self.finished.len() > MIN_KEYS
            && let Some(oldest) = self.finished.first_entry()
            && (self.bytes > MAX_BYTES || oldest.key().0.elapsed() > RETENTION)
        {
            let ((_, key), bytes) = oldest.remove_entry();
            self.entries.remove(&key);
            self.bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse as _;

    use super::*;

    /// Returns whether the request ran.
    async fn request(responses: &LocalResponses, key: usize, response_bytes: usize) -> bool {
        let mut has_run = false;
        let run = async {
            has_run = true;
            vec![0; response_bytes].into_response()
        };
        responses.run_once(key.to_string(), [0; 32], run).await;
        has_run
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_is_evicted_only_by_age_or_size() {
        for (delay, response_bytes, is_evicted) in
            [(Duration::ZERO, 0, false), (2 * RETENTION, 0, true), (Duration::ZERO, MAX_BYTES / MIN_KEYS, true)]
        {
            let responses = LocalResponses::default();
            assert!(request(&responses, 0, 0).await);
            tokio::time::advance(delay).await;
            for key in 1..=MIN_KEYS {
                assert!(request(&responses, key, response_bytes).await);
            }
            assert!(!request(&responses, 1, 0).await);
            assert_eq!(request(&responses, 0, 0).await, is_evicted);
        }
    }
}
