//! Key-value pairs that belong to the endpoint and commit with the run.
//!
//! A run sees its own writes. If another run changes a key that this run has read, nothing commits and the run is
//! repeated.
//!
//! All sessions share these keys. [`session`] has those of one session.

pub mod session;

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Failure;
use crate::errors::ToFailure;
use crate::imports::state;

pub use crate::bindings::sprag::handler::state::{Entry, StateError};

/// How many entries [`scan`] asks for at a time: the most that the host gives.
const PAGE: u32 = 1_000;

/// The value's bytes, or `None` if the key is absent.
pub fn get(key: &str) -> Result<Option<Vec<u8>>, StateError> {
    state::get(key)
}

/// The value of this key, read as JSON.
pub fn get_json<T: DeserializeOwned>(key: &str) -> Result<Option<T>, Failure> {
    let Some(bytes) = state::get(key)? else { return Ok(None) };
    crate::json::from_slice(&bytes)
        .map(Some)
        .map_err(|error| Failure::failed("state-value", format!("state {key:?}: {error}")))
}

/// Sets a key. It becomes permanent, even if it had a time to live.
pub fn set(key: &str, value: &[u8]) -> Result<(), StateError> {
    state::set(key, value)
}

/// Like [`set`], with the value written as JSON.
pub fn set_json(key: &str, value: &impl Serialize) -> Result<(), Failure> {
    Ok(state::set(key, &crate::json::to_vec(value)?)?)
}

/// Sets a key that expires `ttl` after the commit. A later write without a time to live makes it permanent.
pub fn set_with_ttl(key: &str, value: &[u8], ttl: Duration) -> Result<(), StateError> {
    state::set_with_ttl(key, value, crate::outcome::millis(ttl))
}

/// Like [`set_with_ttl`], with the value written as JSON.
pub fn set_json_with_ttl(key: &str, value: &impl Serialize, ttl: Duration) -> Result<(), Failure> {
    Ok(set_with_ttl(key, &crate::json::to_vec(value)?, ttl)?)
}

/// Deleting a missing key is not an error.
pub fn delete(key: &str) -> Result<(), StateError> {
    state::delete(key)
}

/// Sets `value` if the key holds `expected`, and returns whether it did. None means an absent key.
pub fn compare_and_set(key: &str, expected: Option<&[u8]>, value: Option<&[u8]>) -> Result<bool, StateError> {
    state::compare_and_set(key, expected, value)
}

/// All entries whose key starts with `prefix`, in byte order of the keys.
pub fn scan(prefix: &str) -> Result<Vec<Entry>, StateError> {
    let mut entries = scan_page(prefix, None, PAGE)?;
    let mut last_page = entries.len();
    while last_page == PAGE as usize {
        let page = scan_page(prefix, entries.last().map(|entry| entry.key.as_str()), PAGE)?;
        last_page = page.len();
        entries.extend(page);
    }
    Ok(entries)
}

/// Entries whose key starts with `prefix`, after the key `after`, at most `limit` (1 to 1,000).
pub fn scan_page(prefix: &str, after: Option<&str>, limit: u32) -> Result<Vec<Entry>, StateError> {
    state::scan(prefix, after, limit)
}

impl ToFailure for StateError {
    fn to_failure(&self) -> Failure {
        match self {
            StateError::Invalid(text) => Failure::failed("state-invalid", text),
            // The run ends as transient whatever it returns; this says the same.
            StateError::Unavailable => Failure::transient("the state store is unavailable"),
        }
    }
}
