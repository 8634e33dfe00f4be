//! Finds the workflows that match a filter. The index selects the records, and each is checked again once it is masked.

use std::{cmp::Reverse, collections::VecDeque};

use sprag_api::{Error, Result, mask::HIDDEN, workflows::WorkflowFilter};
use sprag_core::{
    ids::{EndpointName, SessionId},
    time::Timestamp,
    workflow::{Wait, Workflow, WorkflowStatus},
};
use sprag_endpoints::{DataMask, EndpointDirectory, MaskBudget, MessageMasking};
use sprag_store::{
    query::Page,
    workflows::{GroupCount, Position, VersionMoves, WaitCount, WorkflowQuery, current_waits},
};
use sprag_worker::{EndpointConfig, workflows::WorkflowRecords};

const PAGE_SIZE: u32 = 200;

pub(super) struct WorkflowScan<'a, 'f> {
    /// Their store is the engine's, so the first one can query the index for all.
    endpoints: Vec<&'a EndpointConfig>,
    masking: &'a MessageMasking,
    filter: &'f WorkflowFilter,
    pub(super) query: WorkflowQuery,
    pub(super) budget: MaskBudget,
    /// `None` after the last page.
    next_page: Option<Page>,
    unread: VecDeque<(&'a EndpointConfig, Workflow)>,
}

impl<'a, 'f> WorkflowScan<'a, 'f> {
    pub(super) fn new(
        directory: &'a EndpointDirectory,
        masking: &'a MessageMasking,
        filter: &'f WorkflowFilter,
    ) -> Result<Self> {
        let selected = directory.selected(filter.endpoint.as_ref())?;
        let endpoints = Vec::from_iter(selected.iter().filter(|endpoint| endpoint.is_atomic()));
        let query = to_query(filter, &endpoints);
        Ok(Self {
            endpoints,
            masking,
            filter,
            query,
            budget: MaskBudget::for_listing(),
            next_page: Some(Page { after: None, limit: PAGE_SIZE }),
            unread: VecDeque::new(),
        })
    }

    /// Prepares to read a page of a listing, and the workflow after it.
    pub(super) fn resume(self, page: &sprag_api::Page) -> Self {
        let limit = page.limit.saturating_add(1).min(PAGE_SIZE);
        Self { next_page: Some(Page { after: page.after.clone(), limit }), ..self }
    }

    /// Starts again, with only a part of the workflows.
    pub(super) fn restart(&mut self, status: WorkflowStatus, wait_count: WaitCount) {
        self.query.statuses = vec![status];
        self.query.wait_count = Some(wait_count);
        self.next_page = Some(Page { after: None, limit: PAGE_SIZE });
        self.unread.clear();
    }

    /// The stored counts. `None` if the filter has a condition that they cannot decide.
    pub(super) async fn groups(&mut self) -> Result<Option<Vec<GroupCount>>> {
        let filter = self.filter;
        if filter.session.is_some() || filter.until.is_some() || has_placeholder(filter) {
            return Ok(None);
        }
        let Some(&first) = self.endpoints.first() else { return Ok(Some(Vec::new())) };
        self.load_moves(|_| filter.digest.is_some()).await?;
        let groups = first.store.workflow_groups(&WorkflowQuery { includes_waits: true, ..self.query.clone() }).await?;
        self.load_moves(|name| groups.iter().any(|counted| counted.group.endpoint == *name)).await?;
        Ok(Some(groups))
    }

    /// Moves are read on demand, because most endpoints have no workflows.
    async fn load_moves(&mut self, is_needed: impl Fn(&EndpointName) -> bool) -> Result<()> {
        for endpoint in &self.endpoints {
            if is_needed(&endpoint.name) && !self.query.moves.contains_key(&endpoint.name) {
                let (moves, _) = VersionMoves::read(&*endpoint.store, &endpoint.name).await?;
                self.query.moves.insert(endpoint.name.clone(), moves);
            }
        }
        Ok(())
    }

    /// Newest first.
    pub(super) async fn next(&mut self) -> Result<Option<(&'a EndpointConfig, Workflow)>> {
        loop {
            let Some((endpoint, mut workflow)) = self.unread.pop_front() else {
                let Some(page) = self.next_page.take() else { return Ok(None) };
                match &self.filter.session {
                    Some(session) => self.read_session(session, &page).await?,
                    None => self.read_index(&page).await?,
                }
                continue;
            };
            self.load_moves(|name| *name == endpoint.name).await?;
            self.query.moves[&endpoint.name].apply(&mut workflow);
            if !matches_record(self.filter, &workflow) {
                continue;
            }
            if self.filter.masks_names {
                if !has_placeholder(self.filter) && !matches_wait(self.filter, &workflow) {
                    continue;
                }
                self.mask_names(endpoint, &mut workflow).await?;
            }
            if matches_wait(self.filter, &workflow) {
                return Ok(Some((endpoint, workflow)));
            }
        }
    }

    pub(super) async fn collect(mut self) -> Result<Vec<(&'a EndpointConfig, Workflow)>> {
        let mut found = Vec::new();
        while let Some(item) = self.next().await? {
            found.push(item);
        }
        Ok(found)
    }

    /// Changes the copy of the record from which listings, counts and a session's waits take their names.
    async fn mask_names(&mut self, endpoint: &EndpointConfig, workflow: &mut Workflow) -> Result<()> {
        let has_open_step =
            workflow.operations.values().any(|it| matches!(it.wait, Wait::Step(_)) || it.is_committed_step());
        if has_open_step || workflow.failed_step.is_some() || !workflow.unshielded.names.is_empty() {
            // Whether a filter selects a workflow must not depend on the journals that were read before it.
            let mut own_budget = MaskBudget::for_detail();
            let budget = if self.filter.waiting_for.is_some() { &mut own_budget } else { &mut self.budget };
            let mask = DataMask::of_workflow(self.masking, endpoint, workflow, budget).await?;
            let names = workflow.operations.values_mut().map(|operation| &mut operation.name);
            names
                .chain(&mut workflow.failed_step)
                .chain(&mut workflow.unshielded.names)
                .for_each(|name| mask.mask_name(name));
        }
        Ok(())
    }

    async fn read_index(&mut self, page: &Page) -> Result<()> {
        let Some(&first) = self.endpoints.first() else { return Ok(()) };
        let has_digest = self.filter.digest.is_some();
        self.load_moves(|_| has_digest).await?;
        let listing = first.store.workflow_records(&self.query, page).await?;
        self.next_page = listing.next.map(|cursor| Page { after: Some(cursor), limit: PAGE_SIZE });
        for record in listing.items {
            let workflow = Workflow::decode(&record.stored.value).map_err(|error| {
                Error::Invalid(format!("the stored workflow {} is unreadable: {error}", record.key))
            })?;
            let endpoint = self.endpoints.iter().find(|endpoint| endpoint.name == record.endpoint);
            self.unread.extend(endpoint.map(|endpoint| (*endpoint, workflow)));
        }
        Ok(())
    }

    async fn read_session(&mut self, session: &SessionId, page: &Page) -> Result<()> {
        let bound = self.query.upper_bound(page)?;
        let mut found = Vec::new();
        for &endpoint in &self.endpoints {
            for stored in WorkflowRecords(endpoint).of_session(session).await? {
                found.extend(stored.workflow.map(|workflow| (endpoint, workflow)));
            }
        }
        found.retain(|(endpoint, workflow)| Position::of(&endpoint.name, workflow) < bound);
        found.sort_by_cached_key(|(endpoint, workflow)| Reverse(Position::of(&endpoint.name, workflow)));
        self.unread = found.into();
        Ok(())
    }
}

/// Masking cannot make a name match, unless the filter has a placeholder.
fn has_placeholder(filter: &WorkflowFilter) -> bool {
    filter.masks_names && filter.waiting_for.as_ref().is_some_and(|name| name.contains(HIDDEN))
}

fn to_query(filter: &WorkflowFilter, endpoints: &[&EndpointConfig]) -> WorkflowQuery {
    let until = filter.until.map(|until| until.0);
    let mut query = WorkflowQuery {
        endpoints: endpoints.iter().map(|endpoint| endpoint.name.clone()).collect(),
        statuses: Vec::from_iter(filter.status),
        event_type: filter.event_type.clone(),
        digest: filter.digest.clone(),
        // No wait or status begins before its workflow.
        started_by: until,
        ..WorkflowQuery::default()
    };
    if has_placeholder(filter) {
        query.exclude_ended();
    } else if filter.waiting_for.is_some() || filter.status.is_some() {
        query.waiting_for = filter.waiting_for.clone();
        query.since_by = until;
    }
    query
}

fn matches_record(filter: &WorkflowFilter, workflow: &Workflow) -> bool {
    let digest = workflow.version.as_ref().map_or("", |version| &version.digest);
    filter.event_type.as_ref().is_none_or(|wanted| *wanted == workflow.event_type)
        && filter.status.is_none_or(|wanted| wanted == workflow.overall_status())
        && filter.digest.as_ref().is_none_or(|wanted| digest.starts_with(wanted))
}

fn matches_wait(filter: &WorkflowFilter, workflow: &Workflow) -> bool {
    let opened_at = current_operations(workflow, filter.waiting_for.as_deref()).first().map(|(_, at)| *at);
    let since = match (&filter.waiting_for, filter.status) {
        (Some(_), Some(_)) => opened_at.map(|at| at.max(workflow.status_since)),
        (Some(_), None) => opened_at,
        (None, Some(_)) => Some(workflow.status_since),
        (None, None) => Some(workflow.started_at),
    };
    since.is_some_and(|since| filter.until.is_none_or(|until| since <= until.0))
}

/// The name and the opening of each operation that the workflow is at, oldest first. `wanted` selects among them.
pub(super) fn current_operations(workflow: &Workflow, wanted: Option<&str>) -> Vec<(String, Timestamp)> {
    let waits = current_waits(workflow).into_iter();
    let selected = waits.filter(|(wait, _)| wanted.is_none_or(|wanted| wait.matches(wanted)));
    selected.map(|(wait, opened_at)| (wait.name, opened_at)).collect()
}
