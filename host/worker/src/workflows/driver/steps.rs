//! Tries steps, and collects the effects of those that return.
//!
//! A try ahead of the turn's commit is speculative: it ends before its first HTTP request or SQL statement. It counts
//! only if it returns. Any other leaves no trace, and the next wake tries that step as its first.

use std::{mem::take, sync::Arc, time::Duration};

use sprag_core::{
    ids::EventType,
    run::StateRead,
    workflow::{Event, FAILING_TRIES, OperationId, StepTicket, TryResult, Turn},
};
use sprag_runtime::{RunInput, workflow::StepResult};
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::{Driver, interruptions::QueueWatch, not_loaded};
use crate::{
    handlers::{RunKind, TriedStep},
    shared_commit::{MAX_AGE, MAX_BYTES, MAX_WAIT, size},
    state::Overlay,
    workflows::{
        error::WorkflowError,
        publishing,
        step_kinds::{StepName, TryKind},
        step_run,
        tries::EndedTry,
    },
};

/// The session's other messages get their turn after this many steps.
const MAX_STEPS: usize = 100;

impl Driver<'_> {
    pub(super) fn has_room(&self) -> bool {
        let is_young = self.overlay.as_ref().is_none_or(|(_, since)| since.elapsed() < MAX_AGE);
        self.summary.steps.len() < MAX_STEPS && self.bytes < MAX_BYTES && is_young
    }

    pub(super) fn step_name(&self, workflow: &EventType, name: &str) -> StepName {
        StepName::new(self.summary.digest, workflow, name)
    }

    /// Tries a step within the turn, in the function's own instance.
    pub(super) async fn try_step(&mut self, turn: &Turn, ticket: StepTicket) -> Result<Event, WorkflowError> {
        self.may_join_results = false;
        self.summary.use_permit();
        let ended =
            if ticket.is_ahead { self.try_ahead(turn, &ticket).await? } else { self.try_alone(turn, &ticket).await? };
        let Some(ended) = ended else {
            let ended = self.services.now(self.delivery);
            return Ok(Event::Tried { ticket, began: turn.now(), ended, result: TryResult::Discarded });
        };
        self.report(turn, ticket, ended)
    }

    /// Returns no result after a forced cancellation.
    async fn try_alone(&mut self, turn: &Turn, ticket: &StepTicket) -> Result<Option<EndedTry>, WorkflowError> {
        let mut queue = QueueWatch::new(self.services, turn.workflow(), self.delivery);
        let finished = tokio::select! {
            biased;
            finished = self.run_step(turn, ticket) => Some(finished?),
            () = queue.wait(false) => None,
        };
        let Some((mut ended, kind)) = finished else {
            self.roll_back().await;
            return Ok(None);
        };
        self.accept_alone(&mut ended, kind).await;
        Ok(Some(ended))
    }

    /// Takes the result of a try that did not run ahead.
    pub(super) async fn accept_alone(&mut self, ended: &mut EndedTry, kind: TryKind) {
        self.recording = ended.recording.take();
        // A later step's conflict or crash would repeat this one's requests.
        self.may_run_ahead &= kind == TryKind::Local && ended.has_returned();
        if !ended.has_returned() {
            self.roll_back().await;
        }
    }

    pub(super) async fn roll_back(&mut self) {
        if let Some(sql) = &self.delivery.sql {
            sql.roll_back().await;
        }
    }

    /// Returns no result unless the try counts.
    async fn try_ahead(&mut self, turn: &Turn, ticket: &StepTicket) -> Result<Option<EndedTry>, WorkflowError> {
        if self.overlay.is_none() {
            let overlay = Arc::new(Overlay::new(Arc::clone(&self.delivery.state)));
            overlay.write(take(&mut self.unit.writes));
            self.overlay = Some((overlay, Instant::now()));
        }
        let Ok(finished) = timeout(MAX_WAIT, self.run_step(turn, ticket)).await else {
            self.record_kind(turn, ticket, TryKind::Slow);
            return Ok(None);
        };
        let (ended, kind) = finished?;
        Ok((ended.has_returned() && kind != TryKind::Outside).then_some(ended))
    }

    async fn run_step(&mut self, turn: &Turn, ticket: &StepTicket) -> Result<(EndedTry, TryKind), WorkflowError> {
        let services = self.services;
        let delivery = self.delivery;
        let instance = self.instance.as_mut().ok_or_else(not_loaded)?;
        let start = Arc::clone(&instance.input);
        let mut input = step_run::input_for(ticket, &start, delivery);
        if let Some((overlay, _)) = &self.overlay {
            input.state = Arc::clone(overlay) as _;
        }
        let mut ended = step_run::run(instance, ticket, input, services, turn.now()).await;
        let kind = self.review(turn, ticket, &start, &mut ended, Duration::ZERO);
        Ok((ended, kind))
    }

    /// Finishes a try's messages, and notes its kind. `delay` is how long it has waited for a turn.
    pub(super) fn review(
        &self,
        turn: &Turn,
        ticket: &StepTicket,
        start: &RunInput,
        tried: &mut EndedTry,
        delay: Duration,
    ) -> TryKind {
        if let StepResult::Returned { unit, .. } = &mut tried.result {
            // The stored progress lacks the steps that have not committed.
            let is_own_record = |read: &StateRead| matches!(read, StateRead::Key { key, .. } if key == turn.key());
            tried.is_local &= !unit.reads.iter().any(is_own_record);
            if let Err(failure) =
                publishing::finish_step_messages(&self.services.config, unit, start, self.delivery, tried.ended)
            {
                tried.result = StepResult::Failed(failure.into());
            }
        }
        let kind = if !tried.is_local {
            TryKind::Outside
        } else if tried.ended.since(tried.began) >= MAX_AGE + delay {
            TryKind::Slow
        } else {
            TryKind::Local
        };
        self.record_kind(turn, ticket, kind);
        kind
    }

    fn record_kind(&self, turn: &Turn, ticket: &StepTicket, kind: TryKind) {
        self.services.step_kinds.record_try(self.step_name(&turn.workflow().event_type, &ticket.name), kind);
    }

    pub(super) fn report(&mut self, turn: &Turn, ticket: StepTicket, tried: EndedTry) -> Result<Event, WorkflowError> {
        let EndedTry { result, began, ended, .. } = tried;
        self.summary.steps.push(TriedStep {
            workflow: turn.workflow().event_type.clone(),
            name: ticket.name.clone(),
            number: ticket.number,
            took: ended.since(began),
            ended: Instant::now(),
            is_ahead: ticket.is_ahead,
            error: result.error(),
            retry_in: None,
        });
        Ok(Event::Tried { ticket, began, ended, result: self.collect(result)? })
    }

    /// Keeps a try's effects for the commit, and returns the rest.
    fn collect(&mut self, result: StepResult) -> Result<TryResult, WorkflowError> {
        match result {
            StepResult::Returned { value, mut unit } => {
                self.bytes += size(&unit) + value.as_ref().map_or(0, |value| value.body.0.len());
                if let Some((overlay, _)) = &self.overlay {
                    // The step's own list also has its reads of uncommitted values, which cannot be validated.
                    self.unit.reads.append(&mut overlay.take_reads());
                    overlay.write(unit.writes);
                    self.unit.outgoing.append(&mut unit.outgoing);
                } else {
                    self.unit = unit;
                }
                Ok(TryResult::Returned(value))
            }
            StepResult::Failed(problem) => Ok(TryResult::Failed(problem)),
            StepResult::Error { text, retry_after } => {
                let uses_permit = self.summary.counts_for_limits();
                self.summary.kind = RunKind::Turn { retried: Some(text.clone()), uses_permit };
                Ok(TryResult::Error { text, retry_after })
            }
            StepResult::Interrupted { text, store_failed } => Err(WorkflowError::Interrupted { text, store_failed }),
            StepResult::LackedMemory => Err(WorkflowError::LackedMemory),
        }
    }

    /// Reports the last try if the turn has scheduled another.
    pub(super) fn note_retry(&mut self, turn: &Turn, id: OperationId) {
        let workflow = turn.workflow();
        let Some(step) = self.summary.steps.last_mut().filter(|step| workflow.next_try(id) > step.number) else {
            return;
        };
        step.retry_in = workflow.next_try_at(id).map(|at| at.since(turn.now()));
        // Later tries are logged as failures once they have committed.
        if self.delivery.environment.is_none() && step.number < FAILING_TRIES {
            warn!(
                endpoint = %self.delivery.endpoint,
                session = %workflow.session,
                workflow = %workflow.event_type,
                operation = step.name,
                attempt = step.number,
                error = step.error,
                "a step has failed, and will be tried again"
            );
        }
    }
}
