//! Queries of the workflow index, and their results.

use std::collections::BTreeMap;

use sprag_core::{
    ids::{EndpointName, EventType, SessionId},
    time::Timestamp,
    workflow::{Workflow, WorkflowStatus, keys},
};

use super::{
    moves::VersionMoves,
    rows::{WaitCount, WorkflowGroup, callers_id, scope},
};
use crate::{
    error::Error,
    paging::{Listing, Page},
    state::Versioned,
};

const RUNNING: [WorkflowStatus; 4] =
    [WorkflowStatus::Failed, WorkflowStatus::Failing, WorkflowStatus::Waiting, WorkflowStatus::Running];

#[derive(Debug, Clone, Default)]
pub struct WorkflowQuery {
    pub endpoints: Vec<EndpointName>,
    /// Empty: any status.
    pub statuses: Vec<WorkflowStatus>,
    pub event_type: Option<EventType>,
    /// A prefix of the version's digest.
    pub digest: Option<String>,
    pub except_digest: Option<String>,
    /// Without them, the query compares the pinned versions.
    pub moves: BTreeMap<EndpointName, VersionMoves>,
    pub wait_count: Option<WaitCount>,
    /// This also selects every workflow with [`WaitCount::Many`], so the caller has to check the records.
    pub waiting_for: Option<String>,
    /// Only for groups: also return those with a wait. `waiting_for` returns only those.
    pub includes_waits: bool,
    /// Only for records, like the following fields.
    pub started_by: Option<Timestamp>,
    /// The latest opening of the wait in `waiting_for`, or else the latest change of status.
    pub since_by: Option<Timestamp>,
    /// Selects the workflows that expect a wake or an answer by then, and orders them by that time. It excludes the
    /// use of `started_by` and `waiting_for`.
    pub due_by: Option<Timestamp>,
    /// Selects the running workflows that wait for a call to one of these sessions, or to many sessions. Of the other
    /// fields, only `endpoints` applies.
    pub calls_to: Option<Vec<SessionId>>,
}

impl WorkflowQuery {
    /// The workflows that have started and have not ended.
    pub fn running(endpoints: Vec<EndpointName>) -> Self {
        Self { endpoints, statuses: RUNNING.into(), ..Self::default() }
    }

    /// Selects only [running](Self::running) workflows, unless the query has a status.
    pub fn exclude_ended(&mut self) {
        if self.statuses.is_empty() {
            self.statuses = RUNNING.into();
        }
    }

    /// A group's version after the moves.
    pub fn digest_of<'a>(&'a self, group: &'a WorkflowGroup) -> Option<&'a str> {
        let moved = self.moves.get(&group.endpoint).and_then(|moves| moves.of_group(group));
        moved.map(|moved| moved.to.as_str()).or(group.digest.as_deref())
    }

    /// The [scopes](WorkflowGroup::scope) of the groups that can match, without duplicates.
    pub fn scopes(&self) -> Vec<i64> {
        let statuses = if self.statuses.is_empty() { &WorkflowStatus::ALL[..] } else { &self.statuses };
        let mut scopes = Vec::new();
        for endpoint in &self.endpoints {
            for status in statuses {
                scopes.push(scope(endpoint, *status, self.waiting_for.is_some()));
                scopes.extend(self.includes_waits.then(|| scope(endpoint, *status, true)));
            }
        }
        scopes.sort_unstable();
        scopes.dedup();
        scopes
    }

    /// Whether a group within [`Self::scopes`] matches.
    pub fn matches(&self, group: &WorkflowGroup) -> bool {
        let digest = self.digest_of(group).unwrap_or_default();
        let has_wait = |wanted: &str| {
            group.wait_count == WaitCount::Many || group.wait.as_ref().is_some_and(|wait| wait.matches(wanted))
        };
        self.event_type.as_ref().is_none_or(|wanted| *wanted == group.event_type)
            && self.digest.as_ref().is_none_or(|wanted| digest.starts_with(wanted))
            && self.except_digest.as_deref() != Some(digest)
            && self.wait_count.is_none_or(|wanted| wanted == group.wait_count)
            && self.waiting_for.as_deref().is_none_or(has_wait)
    }

    /// The ids of the groups whose rows lead to the records, given the matching groups.
    pub fn group_ids(&self, matching: impl IntoIterator<Item = i64>) -> Vec<i64> {
        let Some(sessions) = &self.calls_to else { return matching.into_iter().collect() };
        let mut ids = Vec::new();
        for endpoint in &self.endpoints {
            ids.push(callers_id(endpoint, None));
            ids.extend(sessions.iter().map(|session| callers_id(endpoint, Some(session))));
        }
        ids
    }

    /// Every record of the page has a lower position than this.
    pub fn upper_bound(&self, page: &Page) -> Result<Position, Error> {
        let at = self.due_by.or(self.started_by).map_or(i64::MAX, |latest| latest.0.saturating_add(1));
        let bound = Position { at: Timestamp(at), key: String::new(), endpoint: "".into() };
        Ok(page.cursor(Position::parse)?.filter(|cursor| *cursor < bound).unwrap_or(bound))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupCount {
    pub group: WorkflowGroup,
    pub count: u64,
    /// The earliest opening of the group's wait, or else the earliest change to its status.
    pub oldest_since: Timestamp,
}

/// A record's place in a listing, which descends.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub at: Timestamp,
    pub key: String,
    pub endpoint: EndpointName,
}

impl Position {
    /// In a listing by start.
    pub fn of(endpoint: &EndpointName, workflow: &Workflow) -> Self {
        let key = keys::record(&workflow.session, &keys::slot(&workflow.event_type));
        Self { at: workflow.started_at, key, endpoint: endpoint.clone() }
    }

    pub fn cursor(&self) -> String {
        let key = self.key.strip_prefix(keys::RECORDS).unwrap_or(&self.key);
        format!("{}.{}.{}{key}", self.at.0, self.endpoint.as_str().len(), self.endpoint)
    }

    fn parse(cursor: &str) -> Option<Self> {
        let (at, rest) = cursor.split_once('.')?;
        let (length, rest) = rest.split_once('.')?;
        let (endpoint, key) = rest.split_at_checked(length.parse().ok()?)?;
        Some(Self {
            at: Timestamp(at.parse().ok()?),
            key: format!("{}{key}", keys::RECORDS),
            endpoint: endpoint.into(),
        })
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct IndexedRecord {
    pub endpoint: EndpointName,
    pub key: String,
    pub stored: Versioned,
    /// Continues the listing after this record.
    pub cursor: String,
}

/// Builds a page from the records below its upper bound, in descending order.
pub fn cut_page(
    page: &Page,
    records: impl IntoIterator<Item = (Position, Versioned)>,
) -> Result<Listing<IndexedRecord>, Error> {
    let rows = records.into_iter().map(|(position, stored)| {
        let cursor = position.cursor();
        (cursor.clone(), IndexedRecord { endpoint: position.endpoint, key: position.key, stored, cursor })
    });
    page.cut(rows, String::clone)
}
