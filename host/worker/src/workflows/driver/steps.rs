//! Tries steps, and collects the effects of those that return.
//!
//! A try ahead of the turn's commit is speculative: it ends before its first HTTP request or SQL statement. It counts
//! only if it returns. Any other leaves no trace, and the next wake tries that step as its first.

use std::{mem::take, sync::Arc};

use sprag_core::{
    run::StateRead,
    time::Timestamp,
    workflow::{Event, FAILING_TRIES, OperationId, StepTicket, TryResult, Turn},
};
use sprag_runtime::{RunInput, workflow::StepResult};
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::{Driver, not_loaded};
use crate::{
    handlers::{RunKind, TriedStep},
    shared_commit::{MAX_AGE, MAX_BYTES, MAX_WAIT, size},
    state::Overlay,
    workflows::{
        error::WorkflowError,
        publishing,
        step_kinds::{StepName, TryKind},
    },
};

/// The session's other messages get their turn after this many steps.
const MAX_STEPS: usize = 100;

impl Driver<'_> {
    pub(super) fn has_room(&self) -> bool {
        let is_young = self.overlay.as_ref().is_none_or(|(_, since)| since.elapsed() < MAX_AGE);
        self.may_run_ahead && self.summary.steps.len() < MAX_STEPS && self.bytes < MAX_BYTES && is_young
    }

    pub(super) fn step_name(&self, name: &str) -> Option<StepName> {
        Some(StepName::new(self.summary.digest, &self.instance.as_ref()?.input.event_type, name))
    }

    pub(super) async fn try_step(&mut self, turn: &Turn, ticket: StepTicket) -> Result<Event, WorkflowError> {
        let began = self.services.now(self.delivery).max(turn.now());
        let (result, kind) = if ticket.is_ahead {
            self.try_ahead(turn, &ticket, began).await?
        } else {
            self.try_alone(turn, &ticket, began).await?
        };
        let ended = self.services.now(self.delivery).max(began);
        if let Some(name) = self.step_name(&ticket.name) {
            self.services.step_kinds.record_try(name, kind);
        }
        let Some(result) = result else {
            return Ok(Event::Tried { ticket, began, ended, result: TryResult::Discarded });
        };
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

    async fn try_alone(
        &mut self,
        turn: &Turn,
        ticket: &StepTicket,
        began: Timestamp,
    ) -> Result<(Option<StepResult>, TryKind), WorkflowError> {
        let (result, kind) = self.run_step(turn, ticket, began).await?;
        self.recording = self.instance.as_mut().and_then(|instance| instance.function.take_recording());
        let has_returned = matches!(result, StepResult::Returned { .. });
        // A later step's conflict or crash would repeat this one's requests.
        self.may_run_ahead &= kind == TryKind::Local && has_returned;
        if !has_returned && let Some(sql) = &self.delivery.sql {
            sql.roll_back().await;
        }
        Ok((Some(result), kind))
    }

    /// Returns no result unless the try counts.
    async fn try_ahead(
        &mut self,
        turn: &Turn,
        ticket: &StepTicket,
        began: Timestamp,
    ) -> Result<(Option<StepResult>, TryKind), WorkflowError> {
        if self.overlay.is_none() {
            let overlay = Arc::new(Overlay::new(Arc::clone(&self.delivery.state)));
            overlay.write(take(&mut self.unit.writes));
            self.overlay = Some((overlay, Instant::now()));
        }
        let Ok(finished) = timeout(MAX_WAIT, self.run_step(turn, ticket, began)).await else {
            return Ok((None, TryKind::Slow));
        };
        let (result, kind) = finished?;
        let counts = matches!(result, StepResult::Returned { .. }) && kind != TryKind::Outside;
        Ok((counts.then_some(result), kind))
    }

    async fn run_step(
        &mut self,
        turn: &Turn,
        ticket: &StepTicket,
        began: Timestamp,
    ) -> Result<(StepResult, TryKind), WorkflowError> {
        let delivery = self.delivery;
        let instance = self.instance.as_mut().ok_or_else(not_loaded)?;
        let mut input = RunInput {
            attempt: ticket.number,
            delivery_count: ticket.number,
            id_seed: Some(ticket.seed.clone()),
            trace: delivery.trace.clone().or_else(|| delivery.message.trace()),
            record_success: delivery.record_success,
            speculative: ticket.is_ahead,
            ..RunInput::clone(&instance.input)
        };
        if let Some((overlay, _)) = &self.overlay {
            input.state = Arc::clone(overlay) as _;
        }
        let mut result = instance.function.run_step(input, began, ticket.due.id, ticket.key.clone()).await;
        let ended = self.services.now(delivery).max(began);
        let mut is_local = instance.function.was_try_local();
        if let StepResult::Returned { unit, .. } = &mut result {
            // The stored progress lacks the steps that have not committed.
            let is_own_record = |read: &StateRead| matches!(read, StateRead::Key { key, .. } if key == turn.key());
            is_local &= !unit.reads.iter().any(is_own_record);
            if let Err(failure) =
                publishing::finish_step_messages(&self.services.config, unit, &instance.input, delivery, ended)
            {
                result = StepResult::Failed(failure.into());
            }
        }
        let kind = if !is_local {
            TryKind::Outside
        } else if ended.since(began) >= MAX_AGE {
            TryKind::Slow
        } else {
            TryKind::Local
        };
        Ok((result, kind))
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
                self.summary.kind = RunKind::Turn { retried: Some(text.clone()) };
                Ok(TryResult::Error { text, retry_after })
            }
            StepResult::Interrupted { text, store_failed } => Err(WorkflowError::Interrupted { text, store_failed }),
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
