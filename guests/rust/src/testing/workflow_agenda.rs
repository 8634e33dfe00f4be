//! Chooses the operation of a stored workflow that ends or runs next.

use std::time::{Duration, SystemTime};

use serde_json::Value;

use super::workflow_record::{Arrival, OpenOperation, Record};
use crate::Message;
use crate::bindings::sprag::handler::workflow::{Attention, Operation};

/// What ends an operation, or runs it.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    Try,
    Timer,
    /// The index of the kept signal.
    Signal(usize),
    Answer,
    Cancellation,
}

/// An entry of the agenda.
pub(super) struct Due {
    pub id: u32,
    /// Never before the operation's opening.
    pub at: SystemTime,
    arrived_at: SystemTime,
    pub cause: Cause,
}

/// The next operation, which may be in the future.
pub(super) fn next_due(record: &Record) -> Option<Due> {
    if !record.is_running() || record.problem.is_some() {
        return None;
    }
    let mut messages = Vec::new();
    let mut timers = Vec::new();
    let mut steps = Vec::new();
    for (&id, open) in &record.open {
        let due = |arrived_at: SystemTime, cause| Due { id, at: arrived_at.max(open.opened_at), arrived_at, cause };
        for (arrival, cause) in messages_for(record, open) {
            messages.push(((arrival.number, open.attention != Attention::Awaited), due(arrival.at, cause)));
        }
        if open.is_cancelled && open.call.is_none() {
            continue;
        }
        timers.extend(timer_of(record, open).map(|at| due(at, Cause::Timer)));
        if matches!(open.operation, Operation::Step(_)) {
            steps.push(due(open.retry.as_ref().map_or(open.opened_at, |retry| retry.next_try_at), Cause::Try));
        }
    }
    // The first of equal entries wins: the lower id, and a message before a timer.
    let message = messages.into_iter().min_by_key(|(order, _)| *order).map(|(_, due)| due);
    let wait = message.into_iter().chain(timers).min_by_key(|due| due.arrived_at);
    steps.into_iter().chain(wait).min_by_key(|due| (due.at, due.arrived_at, due.id))
}

fn messages_for(record: &Record, open: &OpenOperation) -> Vec<(Arrival, Cause)> {
    if open.is_cancelled && open.call.is_none() {
        return Vec::from_iter(record.cancellation.as_ref().map(|it| (it.arrival, Cause::Cancellation)));
    }
    let mut messages = Vec::new();
    let oldest = record.signals.iter().position(|(signal, _)| takes(open, signal));
    messages.extend(oldest.map(|index| (record.signals[index].1, Cause::Signal(index))));
    messages.extend(open.answer.as_ref().map(|answer| (answer.arrival, Cause::Answer)));
    if open.is_interruptible() && record.can_raise_at(open) {
        let pending = record.cancellation.as_ref().filter(|cancellation| !cancellation.is_raised);
        messages.extend(pending.map(|cancellation| (cancellation.arrival, Cause::Cancellation)));
    }
    messages
}

fn timer_of(record: &Record, open: &OpenOperation) -> Option<SystemTime> {
    // A kept signal that arrived in time must still win a later race against this timer.
    if open.attention == Attention::Idle && !record.signals.is_empty() {
        return None;
    }
    let delay = match &open.operation {
        Operation::Sleep(delay) => *delay,
        Operation::Receive(receive) => receive.timeout?,
        Operation::Step(_) | Operation::Call(_) => return None,
    };
    Some(open.opened_at + Duration::from_millis(delay))
}

fn takes(open: &OpenOperation, signal: &Message) -> bool {
    let Operation::Receive(receive) = &open.operation else { return false };
    let has_key = |key| serde_json::from_slice(signal.payload()).is_ok_and(|payload| matches_key(key, &payload));
    open.attention != Attention::Idle
        && receive.event_types.contains(&signal.event_type)
        && open.key.as_ref().is_none_or(has_key)
}

fn matches_key(key: &Value, value: &Value) -> bool {
    match (key, value) {
        (Value::Object(key), Value::Object(members)) => {
            key.iter().all(|(name, key)| members.get(name).is_some_and(|member| matches_key(key, member)))
        }
        (Value::Array(keys), Value::Array(items)) => {
            keys.len() == items.len() && keys.iter().zip(items).all(|(key, item)| matches_key(key, item))
        }
        (Value::Number(key), Value::Number(number)) if key.is_f64() || number.is_f64() => {
            key.as_f64() == number.as_f64()
        }
        _ => key == value,
    }
}
