//! Sessions whose state is none of ours: whoever may receive from a queue can write one, and an earlier consumer may have left it.
//!
//! Such a session stands still, and its state is left alone, until an operator wants it made anew (`mend-session`, P32). Then it is made of what is
//! recorded: the event that blocks the session, and what is parked in it. So nothing overtakes what waits.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::{
    ids::{EndpointName, SequenceNumber, SessionId},
    outcome::Outcome,
    session_state::Block,
};
use sprag_store::{Store, query};
use tokio::time::Instant;

/// For how long a look counts. On a far broker somebody holds the session between two looks, and nobody else can look.
const KNOWN_FOR: Duration = Duration::from_secs(60);

/// Those that this host has met lately.
#[derive(Default)]
pub struct Unreadable(Mutex<HashMap<SessionId, Met>>);

struct Met {
    at: Instant,
    /// No message before this one asks for a new state.
    looked_to: SequenceNumber,
}

impl Met {
    fn counts(&self) -> bool {
        self.at.elapsed() < KNOWN_FOR
    }
}

impl Unreadable {
    pub fn has(&self, session: &SessionId) -> bool {
        self.0.lock().get(session).is_some_and(Met::counts)
    }

    pub fn count(&self) -> u64 {
        self.0.lock().values().filter(|met| met.counts()).count() as u64
    }

    pub fn sessions(&self) -> BTreeSet<SessionId> {
        self.0.lock().iter().filter(|(_, met)| met.counts()).map(|(session, _)| session.clone()).collect()
    }

    pub(crate) fn forget(&self, session: &SessionId) {
        self.0.lock().remove(session);
    }

    /// Answers from which message on it is to be looked at. None: it is news.
    pub(crate) fn meet(&self, session: &SessionId) -> Option<SequenceNumber> {
        let mut all = self.0.lock();
        all.retain(|_, met| met.counts());
        let looked_to = all.get(session).map(|met| met.looked_to);
        let now = Met { at: Instant::now(), looked_to: looked_to.unwrap_or(SequenceNumber(0)) };
        all.insert(session.clone(), now);
        looked_to
    }

    pub(crate) fn looked(&self, session: &SessionId, to: SequenceNumber) {
        if let Some(met) = self.0.lock().get_mut(session) {
            *met = Met { at: Instant::now(), looked_to: to };
        }
    }
}

/// The event that a session waits for, as far as the store knows: the last one that failed or was handed off, and is not resolved.
pub async fn blocker(
    store: &dyn Store,
    endpoint: &EndpointName,
    session: &SessionId,
) -> Result<Option<Block>, sprag_store::Error> {
    let filter = query::EventFilter {
        endpoint: Some(endpoint.clone()),
        session: Some(session.clone()),
        outcomes: vec![Outcome::Failed, Outcome::Handoff],
        ..query::EventFilter::default()
    };
    let newest = store.events(&filter, &query::Page { after: None, limit: 1 }).await?.items.pop();
    Ok(newest.map(|row| Block::from(&row.outcome)))
}

/// The session's deferred events, newest first. Every store has an index for this query.
pub async fn deferred_events(
    store: &dyn Store,
    endpoint: &EndpointName,
    session: &SessionId,
    limit: u32,
) -> Result<Vec<query::EventRow>, sprag_store::Error> {
    let filter = query::EventFilter {
        endpoint: Some(endpoint.clone()),
        session: Some(session.clone()),
        outcomes: vec![Outcome::Deferred],
        ..query::EventFilter::default()
    };
    Ok(store.events(&filter, &query::Page { after: None, limit }).await?.items)
}
