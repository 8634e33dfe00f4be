//! Chooses the operation of a stored workflow that ends or runs next.

use std::time::{Duration, SystemTime};

use serde_json::Value;

use super::record::{Arrival, OpenOperation, Record};
use crate::Message;
use crate::bindings::sprag::handler::workflow::{Attention, Operation, Outcome};

const MAX_BEGUN_STEPS: usize = 100;

/// What ends an operation, or runs it.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    /// The step begins, or has begun.
    Try,
    Timer,
    /// The index of the kept signal.
    Signal(usize),
    Answer,
    Cancellation,
}

/// An entry of the agenda.
#[derive(Clone, Copy)]
pub(super) struct Due {
    pub id: u32,
    /// Never before the operation's opening.
    pub at: SystemTime,
    arrived_at: SystemTime,
    pub cause: Cause,
}

fn order(due: &Due) -> (SystemTime, SystemTime, u32) {
    (due.at, due.arrived_at, due.id)
}

/// The next operation, which may be in the future.
pub(super) fn next_due(record: &Record) -> Option<Due> {
    if !record.is_running() || record.problem.is_some() {
        return None;
    }
    let begun = &record.begun;
    let ended = begun.successes.front().or(begun.failures.front()).map(|it| (it.id, it.at));
    if let Some((id, at)) = ended.or(begun.untried.front().map(|it| (it.id, it.at))) {
        return Some(Due { id, at, arrived_at: at, cause: Cause::Try });
    }
    let (steps, wait) = steps_and_first_wait(record);
    let first = steps.iter().copied().chain(wait).min_by_key(order)?;
    if raises_cancellation(record, &record.open[&first.id], first.cause) && may_be_compensating(record) {
        let untried = steps.into_iter().filter(|due| record.open[&due.id].retry.is_none());
        return untried.min_by_key(order).or(Some(first));
    }
    Some(interrupt(record, first))
}

/// The steps that begin when `first` is next on the agenda, in order. It may have begun itself.
pub(super) fn steps_beginning_with(record: &Record, first: &Due, now: SystemTime) -> Vec<u32> {
    let (mut steps, wait) = steps_and_first_wait(record);
    steps.retain(|due| due.id != first.id && due.at <= now && !record.begun.contains(due.id));
    if record.begun.untried.iter().any(|it| !record.open[&it.id].is_awaited()) {
        // A step that is not cancellable may compensate for that one.
        steps.retain(|due| record.open[&due.id].is_cancellable());
    }
    match wait {
        // Untried steps have passed a cancellation.
        Some(wait) if order(&wait) < order(first) => steps.retain(|due| record.open[&due.id].retry.is_none()),
        Some(wait) => steps.retain(|due| order(due) < order(&wait)),
        None => {}
    }
    steps.retain(|due| matches!(interrupt(record, *due).cause, Cause::Try));
    steps.sort_by_key(order);
    let ids = [first].into_iter().chain(&steps).map(|due| due.id).filter(|id| !record.begun.contains(*id));
    ids.take(MAX_BEGUN_STEPS - record.begun.untried.len()).collect()
}

fn steps_and_first_wait(record: &Record) -> (Vec<Due>, Option<Due>) {
    let mut messages = Vec::new();
    let mut timers = Vec::new();
    let mut steps = Vec::new();
    let is_held = awaits_cancelled_callee(record);
    for (&id, open) in &record.open {
        let Some((due, position)) = due_of(record, id, open) else { continue };
        match due.cause {
            cause if is_held && raises_cancellation(record, open, cause) => {
                // A timer may be the callee's timeout, so it raises the cancellation at its own time.
                timers.extend(timer_of(record, open).map(|at| Due { id, at, arrived_at: at, cause }));
            }
            Cause::Try => steps.push(due),
            Cause::Timer => timers.push(due),
            _ => messages.push(((position, open.attention != Attention::Awaited), due)),
        }
    }
    // The first of equal entries wins: the lower id, and a message before a timer.
    let message = messages.into_iter().min_by_key(|(order, _)| *order).map(|(_, due)| due);
    let wait = message.into_iter().chain(timers).min_by_key(|due| due.arrived_at);
    (steps, wait)
}

/// After a failure, an untried step may be a compensation, so it runs before the cancellation.
fn may_be_compensating(record: &Record) -> bool {
    record.pending_cancellation().is_some_and(|cancellation| !cancellation.is_interrupting)
        && record.journal.outcomes.iter().any(|(delivery, _)| matches!(delivery.outcome, Outcome::Failed(_)))
}

/// What happens to this operation first. A message comes with its position in the session's order.
fn due_of(record: &Record, id: u32, open: &OpenOperation) -> Option<(Due, Option<u64>)> {
    let due = |arrived_at: SystemTime, cause| Due { id, at: arrived_at.max(open.opened_at), arrived_at, cause };
    let timed = match &open.operation {
        _ if open.is_cancelled => None,
        Operation::Step(_) => Some(due(open.retry.as_ref().map_or(open.opened_at, |it| it.next_try_at), Cause::Try)),
        _ => timer_of(record, open).map(|at| due(at, Cause::Timer)),
    };
    let mut messages = messages_for(record, open);
    messages.retain(|(arrival, _)| timed.as_ref().is_none_or(|timed| arrival.at <= timed.at));
    match messages.into_iter().min_by_key(|(arrival, _)| arrival.number) {
        Some((arrival, cause)) => Some((due(arrival.at, cause), Some(arrival.number))),
        None => Some((timed?, None)),
    }
}

/// The function must not compensate while a callee is still at work, or before it has got that callee's success.
pub(super) fn awaits_cancelled_callee(record: &Record) -> bool {
    let mut cancelled = record.open.values().filter(|open| open.is_cancelled && open.call.is_some());
    record.pending_cancellation().is_some() && cancelled.any(|open| record.can_raise_at(open) && !has_failed(open))
}

fn raises_cancellation(record: &Record, open: &OpenOperation, cause: Cause) -> bool {
    match cause {
        Cause::Cancellation => true,
        Cause::Answer => open.is_cancelled && has_failed(open),
        Cause::Try => open.is_cancellable() && record.pending_cancellation().is_some_and(|it| it.is_interrupting),
        Cause::Timer | Cause::Signal(_) => false,
    }
}

fn has_failed(call: &OpenOperation) -> bool {
    call.answer.as_ref().is_some_and(|answer| matches!(answer.outcome, Outcome::Failed(_)))
}

/// A workflow that had failed gets its cancellation in place of a try or a timer.
fn interrupt(record: &Record, due: Due) -> Due {
    let open = &record.open[&due.id];
    let is_replaceable = match due.cause {
        Cause::Try => open.is_cancellable(),
        Cause::Timer => record.can_raise_at(open),
        Cause::Signal(_) | Cause::Answer | Cause::Cancellation => false,
    };
    let pending = record.pending_cancellation().filter(|it| it.is_interrupting && is_replaceable);
    let Some(cancellation) = pending else { return due };
    Due { cause: Cause::Cancellation, at: due.at.max(cancellation.arrival.at), ..due }
}

fn messages_for(record: &Record, open: &OpenOperation) -> Vec<(Arrival, Cause)> {
    if open.is_cancelled && open.call.is_none() {
        return Vec::from_iter(record.cancellation.as_ref().map(|it| (it.arrival, Cause::Cancellation)));
    }
    let mut messages = Vec::new();
    let oldest = record.signals.iter().position(|(signal, _)| takes(open, signal));
    messages.extend(oldest.map(|index| (record.signals[index].1, Cause::Signal(index))));
    let raises = record.pending_cancellation().is_some() && raises_cancellation(record, open, Cause::Answer);
    let answer = open.answer.as_ref().filter(|_| !raises || record.can_raise_at(open));
    messages.extend(answer.map(|answer| (answer.arrival, Cause::Answer)));
    if open.is_interruptible() && record.can_raise_at(open) {
        let pending = record.pending_cancellation();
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
    let json = signal.payload().strip_prefix(b"\xEF\xBB\xBF").unwrap_or(signal.payload());
    let has_key = |key| serde_json::from_slice(json).is_ok_and(|payload| matches_key(key, &payload));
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
