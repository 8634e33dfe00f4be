//! The handler's `config` table in `sprag.toml`.

use serde::de::DeserializeOwned;

use crate::Failure;
use crate::imports::config;

/// The value of this key: a string unchanged, any other value as JSON.
pub fn get(key: &str) -> Option<String> {
    config::get(key)
}

/// The value of this key, a number, list or table, read as JSON.
pub fn json<T: DeserializeOwned>(key: &str) -> Result<Option<T>, Failure> {
    let Some(text) = config::get(key) else { return Ok(None) };
    crate::json::from_slice(text.as_bytes())
        .map(Some)
        .map_err(|error| Failure::failed("configuration", format!("config.{key} = {text:?}: {error}")))
}

/// Every key with its value.
pub fn all() -> Vec<(String, String)> {
    config::all()
}
