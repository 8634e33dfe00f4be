//! Finds the workflows that match a filter. Only a session and the status `failing` have an index.

use std::collections::VecDeque;

use sprag_api::{Result, mask::HIDDEN, workflows::WorkflowFilter};
use sprag_core::{
    ids::EventType,
    time::Timestamp,
    workflow::{OpenOperation, Wait, Workflow, WorkflowStatus, keys},
};
use sprag_endpoints::{DataMask, EndpointDirectory, MaskBudget, MessageMasking};
use sprag_worker::{EndpointConfig, workflows::WorkflowRecords};

const FAILING_STEP: u32 = 100;

pub(super) struct WorkflowScan<'a, 'f> {
    endpoints: &'a [EndpointConfig],
    masking: &'a MessageMasking,
    filter: &'f WorkflowFilter,
    pub(super) budget: MaskBudget,
    /// The index of the endpoint that is being read.
    place: usize,
    /// The last key that was taken from `unread`.
    after: Option<String>,
    /// A workflow is `None` if it was deleted after its key had been read.
    unread: VecDeque<(String, Option<Workflow>)>,
}

impl<'a, 'f> WorkflowScan<'a, 'f> {
    pub(super) fn new(
        directory: &'a EndpointDirectory,
        masking: &'a MessageMasking,
        filter: &'f WorkflowFilter,
    ) -> Result<Self> {
        let endpoints = directory.selected(filter.endpoint.as_ref())?;
        Ok(Self {
            endpoints,
            masking,
            filter,
            budget: MaskBudget::for_listing(),
            place: 0,
            after: None,
            unread: VecDeque::new(),
        })
    }

    pub(super) fn resume(self, place: usize, after: Option<String>) -> Self {
        Self { place, after, ..self }
    }

    /// Continues after the workflow that was returned last.
    pub(super) fn cursor(&self) -> String {
        format!("{}:{}", self.place, self.after.as_deref().unwrap_or_default())
    }

    pub(super) async fn next(&mut self) -> Result<Option<(&'a EndpointConfig, Workflow)>> {
        while let Some(endpoint) = self.endpoints.get(self.place) {
            if self.unread.is_empty() && endpoint.is_atomic() {
                self.unread = self.read(endpoint).await?;
            }
            let Some((key, workflow)) = self.unread.pop_front() else {
                self.place += 1;
                self.after = None;
                continue;
            };
            self.after = Some(key);
            let Some(mut workflow) = workflow.filter(|workflow| matches_record(self.filter, workflow)) else {
                continue;
            };
            if self.filter.masks_names {
                // Masking cannot make a name match, unless the filter has a placeholder.
                let has_placeholder = self.filter.waiting_for.as_ref().is_some_and(|name| name.contains(HIDDEN));
                if !has_placeholder && !matches_wait(self.filter, &workflow) {
                    continue;
                }
                self.mask_names(endpoint, &mut workflow).await?;
            }
            if matches_wait(self.filter, &workflow) {
                return Ok(Some((endpoint, workflow)));
            }
        }
        Ok(None)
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
        if has_open_step || workflow.failed_step.is_some() {
            // Whether a filter selects a workflow must not depend on the journals that were read before it.
            let mut own_budget = MaskBudget::for_detail();
            let budget = if self.filter.waiting_for.is_some() { &mut own_budget } else { &mut self.budget };
            let mask = DataMask::of_workflow(self.masking, endpoint, workflow, budget).await?;
            let names = workflow.operations.values_mut().map(|operation| &mut operation.name);
            names.chain(&mut workflow.failed_step).for_each(|name| mask.mask_name(name));
        }
        Ok(())
    }

    async fn read(&self, endpoint: &EndpointConfig) -> Result<VecDeque<(String, Option<Workflow>)>> {
        let records = WorkflowRecords(endpoint);
        let after = self.after.as_deref();
        if self.filter.session.is_none() && self.filter.status == Some(WorkflowStatus::Failing) {
            let mut found = VecDeque::new();
            for (key, _) in endpoint.store.state_scan(&endpoint.name, keys::FAILING, after, FAILING_STEP).await? {
                let stored = records.read(keys::record_of_failing(&key)).await?;
                found.push_back((key, stored.workflow));
            }
            return Ok(found);
        }
        let prefix = self.filter.session.as_ref().map_or_else(|| keys::RECORDS.to_owned(), keys::records_of);
        Ok(records.page(&prefix, after).await?.into_iter().map(|stored| (stored.key, stored.workflow)).collect())
    }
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
pub(super) fn current_operations<'w>(workflow: &'w Workflow, wanted: Option<&str>) -> Vec<(&'w str, Timestamp)> {
    // The failed turn may have ended the waits that are stored as open.
    if let Some(step) = workflow.failed_step.as_deref().filter(|_| workflow.is_running()) {
        return Vec::from_iter(
            wanted.is_none_or(|wanted| has_name(step, wanted)).then_some((step, workflow.status_since)),
        );
    }
    let selected =
        workflow.current_operations().filter(|operation| wanted.is_none_or(|wanted| is_named(operation, wanted)));
    let mut operations = Vec::from_iter(selected.map(|operation| (operation.name.as_str(), operation.opened_at)));
    operations.sort_by_key(|(_, opened_at)| *opened_at);
    operations
}

/// A receive is also named by each of its types.
fn is_named(operation: &OpenOperation, wanted: &str) -> bool {
    let is_received = |name: &EventType| name.as_str() == wanted.strip_prefix("receive ").unwrap_or(wanted);
    has_name(&operation.name, wanted)
        || matches!(&operation.wait, Wait::Receive { event_types, .. } if event_types.iter().any(is_received))
}

/// The first word can be left out.
fn has_name(name: &str, wanted: &str) -> bool {
    name == wanted || name.split_once(' ').is_some_and(|(_, rest)| rest == wanted)
}
