//! Keeps a call's record in step with its event.
//!
//! Each decision about a call writes the record in its own commit, on condition that the record is still as it was
//! read. So of two messages with one id only one takes effect, with or without an inbox, and the record alone tells a
//! caller the answer.

use super::{Answer, Arrival, Known, Rules, build};
use crate::{
    call::{CallStatus, Progress, Record, Reply, StoredCall, Ticket},
    effect::{AnswerCause, Commit, HistoryKind, HistoryLine, OutcomeGuard, StoreWrite},
    message::{MessageType, Origin},
    outcome::Outcome,
    run::StateRead,
    session_state::SessionState,
};

/// The id of the call that a delivery may be about. `None` for ordinary messages and their retries.
pub fn call_id<'a>(arrival: &'a Arrival, state: &'a SessionState) -> Option<&'a str> {
    let id = match (arrival.kind, Ticket::of(&arrival.message)) {
        // An operator's copy of a call has a new id, and is an ordinary message.
        (MessageType::Event, Some(ticket)) => arrival.message_id.as_ref().filter(|id| id.as_str() == ticket.id)?,
        (_, Some(ticket)) => return Some(ticket.id),
        // An operator's control message does not tell whether its event is a call.
        (MessageType::SkipSession, None) => state.block.as_ref()?.source_id.as_ref()?,
        (MessageType::Skip, None) if arrival.message.is_direct() => arrival.stands_for.as_ref()?,
        (_, None) => arrival.action.and(arrival.stands_for.as_ref())?,
    };
    Some(id.as_str())
}

/// The id under which an ordinary message may meet an unresolved call. Without sessions it would run as a copy of that
/// event, and leave the call without an answer. Pass the record as [`Known::call`] if it [`holds_event`].
pub fn rival_call_id<'a>(rules: &Rules, arrival: &'a Arrival, answer: &Answer) -> Option<&'a str> {
    let is_unresolved = answer.outcome.as_ref().is_some_and(|stored| !stored.outcome.is_final());
    let may_meet = !rules.sessions && arrival.kind == MessageType::Event && is_unresolved;
    arrival.message_id.as_ref().filter(|_| may_meet).map(|id| id.as_str())
}

/// Whether the call has decided the delivery's event, and still waits for its end.
pub fn holds_event(call: &StoredCall, arrival: &Arrival) -> bool {
    let record = call.record.as_ref();
    record.is_some_and(|it| it.is_waiting() && it.queued_since.is_none() && it.event_id == arrival.event_id)
}

/// Whether the record under a message's call id is that of another request.
pub fn is_other_request(arrival: &Arrival, call: &StoredCall) -> bool {
    let both = Ticket::of(&arrival.message).zip(call.record.as_ref());
    both.is_some_and(|(ticket, record)| ticket.nonce != record.nonce)
}

/// Whether a call's message must not run, because its id has been used.
pub(super) fn is_repeat(arrival: &Arrival, answer: &Answer, call: &StoredCall) -> bool {
    // A stored decision has effects left, which are applied without a run.
    if arrival.kind != MessageType::Event || answer.decision.is_some() {
        return false;
    }
    let outcome = answer.outcome.as_ref().map(|stored| stored.outcome);
    // Parking a call writes its record, which can expire while a backoff keeps the call parked.
    let is_parked = outcome == Some(Outcome::Deferred) && (call.record.is_some() || arrival.origin == Origin::Parked);
    let is_decided = outcome.is_some() && !is_parked;
    // A workflow can outlast the event that started it.
    let has_run = |record: &Record| !record.is_waiting() || record.is_workflow;
    is_decided || is_other_request(arrival, call) || call.record.as_ref().is_some_and(has_run)
}

/// Completes a repeat without a run. The event's outcome stays that of the first message.
pub(super) fn drop_repeat(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Commit {
    if has_own_pending_row(arrival, known) {
        return build::duplicate(rules, arrival, known);
    }
    // A line for an event that has no row would create a pending one.
    let line = known.answer.outcome.as_ref().map(|stored| HistoryLine {
        reason: Some(build::DUPLICATE.into()),
        ..build::history(arrival, known, HistoryKind::Duplicate, None, stored.attempts)
    });
    let mut write = StoreWrite { history: line, ..StoreWrite::default() };
    // A workflow that a reused id has started repeats the ids of its predecessor's calls, and must choose others.
    if known.call.is_some_and(|call| is_other_request(arrival, call)) {
        let cause = AnswerCause { event_id: arrival.event_id.clone(), attempts: 0, at: known.now };
        write.unit.outgoing.extend(new_record(arrival).and_then(|record| record.refused().answer_for_workflow(&cause)));
    }
    build::complete_with(rules, arrival, known, write)
}

/// Whether an earlier try of a repeat has left a pending event that is not the winner's, and that nothing else would end.
fn has_own_pending_row(arrival: &Arrival, known: &Known<'_>) -> bool {
    let is_pending = known.answer.outcome.is_none() && known.answer.owner.is_some();
    // A reservation has the event id that its message had then. In another session, that message gets a new one.
    let is_elsewhere = |winner: &Record| {
        winner.event_id != arrival.event_id || winner.session.is_some() && winner.session != arrival.session
    };
    is_pending && known.call.and_then(|call| call.record.as_ref()).is_some_and(is_elsewhere)
}

/// Whether the caller has its answer, so that only an operator may run the event again.
pub(super) fn is_answered(arrival: &Arrival, known: &Known<'_>) -> bool {
    let record = known.call.and_then(|call| call.record.as_ref());
    record.is_some_and(|record| !record.is_waiting() && !is_rerun(arrival) && record.event_id == arrival.event_id)
}

/// The write that must precede a call's first run on a source without sessions, where nothing else keeps a repeat from
/// running alongside. `None` if there is nothing to write.
pub fn reserve_call(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Option<StoreWrite> {
    let call = known.call.filter(|call| !rules.sessions && call.record.is_none())?;
    let record =
        Record { queued_since: queued_since(arrival), sequence: Some(arrival.sequence), ..new_record(arrival)? };
    let mut write = StoreWrite::default();
    call.replace(&mut write, &record, false);
    Some(write)
}

/// What a run has left for its caller, apart from its result.
#[derive(Default)]
pub(super) struct RunReport {
    pub(super) reply: Option<Reply>,
    pub(super) is_in_doubt: bool,
}

/// Adds the record's next version to a decision. `run` has no reply if the decision follows no run.
pub(super) fn record_decision(
    write: &mut StoreWrite,
    arrival: &Arrival,
    answer: &Answer,
    call: &StoredCall,
    run: RunReport,
) {
    let Some(line) = &write.history else { return };
    // The run has started a workflow, which has written the record.
    if write.unit.workflow.is_some() && write.unit.writes.iter().any(|change| change.key == call.key) {
        write.unit.reads.push(StateRead::Key { key: call.key.clone(), version: call.version });
        if let Some(earlier) = call.record.clone() {
            call.follow_change(write, &Record { progress: Progress::Waiting(CallStatus::Pending), ..earlier });
        }
        return;
    }
    let mut record = record_of(arrival, call);
    let queued = call.record.as_ref().filter(|record| record.queued_since.is_some() && record.is_waiting());
    if let Some(queued) = queued.filter(|queued| arrival.kind == MessageType::Skip && !queued.is_workflow) {
        if answer.is_pending() {
            // The skip also ends the call, although its message is still queued.
            record = Some(queued.clone());
        } else {
            // The call's own run may have decided the event since the record was read.
            write.unit.reads.push(StateRead::Key { key: call.key.clone(), version: call.version });
        }
    }
    let Some(record) = record.filter(|record| record.event_id == line.event_id) else { return };
    let is_handled_elsewhere = arrival.kind == MessageType::Resubmission && answer.source_recorded;
    let is_duplicate = line.kind == HistoryKind::Duplicate || is_handled_elsewhere;
    let Some(event) = write.outcome.as_ref().filter(|_| !is_duplicate) else {
        // If an ordinary message with the call's id has decided the event, the call will have no answer of its own.
        let ends_now = write.outcome.as_ref().is_some_and(|event| event.guard != OutcomeGuard::IfAbsent);
        let has_ended = answer.is_recorded() || answer.outcome.as_ref().is_some_and(|it| it.outcome.is_final());
        let is_refused = match call.record {
            None => is_duplicate && arrival.kind == MessageType::Event,
            Some(_) => ends_now || is_duplicate && record.queued_since.is_some() || has_ended && record.is_waiting(),
        };
        if is_refused {
            call.replace(write, &record.refused(), false);
        }
        return;
    };
    let progress = Progress::of(event, Some(line));
    let (reply, is_in_doubt) = match line.kind {
        // Without a ticket, the run's reply is not for this caller.
        HistoryKind::Run => (run.reply.filter(|_| Ticket::of(&arrival.message).is_some()), run.is_in_doubt),
        _ => (record.reply, record.is_in_doubt || run.is_in_doubt),
    };
    let record = Record { progress, reply, is_in_doubt, queued_since: None, sequence: None, ..record };
    call.replace(write, &record, is_rerun(arrival));
}

/// Tells the caller of a transient result. `is_parked`: the message waits where it cannot expire.
pub(super) fn record_transient(write: &mut StoreWrite, arrival: &Arrival, call: &StoredCall, is_parked: bool) {
    // A resubmission changes an answer only once it is decided.
    let is_waiting = |record: &Record| record.is_waiting() && record.event_id == arrival.event_id;
    let Some(record) = record_of(arrival, call).filter(is_waiting) else { return };
    let record = Record {
        progress: Progress::Waiting(CallStatus::Retrying),
        queued_since: queued_since(arrival).filter(|_| !is_parked),
        sequence: Some(arrival.sequence),
        ..record
    };
    // A queued message can expire without a further decision.
    call.replace(write, &record, record.queued_since.is_some());
}

/// The record that a delivery may change, or the one that it creates.
pub(super) fn record_of(arrival: &Arrival, call: &StoredCall) -> Option<Record> {
    let Some(record) = call.record.clone() else { return new_record(arrival) };
    let is_closed = record.progress == Progress::Completed || record.is_refused || record.is_workflow;
    if is_closed || is_rerun(arrival) && !record.is_unresolved() {
        return None;
    }
    match Ticket::of(&arrival.message) {
        Some(ticket) if ticket.nonce != record.nonce => None,
        // Another message may have taken the event id since the call was reserved.
        Some(_) if !is_rerun(arrival) => Some(Record { event_id: arrival.event_id.clone(), ..record }),
        // The call's own message has decided nothing yet, so this action is about another message with its id.
        None if record.queued_since.is_some() => None,
        _ => Some(record),
    }
}

fn new_record(arrival: &Arrival) -> Option<Record> {
    let ticket = Ticket::of(&arrival.message).filter(|_| !is_rerun(arrival))?;
    let original = (arrival.kind == MessageType::Event).then_some(&*arrival.message);
    let return_to = arrival.return_address.clone().filter(|address| address.call().as_str() == ticket.id);
    let session = arrival.session.clone();
    Some(Record { return_to, session, ..Record::new(ticket, arrival.event_id.clone(), original) })
}

/// `resubmit --again` runs a call's message under a new source id, by which later actions cannot find the record.
fn is_rerun(arrival: &Arrival) -> bool {
    Ticket::of(&arrival.message).is_some_and(|ticket| arrival.source_id().is_none_or(|id| id.as_str() != ticket.id))
}

/// Retries and resubmissions have no time to live.
fn queued_since(arrival: &Arrival) -> Option<i64> {
    (arrival.kind == MessageType::Event).then_some(arrival.enqueued_at.0)
}
