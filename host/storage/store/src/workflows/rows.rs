//! Derives a workflow's index rows from its record. Group ids, scopes and descriptions are a stored format.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sprag_core::{
    ids::{Digest, EndpointName, EventType, HandlerName, SessionId},
    time::Timestamp,
    workflow::{Wait, Workflow, WorkflowStatus},
};

use crate::error::Error;

/// Every turn compares all rows of its workflow. More waits, or more called sessions, therefore share one wildcard row.
const MAX_ROWS_OF_A_KIND: usize = 8;

/// An open operation, as filters name it.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WaitName {
    /// Such as `step pay` or `receive Approved or Rejected`.
    pub name: String,
    /// The types of a receive.
    pub signals: Vec<EventType>,
}

impl WaitName {
    /// The first word can be left out, and a receive is also named by each of its types.
    pub fn matches(&self, wanted: &str) -> bool {
        let signal = wanted.strip_prefix("receive ").unwrap_or(wanted);
        self.name == wanted
            || self.name.split_once(' ').is_some_and(|(_, rest)| rest == wanted)
            || self.signals.iter().any(|name| name.as_str() == signal)
    }
}

/// The operations that a workflow is at, each with its opening time, oldest first.
pub fn current_waits(workflow: &Workflow) -> Vec<(WaitName, Timestamp)> {
    // The failed turn may have ended the waits that are stored as open.
    if let Some(step) = workflow.failed_step.as_ref().filter(|_| workflow.is_running()) {
        return vec![(WaitName { name: step.clone(), signals: Vec::new() }, workflow.status_since)];
    }
    let mut waits = Vec::new();
    for operation in workflow.current_operations() {
        let signals = match &operation.wait {
            Wait::Receive { event_types, .. } => event_types.clone(),
            _ => Vec::new(),
        };
        let since = if workflow.failure.is_some() { workflow.status_since } else { operation.opened_at };
        waits.push((WaitName { name: operation.name.clone(), signals }, since));
    }
    waits.sort_by_key(|(_, opened_at)| *opened_at);
    waits
}

/// How many differently named waits a workflow has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WaitCount {
    Zero,
    One,
    Several,
    /// The index has one unnamed wait in their place, which matches every name.
    Many,
}

/// The workflows that agree in all these fields.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WorkflowGroup {
    pub endpoint: EndpointName,
    pub event_type: EventType,
    pub status: WorkflowStatus,
    pub handler: Option<HandlerName>,
    /// The pinned version.
    pub digest: Option<String>,
    /// The last version that did not fit.
    pub unfit: Option<String>,
    pub wait_count: WaitCount,
    /// A workflow is in exactly one group without a wait, and in one more for each of its waits.
    pub wait: Option<WaitName>,
}

impl WorkflowGroup {
    /// The key under which a query finds the group's count.
    pub fn scope(&self) -> i64 {
        scope(&self.endpoint, self.status, self.wait.is_some())
    }

    pub fn encode(&self) -> String {
        serde_json::to_string(self).expect("a group has only texts")
    }

    pub fn decode(description: &str) -> Result<Self, Error> {
        // The parser's message can quote a step's name.
        serde_json::from_str(description).map_err(|error| {
            Error::Unavailable(format!("a row of sprag_workflow_count is invalid at column {}", error.column()))
        })
    }
}

pub(super) fn scope(endpoint: &EndpointName, status: WorkflowStatus, has_wait: bool) -> i64 {
    hash(&format!("{} {has_wait} {endpoint}", status.name()))
}

/// The id of the uncounted group of an endpoint's workflows that wait for a call to a session. `None` is the wildcard.
pub(super) fn callers_id(endpoint: &EndpointName, session: Option<&SessionId>) -> i64 {
    hash(&serde_json::json!([endpoint, session]).to_string())
}

fn hash(text: &str) -> i64 {
    let digest = Digest::of(text.as_bytes()).0;
    i64::from_le_bytes(std::array::from_fn(|index| digest[index]))
}

/// A workflow's membership in one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexRow {
    pub group_id: i64,
    /// `None` in the row of a called session.
    pub group: Option<WorkflowGroup>,
    pub started_at: Timestamp,
    /// When the wait was opened, or else when the workflow got its status.
    pub since: Timestamp,
    /// From then on, the workflow expects a wake or an answer. Only the row without a wait has it.
    pub due_at: Option<Timestamp>,
}

/// An unreadable record counts as a failed workflow without a version, so that operators and purges see it.
pub fn index_rows(endpoint: &EndpointName, key: &str, record: &[u8]) -> Vec<IndexRow> {
    match Workflow::decode(record) {
        Ok(workflow) => {
            let mut rows = counted_rows(endpoint, &workflow);
            rows.extend(caller_rows(endpoint, &workflow));
            rows
        }
        Err(error) => {
            // The parser's message can quote the workflow's data.
            tracing::warn!(%endpoint, key, column = error.column(), "a workflow's record is unreadable");
            vec![unreadable_row(endpoint)]
        }
    }
}

fn unreadable_row(endpoint: &EndpointName) -> IndexRow {
    let group = WorkflowGroup {
        endpoint: endpoint.clone(),
        event_type: "(unreadable)".into(),
        status: WorkflowStatus::Failed,
        handler: None,
        digest: None,
        unfit: None,
        wait_count: WaitCount::Zero,
        wait: None,
    };
    let unknown = Timestamp::default();
    IndexRow { group_id: hash(&group.encode()), group: Some(group), started_at: unknown, since: unknown, due_at: None }
}

fn counted_rows(endpoint: &EndpointName, workflow: &Workflow) -> Vec<IndexRow> {
    let mut waits = BTreeMap::new();
    for (wait, opened_at) in current_waits(workflow) {
        waits.entry(wait).or_insert(opened_at);
    }
    let wait_count = match waits.len() {
        // A turn that saves is at each step only briefly, and its rows stay the same for all of them.
        _ if workflow.carrier().is_some() => WaitCount::Many,
        0 => WaitCount::Zero,
        1 => WaitCount::One,
        2..=MAX_ROWS_OF_A_KIND => WaitCount::Several,
        _ => WaitCount::Many,
    };
    if wait_count == WaitCount::Many {
        let oldest = workflow.carrier().map(|_| workflow.started_at).or(waits.into_values().min());
        waits = BTreeMap::from_iter(oldest.map(|oldest| (WaitName::default(), oldest)));
    }
    let version = workflow.version.as_ref();
    let row = |wait: Option<WaitName>, since: Timestamp, due_at: Option<Timestamp>| {
        let group = WorkflowGroup {
            endpoint: endpoint.clone(),
            event_type: workflow.event_type.clone(),
            status: workflow.overall_status(),
            handler: version.map(|version| version.handler.clone()),
            digest: version.map(|version| version.digest.clone()),
            unfit: version.and_then(|version| version.unfit.clone()),
            wait_count,
            wait,
        };
        IndexRow { group_id: hash(&group.encode()), group: Some(group), started_at: workflow.started_at, since, due_at }
    };
    let mut rows = vec![row(None, workflow.status_since, due_at(workflow))];
    rows.extend(waits.into_iter().map(|(wait, opened_at)| row(Some(wait), opened_at, None)));
    rows
}

fn due_at(workflow: &Workflow) -> Option<Timestamp> {
    if !workflow.is_running() {
        return None;
    }
    // Each step has a new wake. With a constant time, a step leaves the row unchanged.
    if workflow.overall_status() == WorkflowStatus::Running || !workflow.unanswered_calls().is_empty() {
        return Some(workflow.started_at);
    }
    workflow.wake.as_ref().filter(|_| workflow.failure.is_none()).map(|wake| wake.at)
}

fn caller_rows(endpoint: &EndpointName, workflow: &Workflow) -> Vec<IndexRow> {
    if !workflow.is_running() {
        return Vec::new();
    }
    let mut sessions = BTreeSet::from_iter(workflow.unanswered_calls().into_iter().map(|call| Some(&call.session)));
    if sessions.len() > MAX_ROWS_OF_A_KIND {
        sessions = BTreeSet::from([None]);
    }
    let started_at = workflow.started_at;
    let ids = sessions.into_iter().map(|session| callers_id(endpoint, session));
    ids.map(|group_id| IndexRow { group_id, group: None, started_at, since: started_at, due_at: None }).collect()
}
