//! Runs one try of a step in an instance.

use std::sync::Arc;

use sprag_core::{
    time::Timestamp,
    workflow::{OperationId, StepTicket, undone_id},
};
use sprag_runtime::{RunInput, RunMode, StepInput};

use super::{replay::Instance, services::WorkflowServices, tries::EndedTry};

/// The operation whose opening has given the function this try's code.
pub(super) fn find_opening(ticket: &StepTicket) -> OperationId {
    undone_id(ticket.due.id).unwrap_or(ticket.due.id)
}

/// `instance` is the turn's own.
pub(super) fn input_for(ticket: &StepTicket, instance: &Instance, delivery: &RunInput) -> RunInput {
    let id = ticket.due.id;
    let undone_result = instance.undos.result_for(id);
    let name = ticket.name.strip_prefix("step ").unwrap_or(&ticket.name).to_owned();
    RunInput {
        attempt: ticket.number,
        delivery_count: ticket.number,
        id_seed: Some(ticket.seed.clone()),
        trace: delivery.trace.clone().or_else(|| delivery.message.trace()),
        record_success: delivery.record_success,
        mode: RunMode::Step(Arc::new(StepInput { id, name, timeout: ticket.timeout, undone_result })),
        ..RunInput::clone(&instance.input)
    }
}

pub(super) async fn run(
    instance: &mut Instance,
    ticket: &StepTicket,
    input: RunInput,
    services: &WorkflowServices,
    earliest: Timestamp,
) -> EndedTry {
    // A step replies to the start message, whichever delivery runs it.
    let input = RunInput { destinations: services.config.destinations_for(&input.message), ..input };
    let start = Arc::clone(&instance.input);
    let began = services.now(&start).max(earliest);
    let function = &mut instance.function;
    let result = function.run_step(input, began, find_opening(ticket), ticket.key.clone()).await;
    let ended = services.now(&start).max(began);
    EndedTry { result, began, ended, is_local: function.was_try_local(), recording: function.take_recording() }
}
