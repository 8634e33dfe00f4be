//! State that belongs to the session of the message being handled.
//!
//! Each session has its own keys. `sprag sessions show ID` lists them, and `sprag forget` erases them with the session.
//! They are stored in [`state`] as `$session/ID/KEY`, and that prefix counts towards a key's 1,024 bytes.
//!
//! In a message without a session, every function returns [`StateError::Invalid`].

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::state::{self, Entry, StateError};
use crate::{Failure, session};

const MAX_KEY_BYTES: usize = 1_024;

/// The value's bytes, or `None` if the key is absent.
pub fn get(key: &str) -> Result<Option<Vec<u8>>, StateError> {
    state::get(&stored_key(key)?)
}

/// The value of this key, read as JSON.
pub fn get_json<T: DeserializeOwned>(key: &str) -> Result<Option<T>, Failure> {
    state::get_json(&stored_key(key)?)
}

/// Sets a key. It becomes permanent, even if it had a time to live.
pub fn set(key: &str, value: &[u8]) -> Result<(), StateError> {
    state::set(&stored_key(key)?, value)
}

/// Like [`set`], with the value written as JSON.
pub fn set_json(key: &str, value: &impl Serialize) -> Result<(), Failure> {
    state::set_json(&stored_key(key)?, value)
}

/// Sets a key that expires `ttl` after the commit. A later write without a time to live makes it permanent.
pub fn set_with_ttl(key: &str, value: &[u8], ttl: Duration) -> Result<(), StateError> {
    state::set_with_ttl(&stored_key(key)?, value, ttl)
}

/// Like [`set_with_ttl`], with the value written as JSON.
pub fn set_json_with_ttl(key: &str, value: &impl Serialize, ttl: Duration) -> Result<(), Failure> {
    state::set_json_with_ttl(&stored_key(key)?, value, ttl)
}

/// Deleting a missing key is not an error.
pub fn delete(key: &str) -> Result<(), StateError> {
    state::delete(&stored_key(key)?)
}

/// Sets `value` if the key holds `expected`, and returns whether it did. None means an absent key.
pub fn compare_and_set(key: &str, expected: Option<&[u8]>, value: Option<&[u8]>) -> Result<bool, StateError> {
    state::compare_and_set(&stored_key(key)?, expected, value)
}

/// All of the session's entries whose key starts with `prefix`, in byte order of the keys.
pub fn scan(prefix: &str) -> Result<Vec<Entry>, StateError> {
    let session_prefix = current_prefix()?;
    let entries = state::scan(&join(&session_prefix, prefix)?)?;
    Ok(strip_prefix(&session_prefix, entries))
}

/// The session's entries whose key starts with `prefix`, after the key `after`, at most `limit` (1 to 1,000).
pub fn scan_page(prefix: &str, after: Option<&str>, limit: u32) -> Result<Vec<Entry>, StateError> {
    let session_prefix = current_prefix()?;
    let after = after.map(|key| join(&session_prefix, key)).transpose()?;
    let entries = state::scan_page(&join(&session_prefix, prefix)?, after.as_deref(), limit)?;
    Ok(strip_prefix(&session_prefix, entries))
}

fn current_prefix() -> Result<String, StateError> {
    let Some(session_id) = session::current_id().filter(|id| !id.is_empty()) else {
        let text = "state::session needs a session, but this message has none; send it with a session id, or use state";
        return Err(StateError::Invalid(text.to_owned()));
    };
    Ok(session::key_prefix(&session_id))
}

fn stored_key(key: &str) -> Result<String, StateError> {
    let session_prefix = current_prefix()?;
    if key.is_empty() {
        return Err(StateError::Invalid("the key is empty".to_owned()));
    }
    join(&session_prefix, key)
}

fn join(session_prefix: &str, key: &str) -> Result<String, StateError> {
    if session_prefix.len() + key.len() > MAX_KEY_BYTES {
        return Err(StateError::Invalid(format!(
            "the key has {} bytes and its session's prefix {}, but together they can have at most {MAX_KEY_BYTES}; \
             shorten the key or the session id",
            key.len(),
            session_prefix.len(),
        )));
    }
    Ok(format!("{session_prefix}{key}"))
}

fn strip_prefix(session_prefix: &str, mut entries: Vec<Entry>) -> Vec<Entry> {
    for entry in &mut entries {
        entry.key.drain(..session_prefix.len());
    }
    entries
}
