//! The signing key and the handler roster of hosts on the PostgreSQL engine. The first host to start imports its files.

use std::{fmt::Display, path::PathBuf, sync::Arc, time::Duration};

use sprag_api::{Error, shared::SharedState};
use sprag_config::Config;
use sprag_runtime::watch::{Control, Roster, RosterChanges, RosterEntries};

use super::parts;
use crate::{
    failure::{Exit, Failure},
    hostfile::random_hex,
};

pub(super) const ROSTER: &str = "handlers";
pub(super) const SIGNING_KEY: &str = "signing-key";
const POLL_INTERVAL: Duration = Duration::from_secs(1);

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
    if let Some(state) = state
        && let Some(stored) = state.insert(ROSTER, &roster.entries, None).await.map_err(unavailable)?
    {
        roster.entries = stored;
    }
    Ok(roster)
}

/// Exchanges changes rather than whole rosters, because hosts have different files during a rolling deployment.
pub(super) struct RosterSync {
    state: SharedState,
    control: Control,
    last: tokio::sync::Mutex<Baseline>,
}

/// Both sides after the previous exchange.
struct Baseline {
    local: RosterEntries,
    stored: RosterEntries,
}

impl RosterSync {
    /// Polls for as long as the result is in use.
    pub(super) fn start(state: SharedState, control: Control, entries: RosterEntries) -> Arc<Self> {
        let sync = Arc::new(Self { state, control, last: Baseline { local: entries.clone(), stored: entries }.into() });
        let weak = Arc::downgrade(&sync);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                let Some(sync) = weak.upgrade() else { return };
                if let Err(error) = sync.exchange().await {
                    tracing::debug!(%error, "cannot synchronise the handler roster; retrying");
                }
            }
        });
        sync
    }

    pub(super) async fn exchange(&self) -> Result<(), Error> {
        let mut last = self.last.lock().await;
        loop {
            let (stored, version) = self.state.get::<RosterEntries>(ROSTER).await?;
            let mut stored = stored.unwrap_or_default();
            let (control, incoming) = (self.control.clone(), difference(&last.stored, &stored));
            let adopted = tokio::task::spawn_blocking(move || control.adopt(incoming)).await;
            let adopted = adopted.map_err(|error| Error::Unavailable(error.to_string()))?;
            let (before, local) = adopted.map_err(|error| Error::Unavailable(error.to_string()))?;
            // Adopted changes must not be sent back.
            apply(&mut last.local, difference(&before, &local));
            last.stored = stored.clone();
            apply(&mut stored, difference(&last.local, &local));
            if stored == last.stored || self.state.compare_and_set(ROSTER, version, &stored, None).await? {
                *last = Baseline { local, stored };
                return Ok(());
            }
        }
    }
}

fn difference(old: &RosterEntries, new: &RosterEntries) -> RosterChanges {
    let changed = old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name));
    changed.map(|name| (name.clone(), new.get(name).cloned())).collect()
}

fn apply(entries: &mut RosterEntries, changes: RosterChanges) {
    entries.retain(|name, _| !changes.contains_key(name));
    entries.extend(changes.into_iter().filter_map(|(name, entry)| Some((name, entry?))));
}
