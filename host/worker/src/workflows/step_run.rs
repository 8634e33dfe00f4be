//! Runs one try of a step in an instance.

use std::sync::Arc;

use bytes::Bytes;
use sprag_core::{time::Timestamp, workflow::StepTicket};
use sprag_runtime::{RunInput, StepInput, workflow::StepResult};

use super::replay::Instance;

#[derive(Clone)]
pub(super) struct EndedTry {
    pub(super) result: StepResult,
    pub(super) began: Timestamp,
    pub(super) ended: Timestamp,
    /// It has attempted neither HTTP nor SQL.
    pub(super) is_local: bool,
    pub(super) recording: Option<Bytes>,
}

impl EndedTry {
    pub(super) fn has_returned(&self) -> bool {
        matches!(self.result, StepResult::Returned { .. })
    }

    /// Whether the commit needs nothing of it but its return value.
    pub(super) fn is_only_value(&self) -> bool {
        matches!(&self.result, StepResult::Returned { unit, .. } if unit.is_empty())
    }
}

/// `start` has the workflow's start message.
pub(super) fn input_for(ticket: &StepTicket, start: &RunInput, delivery: &RunInput) -> RunInput {
    let name = ticket.name.strip_prefix("step ").unwrap_or(&ticket.name).to_owned();
    RunInput {
        attempt: ticket.number,
        delivery_count: ticket.number,
        id_seed: Some(ticket.seed.clone()),
        trace: delivery.trace.clone().or_else(|| delivery.message.trace()),
        record_success: delivery.record_success,
        speculative: ticket.is_ahead,
        step: Some(Arc::new(StepInput { id: ticket.due.id, name, timeout: ticket.timeout })),
        ..start.clone()
    }
}

pub(super) async fn run(
    instance: &mut Instance,
    ticket: &StepTicket,
    input: RunInput,
    now: impl Fn() -> Timestamp,
) -> EndedTry {
    let began = now();
    instance.tried = Some(ticket.due.id);
    let function = &mut instance.function;
    let result = function.run_step(input, began, ticket.due.id, ticket.key.clone()).await;
    let ended = now().max(began);
    EndedTry { result, began, ended, is_local: function.was_try_local(), recording: function.take_recording() }
}
