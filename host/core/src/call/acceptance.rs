//! Remembers which callers were told to wait for an id that had no record yet.
//!
//! Two different calls can wait in the queue under one id, and only the first to commit gets a record. A caller who
//! later asks by the id alone must not get the other call's answer. The acceptance has its own key, because writing
//! the record would invalidate a run in progress.

use crate::ids::MessageId;

/// The value once calls with different fingerprints have been accepted. No fingerprint equals it.
const CONTESTED: &[u8] = b"*";

/// The state key that belongs to the record under `record_key`.
pub fn key(record_key: &str) -> String {
    format!("{record_key}/accepted")
}

/// A request's nonce. The prefix tells the upgrade that the call's acceptance is recorded.
pub fn nonce(random_id: &MessageId) -> String {
    format!("r{random_id}")
}

/// The value to store when a call with this fingerprint is accepted. `None`: the stored one stays.
pub fn after_accepting<'a>(stored: Option<&[u8]>, fingerprint: &'a str) -> Option<&'a [u8]> {
    match stored {
        None => Some(fingerprint.as_bytes()),
        Some(value) if value == fingerprint.as_bytes() || value == CONTESTED => None,
        Some(_) => Some(CONTESTED),
    }
}

/// Whether a record with this fingerprint belongs to every caller who can be waiting for its id.
pub fn is_unambiguous(stored: Option<&[u8]>, fingerprint: &str) -> bool {
    stored.is_none_or(|value| value == fingerprint.as_bytes())
}
