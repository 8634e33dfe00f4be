//! Reads the workflows of an engine, including those of endpoints that this host does not serve.

use std::sync::Arc;

use sprag_api::{Error, Result, shared::SharedState};
use sprag_core::{
    ids::{EndpointName, EntityName, SessionId},
    time::Timestamp,
    workflow::{Workflow, keys},
};
use sprag_endpoints::EndpointDirectory;
use sprag_store::{
    Store,
    query::Page,
    workflows::{IndexedRecord, WorkflowQuery},
};
use sprag_transport::Transport;

use crate::sources::{Sources, atomic_sources};

const PAGE_SIZE: u32 = 200;

#[derive(Clone)]
pub struct WorkflowEngine {
    pub directory: EndpointDirectory,
    /// The engine's own store.
    pub store: Arc<dyn Store>,
}

pub(crate) struct RunningWorkflow {
    pub(crate) endpoint: EndpointName,
    pub(crate) source: EntityName,
    pub(crate) workflow: Workflow,
}

/// Exists while an erasure has removed the messages of a session's workflows, but not yet their records.
pub(crate) fn erasure_marker(session: &SessionId) -> String {
    format!("{}erasing", keys::data_of(session))
}

impl WorkflowEngine {
    pub(crate) fn transport(&self) -> Result<&dyn Transport> {
        let first = self.directory.transports().first();
        first.map(|transport| &**transport).ok_or_else(|| Error::Invalid("this host has no engine of its own".into()))
    }

    /// The endpoints that can have running workflows.
    pub(crate) async fn sources(&self) -> Result<Sources> {
        let mut sources = atomic_sources(&SharedState::new(Arc::clone(&self.store))).await?;
        let own = self.directory.endpoints().iter().filter(|endpoint| endpoint.is_atomic());
        sources.extend(own.map(|endpoint| (endpoint.name.clone(), endpoint.source.clone())));
        Ok(sources)
    }

    pub(crate) fn scan(&self, sources: Sources) -> RunningScan<'_> {
        let query = WorkflowQuery::running(sources.keys().cloned().collect());
        let next_page = (!sources.is_empty()).then_some(Page { after: None, limit: PAGE_SIZE });
        RunningScan { store: &*self.store, sources, query, next_page, unread: Vec::new().into_iter() }
    }

    /// Includes every workflow that has an unanswered call, or a wake that is due by `cutoff`, and started by then.
    pub(crate) fn scan_due(&self, sources: Sources, cutoff: Timestamp) -> RunningScan<'_> {
        let mut scan = self.scan(sources);
        scan.query.due_by = Some(cutoff);
        scan
    }

    /// Includes every workflow that has an unanswered call to one of the sessions.
    pub(crate) fn scan_callers(&self, sources: Sources, sessions: Vec<SessionId>) -> RunningScan<'_> {
        let mut scan = self.scan(sources);
        scan.query.calls_to = Some(sessions);
        scan
    }

    /// The workflow's current record. `None` if it has ended or is being erased.
    pub(super) async fn reread(&self, running: &RunningWorkflow) -> Result<Option<Workflow>> {
        let RunningWorkflow { endpoint, workflow, .. } = running;
        // An erasure deletes the marker after the record.
        if self.store.state_get(endpoint, &erasure_marker(&workflow.session)).await?.is_some() {
            let session = &workflow.session;
            tracing::warn!(%endpoint, %session, "a workflow is partly erased; repeat `sprag forget` if it failed");
            return Ok(None);
        }
        let key = keys::record(&workflow.session, &keys::slot(&workflow.event_type));
        Ok(self.store.state_get(endpoint, &key).await?.and_then(|row| decode_running(&key, &row.value)))
    }
}

pub(crate) struct RunningScan<'a> {
    store: &'a dyn Store,
    sources: Sources,
    query: WorkflowQuery,
    /// `None` after the last page.
    next_page: Option<Page>,
    unread: std::vec::IntoIter<IndexedRecord>,
}

impl RunningScan<'_> {
    pub(crate) async fn next(&mut self) -> Result<Option<RunningWorkflow>> {
        loop {
            for IndexedRecord { endpoint, key, stored, .. } in self.unread.by_ref() {
                if let Some(workflow) = decode_running(&key, &stored.value) {
                    return Ok(Some(RunningWorkflow { source: self.sources[&endpoint].clone(), endpoint, workflow }));
                }
            }
            let Some(page) = &self.next_page else { return Ok(None) };
            let listing = self.store.workflow_records(&self.query, page).await?;
            self.next_page = listing.next.map(|cursor| Page { after: Some(cursor), limit: PAGE_SIZE });
            self.unread = listing.items.into_iter();
        }
    }
}

/// An unreadable record must not prevent an erasure, or the recovery of other workflows.
fn decode_running(key: &str, value: &[u8]) -> Option<Workflow> {
    match Workflow::decode(value) {
        Ok(workflow) => Some(workflow).filter(Workflow::is_running),
        Err(error) => {
            // The parser's message can quote the workflow's data.
            tracing::warn!(key, column = error.column(), "skipping an unreadable workflow record");
            None
        }
    }
}
