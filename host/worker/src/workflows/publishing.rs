//! Finishes the messages of a turn: those that its step has published, and the workflow's own.

use sprag_core::{
    message::{Message, Value, property},
    outcome::Failure,
    run::UnitOfWork,
    time::Timestamp,
    workflow::control::RejectedSignal,
};
use sprag_runtime::RunInput;

use crate::{
    config::EndpointConfig,
    outbox::outgoing::{Cause, inherit_notification_mark, prepare_messages},
};

/// A step's messages continue the conversation of the start message. An error is the step's failure.
pub(super) fn finish_step_messages(
    config: &EndpointConfig,
    unit: &mut UnitOfWork,
    start: &RunInput,
    delivery: &RunInput,
    now: Timestamp,
) -> Result<(), Failure> {
    for outgoing in &mut unit.outgoing {
        link_to_delivery(&mut outgoing.message, delivery);
    }
    prepare_messages(config, &Cause { message: &start.message, decoded: &start.decoded, now }, &mut unit.outgoing)
}

/// Wakes, calls and answers have no envelope, and the workflow has counted their hops. A rejected signal stays as it was.
pub(super) fn finish_own_messages(unit: &mut UnitOfWork, delivery: &RunInput) {
    let is_own = |message: &Message| message.is_for_workflow() && RejectedSignal::of(message).is_none();
    for outgoing in unit.outgoing.iter_mut().filter(|outgoing| is_own(&outgoing.message)) {
        link_to_delivery(&mut outgoing.message, delivery);
    }
}

/// Makes a message a child of the delivery, for flows, traces and erasure.
fn link_to_delivery(message: &mut Message, delivery: &RunInput) {
    inherit_notification_mark(message, &delivery.message);
    if let Some(parent) = &delivery.message_id {
        message.set_property(property::PARENT_MESSAGE_ID, Value::string(parent.as_str()));
    }
    if message.trace().is_none()
        && let Some(trace) = delivery.trace.clone().or_else(|| delivery.message.trace())
    {
        message.set_trace(&trace);
    }
}
