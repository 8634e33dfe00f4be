//! Distinguishes a store error that one message causes from an outage.
//!
//! An error code cannot do that: a trigger or an extension may raise any code, or end the connection. So each error is
//! followed by a probe of the store. A message that keeps failing while the probe succeeds is the cause, and its event
//! fails. Each host counts for itself, in memory.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use sprag_core::{
    ids::SequenceNumber,
    outcome::{Failure, kind},
};
use tokio::time::Instant;

/// Errors in a row, each followed by a successful probe, that fail the event.
const MAX_ERRORS: u32 = 5;
/// A message that crashes the database causes a real outage each time. So many in a row are no coincidence.
const MAX_OUTAGES: u32 = 15;
/// An attempt that took longer may have waited for the lock of a dead host, which ends shortly after its lease.
const SLOW: Duration = Duration::from_secs(2);
const AFTER_LEASE: Duration = Duration::from_secs(20);
/// An entry this old belongs to a message that another host has settled.
const FORGET_AFTER: Duration = Duration::from_secs(600);

/// The messages of one endpoint whose last attempt ended with a store error.
#[derive(Default)]
pub(crate) struct StoreFaults(Mutex<HashMap<SequenceNumber, Suspect>>);

struct Suspect {
    error: String,
    errors: u32,
    outages: u32,
    /// The last error came with an outage, which is counted once it is over.
    is_in_outage: bool,
    has_fast_error: bool,
    counted_since: Instant,
    updated: Instant,
}

impl StoreFaults {
    /// A suspect is not batched, so that its error is attributed to it alone.
    pub(crate) fn is_suspect(&self, message: SequenceNumber) -> bool {
        self.0.lock().contains_key(&message)
    }

    /// For the members of a batch that could not be committed.
    pub(crate) fn suspect(&self, message: SequenceNumber) {
        self.update(message, |_| {});
    }

    pub(crate) fn forget(&self, message: SequenceNumber) {
        self.0.lock().remove(&message);
    }

    /// Whether the message's last error came with an outage. `None` if it is no suspect.
    pub(crate) fn is_in_outage(&self, message: SequenceNumber) -> Option<bool> {
        self.0.lock().get(&message).map(|suspect| suspect.is_in_outage)
    }

    /// Counts an attempt that ended with `error` after `took`. Returns the step of the backoff before the next one.
    pub(crate) fn count(
        &self,
        message: SequenceNumber,
        error: String,
        took: Duration,
        store_works: bool,
        is_in_outage: bool,
    ) -> u32 {
        self.update(message, |suspect| {
            if suspect.errors == 0 {
                (suspect.counted_since, suspect.has_fast_error) = (Instant::now(), false);
            }
            suspect.errors = if store_works { suspect.errors.saturating_add(1) } else { 0 };
            suspect.has_fast_error |= took < SLOW;
            (suspect.error, suspect.is_in_outage) = (error, is_in_outage);
            // The verdict needs no long delay.
            if suspect.errors < MAX_ERRORS { suspect.errors } else { 1 }
        })
    }

    pub(crate) fn verdict(
        &self,
        message: SequenceNumber,
        has_recovered: bool,
        lock_duration: Duration,
    ) -> Option<Failure> {
        self.update(message, |suspect| {
            if has_recovered {
                (suspect.outages, suspect.is_in_outage) = (suspect.outages + 1, false);
            }
            let has_waited = suspect.has_fast_error || suspect.counted_since.elapsed() >= lock_duration + AFTER_LEASE;
            let evidence = if suspect.errors >= MAX_ERRORS && has_waited {
                format!("{MAX_ERRORS} attempts failed while the store served other requests")
            } else if suspect.outages >= MAX_OUTAGES {
                format!("the store went down during each of {MAX_OUTAGES} attempts")
            } else {
                return None;
            };
            // If the failure cannot be committed either, the cause was wider, and the message gets new attempts.
            (suspect.errors, suspect.outages) = (0, 0);
            let error = suspect.error.replace("the store is not available: ", "");
            Some(Failure::new(kind::STORE_ERROR, format!("{error} ({evidence})")))
        })
    }

    fn update<T>(&self, message: SequenceNumber, change: impl FnOnce(&mut Suspect) -> T) -> T {
        let (mut suspects, now) = (self.0.lock(), Instant::now());
        if suspects.len() == suspects.capacity() {
            suspects.retain(|_, suspect| now - suspect.updated < FORGET_AFTER);
        }
        let suspect = suspects.entry(message).or_insert_with(|| Suspect {
            error: String::new(),
            errors: 0,
            outages: 0,
            is_in_outage: false,
            has_fast_error: false,
            counted_since: now,
            updated: now,
        });
        suspect.updated = now;
        change(suspect)
    }
}
