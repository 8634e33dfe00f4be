//! Reads a session's workflows, failed events and failing steps.

use sprag_api::{
    Result, Viewer,
    mask::errors::ErrorMasks as _,
    view::{Event, SessionDetail, SessionWait, WaitKind, WorkflowLine},
};
use sprag_core::{
    effect::HistoryKind,
    ids::SessionId,
    outcome::Outcome,
    workflow::{Wait, Workflow},
};
use sprag_endpoints::{EndpointDirectory, MaskBudget};
use sprag_store::{
    Store,
    query::{EventFilter, EventRow, FailureGroup, Page},
};
use sprag_worker::EndpointConfig;

use super::waits::{self, new_wait};
use crate::{detail, error_masks::ErrorMaskService, workflows::WorkflowService};

/// Per session and store.
const MAX_FAILURES: u32 = 50;

pub(super) struct FailureReader<'a> {
    pub(super) directory: &'a EndpointDirectory,
    pub(super) error_masks: &'a ErrorMaskService,
    pub(super) workflows: &'a WorkflowService,
    pub(super) viewer: &'a Viewer,
}

pub(super) struct SessionFailures<'a> {
    pub(super) stored: Vec<(&'a EndpointConfig, Workflow)>,
    /// One for each of `stored`.
    pub(super) lines: Vec<WorkflowLine>,
    pub(super) failures: Vec<SessionWait>,
    pub(super) note: Option<String>,
}

impl<'a> FailureReader<'a> {
    pub(super) async fn read(
        &self,
        session: &SessionId,
        is_wanted: impl Fn(&EventRow) -> bool,
    ) -> Result<SessionFailures<'a>> {
        let stored = self.workflows.of_session(session, self.viewer).await?;
        let mut lines = Vec::new();
        let mut failures = Vec::new();
        let budget = &mut MaskBudget::for_listing();
        for (endpoint, workflow) in &stored {
            let line = self.workflows.line(endpoint, workflow, self.viewer, budget).await?;
            failures.extend(failing_steps(endpoint, workflow, &line));
            lines.push(line);
        }
        let filter = EventFilter {
            endpoint: self.viewer.endpoint.clone(),
            session: Some(session.clone()),
            outcomes: FailureGroup::OUTCOMES.to_vec(),
            ..EventFilter::default()
        };
        let mut note = None;
        for store in self.directory.stores().iter() {
            let listing = store.events(&filter, &Page { after: None, limit: MAX_FAILURES }).await?;
            if listing.next.is_some() {
                note =
                    Some(format!("Only the last {MAX_FAILURES} failures of session {:?} were read.", session.as_str()));
            }
            for row in listing.items.into_iter().filter(&is_wanted).collect::<Vec<_>>() {
                failures.push(self.describe(&**store, session, row, &lines).await?);
            }
        }
        Ok(SessionFailures { stored, lines, failures, note })
    }

    /// Adds a wait for each pending event, and gives every backoff the error of its event's last try.
    pub(super) async fn add_transient_errors(&self, detail: &mut SessionDetail) -> Result<()> {
        for event in detail.events.items.iter().filter(|event| event.outcome == Outcome::Pending) {
            let text = "An event has had a transient error, and waits for its next delivery".to_owned();
            let wait = new_wait(WaitKind::Backoff, text, &event.endpoint, &detail.session);
            let event_id = Some(event.event_id.clone());
            detail.waiting.push(SessionWait { since: Some(event.enqueued_at), event_id, ..wait });
        }
        for wait in detail.waiting.iter_mut().filter(|wait| wait.kind == WaitKind::Backoff) {
            let (Some(event), Ok(endpoint)) = (&wait.event_id, self.directory.endpoint(&wait.endpoint)) else {
                continue;
            };
            let history = endpoint.records.history(&endpoint.name, event).await?;
            let last_try = history.into_iter().rfind(|line| line.kind == HistoryKind::Transient);
            let Some(mut error) = last_try.and_then(|line| line.error) else { continue };
            if self.error_masks.has_masks() && !self.viewer.sees_unmasked_errors {
                self.error_masks.event_mask(&endpoint.name, event).await?.apply(&mut error.text);
            }
            wait.error_summary = Some(error.summary());
            wait.error = Some(error);
        }
        detail.waiting.retain(|wait| wait.kind != WaitKind::Backoff || wait.error.is_some() || wait.until.is_some());
        Ok(())
    }

    pub(super) async fn mask(&self, events: &mut [Event]) -> Result<()> {
        if self.error_masks.has_masks() && !self.viewer.sees_unmasked_errors {
            self.error_masks.mask_events(Vec::from_iter(events)).await?;
        }
        Ok(())
    }

    async fn describe(
        &self,
        store: &dyn Store,
        session: &SessionId,
        row: EventRow,
        workflows: &[WorkflowLine],
    ) -> Result<SessionWait> {
        let history = store.history(&row.endpoint, &row.outcome.event_id).await?;
        let retry_at = detail::retry_at(&row, &history);
        // A failed event has been waiting since its first failure.
        let since =
            history.iter().find(|line| line.outcome == Some(row.outcome.outcome)).map_or(row.outcome.at, |it| it.at);
        let mut event = Event::from(row);
        self.mask(std::slice::from_mut(&mut event)).await?;
        let workflow = workflows
            .iter()
            .find(|it| it.id.endpoint == event.endpoint && it.event_id.as_ref() == Some(&event.event_id));
        let event_type = workflow.map_or(&event.event_type, |workflow| &workflow.id.event_type).as_str();
        let subject = if event_type.is_empty() { "An event" } else { event_type };
        let predicate = match event.outcome {
            Outcome::DeadLettered => "is a dead letter",
            Outcome::Unsupported => "has no handler",
            _ if retry_at.is_some() => "has failed, and will be retried",
            _ => "has failed, and waits for an operator",
        };
        let wait = new_wait(WaitKind::Failure, format!("{subject} {predicate}"), &event.endpoint, session);
        // Only its workflow has the values with which the error of a turn can be masked.
        let error = workflow.map_or(event.error, |workflow| workflow.error.clone());
        Ok(SessionWait {
            is_awaited: event.outcome == Outcome::Failed,
            since: Some(since.into()),
            until: retry_at.map(Into::into),
            event_id: Some(event.event_id),
            workflow: workflow.map(|workflow| workflow.id.event_type.clone()),
            error_summary: error.as_ref().map(|error| error.summary()),
            error,
            ..wait
        })
    }
}

/// The workflow's line has the error of the first.
fn failing_steps(endpoint: &EndpointConfig, workflow: &Workflow, line: &WorkflowLine) -> Vec<SessionWait> {
    let mut failing = Vec::new();
    for operation in workflow.awaited().filter(|it| matches!(&it.wait, Wait::Step(step) if step.is_failing())) {
        let mut wait =
            SessionWait { kind: WaitKind::FailingStep, ..waits::of_operation(endpoint, workflow, operation) };
        if wait.event_id == line.event_id {
            wait.error.clone_from(&line.error);
            wait.error_summary.clone_from(&line.error_summary);
        }
        failing.push(wait);
    }
    failing.retain(|_| workflow.failure.is_none());
    failing
}
