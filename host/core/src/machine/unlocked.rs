//! Decisions about an event whose message no host holds: the broker has given it up, or an operator has.
//!
//! No lock orders these with the event's deliveries. Each write is therefore conditional on the event or on the call's
//! record, as they were read.

use std::collections::BTreeSet;

use super::{Answer, Arrival, calls, claims_event};
use crate::{
    call::{CallStatus, Progress, Record, StoredCall},
    effect::{ExpectedEvent, HistoryKind, HistoryLine, OutcomeGuard, OutcomeWrite, StoreWrite},
    message::{Message, MessageType},
    outcome::{Failure, Outcome},
    reason::ReasonKind,
    time::Timestamp,
};

/// A message that the broker has dead-lettered.
#[derive(Debug, Clone)]
pub struct BrokerDeadLetter {
    pub message: Message,
    /// The broker's reason and description.
    pub failure: Failure,
    pub noticed_at: Timestamp,
    /// A service's worker has been given its job, which may take effect all the same.
    pub has_job: bool,
}

/// Ends the event of a dead letter. `None` if that is recorded already, or if the event has moved on.
pub fn record_dead_letter(
    arrival: &Arrival,
    answer: &Answer,
    call: Option<&StoredCall>,
    letter: BrokerDeadLetter,
) -> Option<StoreWrite> {
    let stored = answer.outcome.as_ref();
    if !is_awaited(arrival, answer) {
        return None;
    }
    // The first message with a call's id decides its outcome.
    if call.is_some_and(|call| calls::is_repeat(arrival, answer, call)) {
        return None;
    }
    let BrokerDeadLetter { message, failure, noticed_at, has_job } = letter;
    let attempts = stored.map_or(0, |stored| stored.attempts);
    let finals: BTreeSet<_> = arrival.source_id().into_iter().chain(&arrival.message_id).cloned().collect();
    let mut write = StoreWrite {
        claims_event: claims_event(arrival, answer),
        expects: Some(answer.expected()),
        finals: finals.into_iter().collect(),
        outcome: Some(OutcomeWrite {
            outcome: Outcome::DeadLettered,
            guard: OutcomeGuard::Newer,
            reason: Some(failure.kind.clone()),
            reason_kind: Some(ReasonKind::Plain),
            error: Some(failure.clone()),
            attempts,
            enqueued_at: arrival.enqueued_at,
            keep: Some(Box::new(message)),
            payload_digest: arrival.payload_digest().filter(|_| claims_event(arrival, answer)),
            ..arrival.undecided(noticed_at)
        }),
        history: Some(HistoryLine {
            message_id: arrival.message_id.clone(),
            outcome: Some(Outcome::DeadLettered),
            attempt: attempts,
            reason: Some(format!("dead-lettered by the broker: {}", failure.kind)),
            error: Some(failure),
            ..HistoryLine::new(arrival.event_id.clone(), HistoryKind::Decided, noticed_at)
        }),
        ..StoreWrite::default()
    };
    if let Some(call) = call {
        calls::record_decision(
            &mut write,
            arrival,
            answer,
            call,
            calls::RunReport { reply: None, is_in_doubt: has_job },
        );
    }
    Some(write)
}

/// Whether the event depends on this message. The loss of a mere copy must not end an event that has a retry or a
/// handoff under way.
fn is_awaited(arrival: &Arrival, answer: &Answer) -> bool {
    let Some(stored) = &answer.outcome else { return !answer.is_final };
    if stored.outcome.is_final() {
        return false;
    }
    let is_due = matches!(stored.outcome, Outcome::Failed | Outcome::Deferred) && stored.attempts == arrival.follows;
    match arrival.kind {
        MessageType::Retry if is_due => true,
        // A final id stays when an operator reopens the event, and from then on only its retries count.
        _ if answer.is_final => false,
        // The message was given up before it could schedule the retry or the deadline of its decision.
        _ if answer.decision.is_some() => true,
        // A parked message can expire too.
        MessageType::Event => stored.outcome == Outcome::Deferred,
        MessageType::Resubmission => stored.outcome != Outcome::Handoff,
        _ => false,
    }
}

/// Answers a call with its last failure, because an operator cancels `retry`. From then on the retry does not run, even
/// if it is delivered. `None` if the call does not wait for this retry. Read `call` before `event`. `line` is the
/// operator's history entry.
pub fn cancel_call_retry(
    retry: &Arrival,
    call: &StoredCall,
    event: &OutcomeWrite,
    line: HistoryLine,
) -> Option<StoreWrite> {
    let is_due =
        retry.kind == MessageType::Retry && event.outcome == Outcome::Failed && event.attempts == retry.follows;
    let record = waiting_record(call, event).filter(|_| is_due)?;
    let mut write = StoreWrite { history: Some(line), ..StoreWrite::default() };
    call.replace(&mut write, &Record { progress: Progress::of(event, None), ..record }, false);
    Some(write)
}

/// Skips an event whose parked message cannot be found, or whose dead letter is dropped. Its id becomes final, so the
/// message does not run if it reappears. `line` is the operator's history entry.
pub fn skip_lost_event(event: &OutcomeWrite, line: HistoryLine) -> StoreWrite {
    StoreWrite {
        expects: Some(ExpectedEvent::Decided { outcome: event.outcome, attempts: event.attempts }),
        finals: event.source_id.as_ref().or(event.message_id.as_ref()).into_iter().cloned().collect(),
        outcome: Some(OutcomeWrite {
            outcome: Outcome::Skipped,
            guard: OutcomeGuard::Resubmitted,
            reason: line.reason.clone(),
            reason_kind: Some(ReasonKind::Plain),
            error: None,
            at: line.at,
            keep: None,
            ..event.clone()
        }),
        history: Some(line),
        ..StoreWrite::default()
    }
}

/// The same for a call, which also gets its answer. `None` if the event is not a waiting call's.
pub fn skip_lost_call(call: &StoredCall, event: &OutcomeWrite, line: HistoryLine) -> Option<StoreWrite> {
    let record = waiting_record(call, event)?;
    let mut write = skip_lost_event(event, line);
    let progress = Progress::of(write.outcome.as_ref()?, write.history.as_ref());
    call.replace(&mut write, &Record { progress, queued_since: None, ..record }, false);
    Some(write)
}

fn waiting_record(call: &StoredCall, event: &OutcomeWrite) -> Option<Record> {
    let waits = |record: &Record| {
        matches!(record.progress, Progress::Waiting(CallStatus::Retrying | CallStatus::Parked))
            && record.event_id == event.event_id
    };
    call.record.clone().filter(waits)
}
