//! Notices when commits wait for a synchronous standby.
//!
//! A backend continues that wait after its client has disconnected, and no timeout ends it. Cancelling it would make an
//! unreplicated commit visible. The pool therefore keeps such connections, so that they count against its size.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;

use crate::{connections::Connection, fault::Fault, options::Options};

/// A commit that has waited for this long is reported.
pub(crate) const LONG_WAIT: Duration = Duration::from_secs(1);

/// Whether commits to one database wait for a standby. All pools of the process share it.
#[derive(Clone, Default)]
pub struct StandbyWait(Arc<Mutex<State>>);

#[derive(Default)]
enum State {
    #[default]
    Clear,
    Waiting(String),
    /// Commits were waiting, and the last probe failed.
    Unknown,
}

impl StandbyWait {
    pub fn of(options: &Options) -> Self {
        static ALL: Mutex<BTreeMap<Option<String>, StandbyWait>> = Mutex::new(BTreeMap::new());
        ALL.lock().entry(options.target()).or_default().clone()
    }

    /// Why commits wait, if they do. Sends no statement.
    pub fn reason(&self) -> Option<String> {
        match &*self.0.lock() {
            State::Waiting(reason) => Some(reason.clone()),
            State::Clear | State::Unknown => None,
        }
    }

    pub(crate) fn is_possible(&self) -> bool {
        !matches!(*self.0.lock(), State::Clear)
    }

    /// Takes the result of [`find_wait`], and logs a change.
    pub(crate) fn record(&self, reason: Option<String>) {
        let mut state = self.0.lock();
        match (&*state, &reason) {
            (State::Clear | State::Unknown, Some(reason)) => tracing::warn!("{reason}"),
            (State::Waiting(_) | State::Unknown, None) => tracing::info!("commits no longer wait for a standby"),
            _ => {}
        }
        *state = reason.map_or(State::Clear, State::Waiting);
    }

    pub(crate) fn record_failed_probe(&self) {
        let mut state = self.0.lock();
        if matches!(*state, State::Waiting(_)) {
            *state = State::Unknown;
        }
    }
}

/// Describes the wait, if a commit has waited for `at_least` or if a standby is required and none is connected.
pub(crate) async fn find_wait(connection: Connection<'_>, at_least: Duration) -> Result<Option<String>, Fault> {
    // A role that the login has switched to would not see what the user's other backends wait for.
    let sql = format!(
        "SET LOCAL ROLE NONE; SELECT names, connected FROM current_setting('synchronous_standby_names') AS names, \
         (SELECT count(*) AS connected FROM pg_stat_replication) r WHERE names <> '' AND (connected = 0 \
         OR EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' \
         AND coalesce(query_start < now() - interval '{} ms', true)))",
        at_least.as_millis()
    );
    Ok(connection.text_rows(&sql).await?.first().map(|row| {
        format!(
            "commits wait for a synchronous standby (synchronous_standby_names = '{}', standbys connected: {}); \
             restore the standby or change that setting",
            row.get(0).unwrap_or_default(),
            row.get(1).unwrap_or_default()
        )
    }))
}
