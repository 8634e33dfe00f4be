//! Shares the watcher's roster of expected and retired files among the hosts of one engine.

use std::sync::Arc;

use sprag_api::{Error, Result, shared::SharedState};
use sprag_runtime::watch::{Control, Roster, RosterChanges, RosterEntries};

use crate::steps::POLL_INTERVAL;

/// The roster's key in the shared state.
pub const ROSTER_KEY: &str = "handlers";

/// Replaces the entries with the shared ones. The first host to start stores its own instead.
pub async fn import_roster(state: &SharedState, roster: &mut Roster) -> std::result::Result<(), sprag_store::Error> {
    if let Some(stored) = state.insert(ROSTER_KEY, &roster.entries, None).await? {
        roster.entries = stored;
    }
    Ok(())
}

/// Exchanges changes rather than whole rosters, because hosts have different files during a rolling deployment.
pub(crate) struct RosterSync {
    state: SharedState,
    watcher: Control,
    last: tokio::sync::Mutex<RosterBaseline>,
}

/// Both sides after the previous exchange.
struct RosterBaseline {
    local: RosterEntries,
    stored: RosterEntries,
}

impl RosterSync {
    /// Polls for as long as the result is in use.
    pub(crate) fn start(state: SharedState, watcher: Control, entries: RosterEntries) -> Arc<Self> {
        let last = RosterBaseline { local: entries.clone(), stored: entries };
        let sync = Arc::new(Self { state, watcher, last: last.into() });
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

    pub(crate) async fn exchange(&self) -> Result<()> {
        let mut last = self.last.lock().await;
        loop {
            let (stored, version) = self.state.get::<RosterEntries>(ROSTER_KEY).await?;
            let mut stored = stored.unwrap_or_default();
            let watcher = self.watcher.clone();
            let incoming = difference(&last.stored, &stored);
            let adopted = tokio::task::spawn_blocking(move || watcher.adopt(incoming)).await;
            let adopted = adopted.map_err(|error| Error::Unavailable(error.to_string()))?;
            let (before, local) = adopted.map_err(|error| Error::Unavailable(error.to_string()))?;
            // Adopted changes must not be sent back.
            apply(&mut last.local, difference(&before, &local));
            last.stored = stored.clone();
            apply(&mut stored, difference(&last.local, &local));
            if stored == last.stored || self.state.compare_and_set(ROSTER_KEY, version, &stored, None).await? {
                *last = RosterBaseline { local, stored };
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
