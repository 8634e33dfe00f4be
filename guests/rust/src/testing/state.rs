//! The fake of the `state` interface.

use std::time::Duration;

use super::{MAX_MILLIS, run::Run};
use crate::state::{Entry, StateError};

fn require(condition: bool, text: &str) -> Result<(), StateError> {
    if condition { Ok(()) } else { Err(StateError::Invalid(text.to_owned())) }
}

fn require_step() -> Result<(), StateError> {
    Run::with(|run| run.require_step("state")).map_err(StateError::Invalid)
}

fn check_key(key: &str) -> Result<(), StateError> {
    require_step()?;
    require(!key.starts_with("$sprag/timer/"), "keys under $sprag/timer/ are reserved")?;
    require(!key.starts_with("$sprag/call/"), "keys under $sprag/call/ are reserved")?;
    require((1..=1024).contains(&key.len()), "a key must have 1 to 1024 bytes")
}

fn write(key: &str, value: Option<&[u8]>) -> Result<(), StateError> {
    check_key(key)?;
    let length = value.map_or(0, <[u8]>::len);
    require(length <= 1 << 20, "a value must not exceed 1 MiB")?;
    Run::with(|run| {
        let size = key.len() + length + 64;
        run.output_bytes += size;
        run.output_bytes -= run.write_sizes.insert(key.to_owned(), size).unwrap_or(0);
        if run.output_bytes > run.host.limits.outgoing_bytes {
            let text = "published messages and state writes exceed limits.outgoing_bytes";
            run.exceeded_limit = Some(text.to_owned());
            // The real host also stops the handler here.
            panic!("{text}");
        }
        run.host.expiries.remove(key);
        match value {
            Some(value) => run.host.state.insert(key.to_owned(), value.to_vec()),
            None => run.host.state.remove(key),
        }
    });
    Ok(())
}

pub fn get(key: &str) -> Result<Option<Vec<u8>>, StateError> {
    check_key(key)?;
    Ok(Run::with(|run| run.host.state.get(key).cloned()))
}

pub fn set(key: &str, value: &[u8]) -> Result<(), StateError> {
    write(key, Some(value))
}

pub fn set_with_ttl(key: &str, value: &[u8], ttl: u64) -> Result<(), StateError> {
    require((1..=MAX_MILLIS).contains(&ttl), "a time to live must be between 1 ms and 3650 days")?;
    set(key, value)?;
    Run::with(|run| run.host.expiries.insert(key.to_owned(), run.host.time() + Duration::from_millis(ttl)));
    Ok(())
}

pub fn delete(key: &str) -> Result<(), StateError> {
    write(key, None)
}

pub fn compare_and_set(key: &str, expected: Option<&[u8]>, value: Option<&[u8]>) -> Result<bool, StateError> {
    if get(key)?.as_deref() == expected { write(key, value).map(|()| true) } else { Ok(false) }
}

pub fn scan(prefix: &str, after: Option<&str>, limit: u32) -> Result<Vec<Entry>, StateError> {
    require_step()?;
    require((1..=1000).contains(&limit), "the limit of a scan must be 1 to 1000")?;
    let after = after.unwrap_or_default();
    require(prefix.len().max(after.len()) <= 1024, "a key must not exceed 1024 bytes")?;
    Ok(Run::with(|run| {
        let entries = run.host.state.iter().filter(|(key, _)| key.starts_with(prefix) && key.as_str() > after);
        entries.take(limit as usize).map(|(key, value)| Entry { key: key.clone(), value: value.clone() }).collect()
    }))
}
