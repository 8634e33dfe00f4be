//! The simulation's record, together with the effects that have reached the storage.

use sprag_core::{
    call,
    outcome::Outcome,
    workflow::{Phase, Workflow, keys},
};
use sprag_store::query::{EventFilter, EventRow, Page};
use sprag_testkit::store::workflows::find_difference;
use sprag_transport::Part;

use super::{
    Workflows,
    record::{Record, Try},
};
use crate::{
    fake_workflow::Seen,
    simulation::storage::{READABLE, Storage, body_text},
    world::{ENDPOINT, OUT},
};

pub(super) struct Evidence {
    pub(super) record: Record,
    /// The labels in the state, sorted.
    pub(super) written: Vec<String>,
    /// The labels of the published messages, sorted.
    pub(super) published: Vec<String>,
    pub(super) workflows: Vec<Workflow>,
}

impl Evidence {
    pub(super) async fn read(scenario: &Workflows, storage: &Storage) -> Self {
        let written = storage.state().await.into_keys().filter(|key| !call::is_key(key)).collect();
        let messages = storage.peek(OUT, Part::Active).await;
        let mut published: Vec<String> = messages.iter().map(|peeked| body_text(&peeked.message)).collect();
        published.sort();
        let workflows = workflows(storage).await;
        let record = scenario.record.lock().clone();
        Self { record, written, published, workflows }
    }

    pub(super) fn has_committed(&self, tried: &Try) -> bool {
        self.written.contains(&tried.label())
    }

    /// The first committed try of a step.
    pub(super) fn commit_of(&self, session: &str, step: &str) -> Option<&Try> {
        self.record.tries.iter().find(|tried| tried.is_of(session, step) && self.has_committed(tried))
    }

    /// What the session's function saw in its replays, and before its committed steps.
    pub(super) fn committed_views(&self, session: &str) -> Vec<&[Seen]> {
        let replays = self.record.views.iter().filter(|view| view.session == session && view.is_replay);
        let commits = self.record.tries.iter().filter(|tried| tried.session == session && self.has_committed(tried));
        replays.map(|view| view.seen.as_slice()).chain(commits.map(|tried| tried.seen.as_slice())).collect()
    }

    /// The longest of the committed views.
    pub(super) fn history(&self, session: &str) -> &[Seen] {
        self.committed_views(session).into_iter().max_by_key(|seen| seen.len()).unwrap_or_default()
    }

    pub(super) fn phase(&self, session: &str) -> Option<&Phase> {
        self.workflows.iter().find(|workflow| workflow.session.as_str() == session).map(|workflow| &workflow.phase)
    }
}

pub(crate) async fn workflows(storage: &Storage) -> Vec<Workflow> {
    let records = storage.state().await.into_iter().filter(|(key, _)| key.starts_with(keys::RECORDS));
    records.map(|(_, value)| Workflow::decode(value.as_bytes()).expect("the record is valid")).collect()
}

/// Compares the rows and counts of the workflow index with the records.
pub(crate) async fn check_indexes(storage: &Storage) -> Option<String> {
    find_difference(&*storage.store, &ENDPOINT.into()).await
}

pub(crate) async fn events(storage: &Storage, outcomes: Vec<Outcome>) -> Vec<EventRow> {
    let filter = EventFilter { outcomes, ..EventFilter::default() };
    storage.store.events(&filter, &Page::default()).await.expect(READABLE).items
}
