//! The signing key and the handler roster of hosts on the PostgreSQL engine. The first host to start imports its files.

use std::{fmt::Display, path::PathBuf};

use sprag_api::shared::SharedState;
use sprag_config::Config;
use sprag_runtime::watch::Roster;

use super::parts;
use crate::{
    failure::{Exit, Failure},
    hostfile::random_hex,
};

pub(super) const SIGNING_KEY: &str = "signing-key";

pub(super) fn unavailable(error: impl Display) -> Failure {
    Failure::new(Exit::TryAgain, format!("[host] engine: {error}")).code("SPR0504")
}

pub(super) async fn signing_key(config: &Config, state: Option<&SharedState>) -> Result<Vec<u8>, Failure> {
    let Some(state) = state.filter(|_| config.host.control_key.is_none()) else { return parts::control_key(config) };
    let has_file = config.host.data.join("control.key").exists();
    let key = if has_file { parts::control_key(config)? } else { random_hex(32).into_bytes() };
    Ok(state.insert(SIGNING_KEY, &key, None).await.map_err(unavailable)?.unwrap_or(key))
}

/// The flight recorder identifies messages by sequence number, so each database needs its own file.
pub(super) async fn flight_file(config: &Config, state: Option<&SharedState>) -> Result<PathBuf, Failure> {
    let Some(state) = state else { return Ok(config.host.data.join("flight")) };
    let id = getrandom::u64().map_err(|error| Failure::failed(format!("cannot generate an id: {error}")))?;
    let id = state.insert("database-id", &id, None).await.map_err(unavailable)?.unwrap_or(id);
    Ok(config.host.data.join(format!("flight-{id:016x}")))
}

/// The local file remains as a copy for `sprag check`.
pub(super) async fn roster(config: &Config, state: Option<&SharedState>) -> Result<Roster, Failure> {
    let mut roster = super::roster(config)?;
    if let Some(state) = state {
        sprag_releases::import_roster(state, &mut roster).await.map_err(unavailable)?;
    }
    Ok(roster)
}
