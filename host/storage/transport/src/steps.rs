//! What a workflow's running steps need from an engine: their session's new messages, and a place for their progress.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_core::{
    call,
    ids::{EntityName, SequenceNumber, SessionId},
    workflow::{Document, RunningStep},
};
use sprag_macros::async_trait;
use tokio::time::Instant;

use crate::{calls::Callers, error::Error};

#[async_trait]
pub trait StepSupport: Send + Sync {
    /// The session's first active message from `from` on, except the one at its head. Concurrent calls share a round trip.
    async fn next_queued(
        &self,
        source: &EntityName,
        session: &SessionId,
        from: SequenceNumber,
    ) -> Result<Option<SequenceNumber>, Error>;

    /// Whether the source, or its topic, gives the messages that it receives a time to live.
    fn has_default_ttl(&self, source: &EntityName) -> Result<bool, Error>;

    /// The tries that run on this host.
    fn local_steps(&self) -> &LocalSteps;

    /// The session's tries on any host. Those of another host appear after a report or a few seconds.
    async fn running_steps(&self, source: &EntityName, session: &SessionId) -> Result<Vec<RunningStep>, Error> {
        Ok(self.local_steps().of_session(source, session))
    }

    /// The sessions that have [`Self::running_steps`].
    async fn sessions_with_steps(&self, source: &EntityName) -> Result<Vec<SessionId>, Error> {
        Ok(self.local_steps().sessions(source))
    }
}

/// The key in [`Callers`] of a session's live queries. No endpoint has an empty name, so this is no call's key.
pub fn live_query_key(session: &SessionId) -> u64 {
    call::notification_key(&"".into(), session.as_str())
}

/// A session of a source.
pub type SessionKey = (EntityName, SessionId);

/// The tries that run on this host. Cheap to clone.
#[derive(Clone)]
pub struct LocalSteps {
    state: Arc<Mutex<State>>,
    callers: Callers,
}

#[derive(Default)]
struct State {
    /// Counts all changes.
    version: u64,
    sessions: BTreeMap<SessionKey, SessionSteps>,
}

struct SessionSteps {
    since: Instant,
    /// Of the last change.
    version: u64,
    /// By the version at which each try began. Never empty.
    tries: BTreeMap<u64, RunningStep>,
}

/// Lists a try until it is dropped.
pub struct ListedStep {
    steps: LocalSteps,
    session: SessionKey,
    number: u64,
    /// Set by the first report.
    live_query_key: Option<u64>,
}

impl LocalSteps {
    /// Reports wake the live queries among `callers`.
    pub fn new(callers: Callers) -> Self {
        Self { state: Arc::default(), callers }
    }

    pub fn add(&self, session: SessionKey, step: RunningStep) -> ListedStep {
        let mut state = self.state.lock();
        state.version += 1;
        let version = state.version;
        let new = || SessionSteps { since: Instant::now(), version, tries: BTreeMap::new() };
        let entry = state.sessions.entry(session.clone()).or_insert_with(new);
        entry.version = version;
        entry.tries.insert(version, step);
        ListedStep { steps: self.clone(), session, number: version, live_query_key: None }
    }

    pub fn of_session(&self, source: &EntityName, session: &SessionId) -> Vec<RunningStep> {
        let state = self.state.lock();
        let entry = state.sessions.get(&(source.clone(), session.clone()));
        entry.map(|entry| entry.tries.values().cloned().collect()).unwrap_or_default()
    }

    pub fn sessions(&self, source: &EntityName) -> Vec<SessionId> {
        let state = self.state.lock();
        state.sessions.keys().filter(|(entity, _)| entity == source).map(|(_, session)| session.clone()).collect()
    }

    /// The sessions that have a report or have run steps for `min_age`, each with a number that rises at every change.
    pub fn versions(&self, min_age: Duration) -> BTreeMap<SessionKey, u64> {
        let now = Instant::now();
        let mut versions = BTreeMap::new();
        for (key, entry) in &self.state.lock().sessions {
            if now - entry.since >= min_age || entry.tries.values().any(|step| step.progress.is_some()) {
                versions.insert(key.clone(), entry.version);
            }
        }
        versions
    }
}

impl ListedStep {
    pub fn report(&mut self, progress: Document) {
        self.live_query_key.get_or_insert_with(|| live_query_key(&self.session.1));
        self.change(|tries| {
            tries.entry(self.number).and_modify(|step| step.progress = Some(progress));
        });
    }

    fn change(&self, apply: impl FnOnce(&mut BTreeMap<u64, RunningStep>)) {
        let mut state = self.steps.state.lock();
        state.version += 1;
        let version = state.version;
        let entry = state.sessions.get_mut(&self.session).expect("a session is listed until its last try is dropped");
        entry.version = version;
        apply(&mut entry.tries);
        if entry.tries.is_empty() {
            state.sessions.remove(&self.session);
        }
        drop(state);
        if let Some(key) = self.live_query_key {
            self.steps.callers.wake(key);
        }
    }
}

impl Drop for ListedStep {
    fn drop(&mut self) {
        self.change(|tries| {
            tries.remove(&self.number);
        });
    }
}
