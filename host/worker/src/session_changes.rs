//! Tells live queries that a commit has changed their session's data.

use std::{sync::Arc, time::Duration};

use sprag_core::{effect::Commit, ids::SessionId};
use sprag_transport::{Subscription, Transport, live_query_key};

/// Uses the engine's notifications for callers, which reach all of its hosts.
#[derive(Clone)]
pub struct SessionChanges {
    /// The transport of the host's engine.
    pub engine: Arc<dyn Transport>,
    /// How long a query waits for a notification before it runs again anyway. A host can crash before it sends one, and
    /// hosts with engines of their own send none.
    pub poll_interval: Duration,
}

impl SessionChanges {
    /// Subscribe before reading, so that no later change is missed.
    pub fn subscribe(&self, session: &SessionId) -> Option<Subscription> {
        Some(self.engine.call_support()?.callers().subscribe(live_query_key(session)))
    }

    pub(crate) fn notify(&self, session: &SessionId) {
        if let Some(support) = self.engine.call_support() {
            support.notify_callers(live_query_key(session));
        }
    }
}

/// Whether a query can see anything of this commit.
pub(crate) fn changes_data(commit: &Commit) -> bool {
    commit.write().is_some_and(|write| !write.unit.writes.is_empty() || write.unit.transaction.is_some())
}
