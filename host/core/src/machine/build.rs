//! Effects in their order. Each function says which order it keeps and why.

use std::time::Duration;

use super::{
    Arrival, Ended, Known, Ownership, Rules, StoredOutcome, cloud_event, drain_trigger, facts::open_action, set_kind,
};
use crate::{
    call,
    effect::{
        ActionResult, ActionWrite, Commit, Decision, Effect, HistoryKind, HistoryLine, OutcomeGuard, OutcomeWrite,
        Published, StoreWrite,
    },
    format::nimbus,
    identity,
    ids::MessageId,
    message::{Message, MessageType, Origin, Value, property},
    outcome::{Failure, Outcome, clip, kind},
    reason::ReasonKind,
    run::UnitOfWork,
    session_state::{Block, BlockKind, SessionState},
    time::Timestamp,
    workflow::control::WakeRepair,
};

pub(super) fn commit(rules: &Rules, effects: Vec<Effect>) -> Commit {
    Commit { endpoint: rules.endpoint.clone(), effects }
}

/// A decided commit: the store's transaction with the decision in it, then the rest, which the decision carries (P1). A state that
/// differs from the transport's is written with it.
pub(super) fn decided(
    rules: &Rules,
    arrival: &Arrival,
    known: &Known<'_>,
    mut write: StoreWrite,
    rest: Vec<Effect>,
) -> Commit {
    let rest = with_state(arrival, known, rest);
    if let Some(message_id) = arrival.decision_id() {
        write.decision = Some(Decision {
            message_id,
            outcome: write.outcome.as_ref().map_or(Outcome::Skipped, |outcome| outcome.outcome),
            attempt: write.outcome.as_ref().map_or(0, |outcome| outcome.attempts),
            rest: rest.clone(),
        });
    }
    let mut effects = Vec::with_capacity(rest.len() + 1);
    effects.push(Effect::Store(Box::new(write)));
    effects.extend(rest);
    commit(rules, effects)
}

/// Completes without writing anything but a state that is due.
pub(super) fn complete_only(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Commit {
    commit(rules, with_state(arrival, known, vec![Effect::Complete]))
}

/// A state changed by a drain is written before the next settlement of a main delivery, unless the commit writes one of its own.
fn with_state(arrival: &Arrival, known: &Known<'_>, mut effects: Vec<Effect>) -> Vec<Effect> {
    if known.state_changed
        && arrival.origin == Origin::Main
        && !effects.iter().any(|effect| matches!(effect, Effect::SetState(_)))
    {
        let settle = effects.iter().position(|effect| matches!(effect, Effect::Complete | Effect::DeadLetter { .. }));
        effects.insert(settle.unwrap_or(effects.len()), Effect::SetState(known.state.clone()));
    }
    effects
}

/// The ids to record for an event that is done: source first, so that a crash between the two leaves the stand-in able to run again.
pub(super) fn records(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Vec<MessageId> {
    if !rules.inbox || arrival.unusable.is_some() {
        return vec![];
    }
    let block = known.state.block_of(&arrival.event_id).filter(|_| arrival.kind == MessageType::Resubmission);
    let blocked_source = block.and_then(|block| block.source_id.clone());
    let mut ids: Vec<MessageId> = vec![];
    for id in [blocked_source, arrival.stands_for.clone(), arrival.message_id.clone()].into_iter().flatten() {
        if identity::usable(Some(&id)).is_ok() && !ids.contains(&id) {
            ids.push(id);
        }
    }
    ids
}

/// The ids that are final from now on (P2).
pub(super) fn finals(arrival: &Arrival, known: &Known<'_>) -> Vec<MessageId> {
    let blocked_source = known.state.block_of(&arrival.event_id).and_then(|block| block.source_id.clone());
    let own = (arrival.kind == MessageType::Event).then(|| arrival.message_id.clone()).flatten();
    let mut ids: Vec<MessageId> = vec![];
    for id in [blocked_source, arrival.stands_for.clone(), own].into_iter().flatten() {
        if !ids.contains(&id) {
            ids.push(id);
        }
    }
    ids
}

pub(super) fn outcome(arrival: &Arrival, known: &Known<'_>, outcome: Outcome, attempts: u32) -> OutcomeWrite {
    let stored = known.answer.outcome.as_ref().map(|stored| stored.outcome);
    let is_first = arrival.ownership(known.answer) == Ownership::Free || starts_over(arrival, known);
    OutcomeWrite {
        outcome,
        guard: match arrival.kind {
            MessageType::Resubmission => OutcomeGuard::Resubmitted,
            MessageType::Skip if stored == Some(Outcome::Unsupported) => OutcomeGuard::Resubmitted,
            // Only a workflow's dismissal skips a dead letter.
            MessageType::Skip if stored == Some(Outcome::DeadLettered) => OutcomeGuard::Resubmitted,
            _ if arrival.is_sent_again || starts_over(arrival, known) => OutcomeGuard::Resubmitted,
            _ => OutcomeGuard::Newer,
        },
        attempts,
        payload_digest: is_first.then(|| arrival.payload_digest()).flatten(),
        ..arrival.undecided(known.now)
    }
}

/// The event had ended, and its message is sent again and is no duplicate: it was unsupported, or the inbox is off or has
/// forgotten it. The new outcome replaces the old one, or a failure would block the session with nothing to resubmit.
fn starts_over(arrival: &Arrival, known: &Known<'_>) -> bool {
    let has_ended = known.answer.outcome.as_ref().is_some_and(|stored| stored.outcome.is_final());
    arrival.kind == MessageType::Event && has_ended && !known.answer.is_done()
}

/// Decided runs of the event so far.
pub(super) fn attempts(arrival: &Arrival, known: &Known<'_>) -> u32 {
    known.answer.outcome.as_ref().filter(|_| !starts_over(arrival, known)).map_or(0, |stored| stored.attempts)
}

/// Completes a message of the host's that has nothing left to do, and says why in its event's history. An open action
/// that it carries is refused.
pub(super) fn ignore(rules: &Rules, arrival: &Arrival, known: &Known<'_>, why: &str) -> Commit {
    // An entry for an event that was purged would bring it back as pending.
    let line = known.answer.outcome.as_ref().map(|stored| HistoryLine {
        reason: Some(format!("{} ignored: {why}", arrival.kind.name())),
        ..history(arrival, known, HistoryKind::Decided, None, stored.attempts)
    });
    complete_with(
        rules,
        arrival,
        known,
        StoreWrite { history: line, action: conflict(known, why), ..Default::default() },
    )
}

/// Completes after a write that decides nothing.
pub(super) fn complete_with(rules: &Rules, arrival: &Arrival, known: &Known<'_>, write: StoreWrite) -> Commit {
    let mut commit = complete_only(rules, arrival, known);
    if write != StoreWrite::default() {
        commit.effects.insert(0, Effect::Store(Box::new(write)));
    }
    commit
}

pub(super) fn history(
    arrival: &Arrival,
    known: &Known<'_>,
    kind: HistoryKind,
    outcome: Option<Outcome>,
    attempt: u32,
) -> HistoryLine {
    let action = open_action(known);
    HistoryLine {
        message_id: arrival.message_id.clone(),
        outcome,
        attempt,
        // Of a resubmission: why, and what of the message the operator had changed.
        reason: action.filter(|_| arrival.kind == MessageType::Resubmission).and_then(|it| it.reason.clone()),
        reason_kind: Some(ReasonKind::Plain),
        by: action.map(|action| action.by.clone()),
        cause: cause(arrival),
        ..HistoryLine::new(arrival.event_id.clone(), kind, known.now)
    }
}

/// The reason that an end has of its own, before the operator's for the resubmission that came to it.
pub(super) fn with_reason(own: Option<String>, line: HistoryLine) -> HistoryLine {
    let reason_kind = line.reason_kind.filter(|_| own.is_none());
    let reason = match (own, line.reason) {
        (Some(own), Some(operators)) => Some(clip(&format!("{own}; resubmitted: {operators}"))),
        (own, operators) => own.or(operators),
    };
    HistoryLine { reason, reason_kind, ..line }
}

/// What leaves with a run that succeeded.
pub(super) fn published(arrival: &Arrival, unit: &UnitOfWork) -> Option<Box<Published>> {
    let mut published = Published::of(unit.outgoing.iter().map(|outgoing| (&outgoing.entity, &outgoing.message)))?;
    if let Some(path) = arrival.message.reply_to.as_deref().map(call::entity_path) {
        for message in &mut published.first {
            message.is_reply = message.due.is_none() && message.entity.as_str() == path;
        }
    }
    Some(published)
}

/// What a stand-in came from is known of its event already.
fn cause(arrival: &Arrival) -> Option<MessageId> {
    let parent = arrival.message.text_property(property::PARENT_MESSAGE_ID).map(MessageId::from);
    parent.filter(|id| arrival.kind == MessageType::Event && identity::usable(Some(id)).is_ok())
}

pub(super) fn run_line(
    arrival: &Arrival,
    known: &Known<'_>,
    ended: &Ended<'_>,
    outcome: Option<Outcome>,
) -> HistoryLine {
    HistoryLine {
        started_at: Some(ended.started_at),
        took: Some(ended.took),
        queued: Some(ended.started_at.since(arrival.enqueued_at)),
        handler: Some(ended.handler.clone()),
        digest: Some(ended.digest),
        published: ended
            .unit
            .log_tail
            .clone()
            .map(|log| Box::new(Published { log: Some(log), ..Published::default() })),
        ..history(
            arrival,
            known,
            if outcome.is_some() { HistoryKind::Run } else { HistoryKind::Transient },
            outcome,
            ended.attempt,
        )
    }
}

/// Answers the operator's action that this delivery carries.
pub(super) fn applied(known: &Known<'_>, text: impl Into<String>) -> Option<ActionWrite> {
    open_action(known).map(|action| ActionWrite {
        id: action.id,
        result: ActionResult::Applied { text: text.into() },
        at: known.now,
    })
}

pub(super) fn conflict(known: &Known<'_>, text: impl Into<String>) -> Option<ActionWrite> {
    open_action(known).map(|action| ActionWrite {
        id: action.id,
        result: ActionResult::Conflict { text: text.into() },
        at: known.now,
    })
}

/// The session goes on: trigger first, then the state, so that no crash leaves parked messages that nobody will look for (P20).
pub(super) fn unblock(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Vec<Effect> {
    let state = SessionState { block: None, backoff: None, ..known.state.clone() };
    let mut effects = vec![];
    // Under a block the scheduled message may be a resubmission, which must still arrive to close its action.
    if let Some(backoff) = known.state.backoff.as_ref().filter(|_| known.state.block.is_none()) {
        effects.push(Effect::CancelScheduled(backoff.ended_by.clone()));
    }
    if state.parked > 0 {
        effects.push(trigger(rules, arrival, known));
    }
    effects.push(Effect::SetState(state));
    effects
}

/// The same where the event blocks its session, nothing where it does not (P10).
pub(super) fn unblock_own(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Vec<Effect> {
    let backs_off = known.state.backoff.as_ref().is_some_and(|backoff| backoff.event_id == arrival.event_id);
    let ends_backoff = backs_off && (arrival.kind == MessageType::Skip || arrival.requests_next_try());
    if known.state.is_blocked_by(&arrival.event_id) || ends_backoff { unblock(rules, arrival, known) } else { vec![] }
}

/// A drain trigger on the session's own queue. Its id is fresh: it is outside the inbox, and one too many is harmless.
pub(super) fn trigger(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Effect {
    let id =
        identity::derived(&["drain", &arrival.place, &known.now.0.to_string(), &known.state.next_sequence.to_string()]);
    trigger_at(rules, arrival, rules.seal.conceal(&id), None)
}

pub(super) fn trigger_at(rules: &Rules, arrival: &Arrival, id: MessageId, scheduled_for: Option<Timestamp>) -> Effect {
    let mut message = Message { scheduled_for, ..drain_trigger(arrival.session.clone(), id) };
    rules.seal.sign(&mut message);
    Effect::Enqueue(Box::new(message))
}

/// The event under a new id, asking for something else than a first run: a retry or a deadline.
pub(super) fn stand_in(
    rules: &Rules,
    arrival: &Arrival,
    known: &Known<'_>,
    kind: MessageType,
    id: MessageId,
    attempt: u32,
    at: Timestamp,
) -> Effect {
    let mut message = plain(arrival);
    message.message_id = Some(id);
    message.scheduled_for = Some(at);
    set_kind(&mut message, kind);
    message.set_property(property::EVENT_ID, Value::string(arrival.event_id.as_str()));
    message.set_property(property::RETRY_COUNT, Value::Int(i32::try_from(attempt).unwrap_or(i32::MAX)));
    if let Some(source) = arrival.source_id() {
        message.set_property(property::INBOX_MESSAGE_ID, Value::string(source.as_str()));
    }
    // With sessions, the block keeps this number.
    let since = since_attempt(arrival, known, attempt);
    if !rules.sessions && since > 0 {
        message.set_property(property::SINCE_ATTEMPT, Value::Long(since.into()));
    }
    rules.seal.sign(&mut message);
    Effect::Enqueue(Box::new(message))
}

/// The attempts before the event's last resubmission, which the retry policy does not count.
pub(super) fn since_attempt(arrival: &Arrival, known: &Known<'_>, attempt: u32) -> u32 {
    match arrival.kind {
        MessageType::Resubmission => attempt.saturating_sub(1),
        _ => known.state.block_of(&arrival.event_id).map_or(arrival.since_attempt, |block| block.since_attempt),
    }
}

/// The event's message without what made an earlier copy a stand-in; what is kept for an operator and what the next stand-in is made from.
pub(super) fn plain(arrival: &Arrival) -> Message {
    let message_id = match arrival.kind {
        MessageType::Event => arrival.wire_id.clone(),
        _ => arrival.source_id().cloned(),
    };
    let mut message = Message { message_id, ..without_delivery_fields((*arrival.message).clone()) };
    // A reply from a retry has to name the request by the id that its sender knows.
    if arrival.kind == MessageType::Event
        && (message.reply_to.is_some() || arrival.decoded.reply_to.is_some())
        && let Some(id) = arrival.wire_id.as_ref().filter(|id| Some(*id) != arrival.source_id())
    {
        message.set_property(property::REQUEST_ID, Value::string(id.as_str()));
    }
    message
}

/// Removes the schedule, expiry and host properties of one delivery, so that the message can be sent again.
pub fn without_delivery_fields(mut message: Message) -> Message {
    for name in property::RESERVED {
        if !property::OF_THE_EVENT.contains(&name) {
            message.properties.remove(name);
        }
    }
    message.properties.remove(property::SINCE_ATTEMPT);
    message.properties.remove(nimbus::HANDOFF);
    // Any other value is the producer's own, and may be what `type_from` reads.
    if message.text_property(property::MESSAGE_TYPE).and_then(MessageType::from_name).is_some() {
        message.properties.remove(property::MESSAGE_TYPE);
    }
    message.clear_expiry();
    message.scheduled_for = None;
    message.first_stored_at = None;
    message
}

/// The same, for an operator to resubmit.
pub fn kept(arrival: &Arrival) -> Option<Box<Message>> {
    // The handoff has kept the message already, and its settlement may not carry the body.
    let mut message = (arrival.kind != MessageType::HandoffFailed).then(|| Box::new(plain(arrival)))?;
    WakeRepair::remove(&mut message);
    Some(message)
}

/// Puts the delivery aside behind the session's block: outcome, state, copy, complete (P16).
pub(super) fn park(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Commit {
    if let Some(why) = known.too_large {
        return too_large_to_park(rules, arrival, known, why);
    }
    let sequence = arrival.next_parking_number(known.state);
    let blocker = known.state.block.as_ref().map(|block| block.event_id.as_str());
    let blocker = blocker.or(known.state.backoff.as_ref().map(|backoff| backoff.event_id.as_str()));
    let blocker = blocker.unwrap_or(if arrival.is_sent_again { "the session's earlier messages" } else { "" });
    let attempts = attempts(arrival, known);
    let write = StoreWrite {
        outcome: Some(OutcomeWrite {
            reason: Some(format!("waits for {blocker}")),
            reason_kind: Some(ReasonKind::Plain),
            ..outcome(arrival, known, Outcome::Deferred, attempts)
        }),
        history: Some(HistoryLine {
            reason: Some(format!("parked as {sequence} behind {blocker}")),
            ..history(arrival, known, HistoryKind::Parked, Some(Outcome::Deferred), attempts)
        }),
        ..Default::default()
    };
    // Parking decides nothing about the event: there is no decision to find on a redelivery, which parks it once more.
    let mut effects = vec![Effect::Store(Box::new(write))];
    effects.extend(parking(rules, arrival, known.state.clone()));
    commit(rules, effects)
}

pub(super) fn parking(rules: &Rules, arrival: &Arrival, state: SessionState) -> [Effect; 3] {
    let sequence = arrival.next_parking_number(&state);
    let next_sequence = state.next_sequence.saturating_add(1);
    let state = SessionState { parked: state.parked.saturating_add(1), next_sequence, ..state };
    let copy = Box::new(parked_copy(rules, arrival, sequence));
    [Effect::SetState(state), Effect::Park { sequence, copy }, Effect::Complete]
}

/// It cannot wait behind the block, and it cannot stay where it is: what will resolve the block comes after it. So it is given up as it is, and said
/// so; an operator has its message (A42).
fn too_large_to_park(rules: &Rules, arrival: &Arrival, known: &Known<'_>, why: &str) -> Commit {
    let attempts = known.answer.outcome.as_ref().map_or(0, |stored| stored.attempts);
    let failure = Failure::new(kind::TOO_LARGE_TO_MOVE, clip(&format!("it could not be parked: {why}")));
    let mut write = given_up(arrival, known, &failure, attempts);
    write.action = conflict(known, failure.text.clone());
    // The state counts the copy already that was not taken.
    let state = Effect::SetState(known.state.clone());
    let settle = Effect::DeadLetter { reason: failure.kind, description: failure.text };
    decided(rules, arrival, known, write, vec![state, settle])
}

/// The event ends among the dead letters without a run of its own.
pub(super) fn given_up(arrival: &Arrival, known: &Known<'_>, failure: &Failure, attempts: u32) -> StoreWrite {
    StoreWrite {
        finals: finals(arrival, known),
        outcome: Some(OutcomeWrite {
            error: Some(failure.clone()),
            keep: kept(arrival),
            ..outcome(arrival, known, Outcome::DeadLettered, attempts)
        }),
        history: Some(HistoryLine {
            error: Some(failure.clone()),
            ..history(arrival, known, HistoryKind::Decided, Some(Outcome::DeadLettered), attempts)
        }),
        ..Default::default()
    }
}

/// What is left of a decision, without the retry or the deadline that the source did not take. A failed event blocks its session until an operator
/// looks at it; without a session nothing would wait for it, and it ends among the dead letters (P26, A42).
pub(super) fn without_copies(
    rules: &Rules,
    arrival: &Arrival,
    known: &Known<'_>,
    decision: &Decision,
    mut left: Commit,
    why: &str,
) -> Commit {
    let before = left.effects.len();
    left.effects.retain(|effect| match effect {
        Effect::Enqueue(message) => message.message_type() == MessageType::DrainTrigger,
        _ => true,
    });
    if left.effects.len() == before {
        return left;
    }
    let text = clip(&format!("its retry or deadline could not be scheduled: {why}"));
    let failure = Failure::new(kind::TOO_LARGE_TO_MOVE, text);
    let write = if !rules.sessions && decision.outcome == Outcome::Failed {
        left.effects.retain(|effect| *effect != Effect::Complete);
        let (reason, description) = (failure.kind.clone(), failure.text.clone());
        left.effects.push(Effect::DeadLetter { reason, description });
        given_up(arrival, known, &failure, decision.attempt)
    } else {
        let line = history(arrival, known, HistoryKind::Decided, Some(decision.outcome), decision.attempt);
        StoreWrite { history: Some(HistoryLine { error: Some(failure), ..line }), ..Default::default() }
    };
    left.effects.insert(0, Effect::Store(Box::new(write)));
    left
}

/// The message as it waits on a transport that parks by copying. The seal makes its words count, so they are written from what was believed of the
/// arrival, and nothing that came with it is taken along (P31). It keeps the message's own id, unless the broker had given it.
fn parked_copy(rules: &Rules, arrival: &Arrival, sequence: u32) -> Message {
    let mut copy = plain(arrival);
    copy.message_id = Some(arrival.wire_id.clone().unwrap_or_else(|| identity::anonymous_copy_id(&arrival.place)));
    if arrival.kind != MessageType::Event {
        set_kind(&mut copy, arrival.kind);
    } else if arrival.message.text_property(property::MESSAGE_TYPE) == Some(MessageType::Event.name()) {
        // NimBus dead-letters a copy without it, should it take the endpoint back.
        copy.set_property(property::MESSAGE_TYPE, Value::string(MessageType::Event.name()));
    }
    let mut put = |name: &str, value: Option<Value>| {
        if let Some(value) = value {
            copy.set_property(name, value);
        }
    };
    put(
        property::RETRY_COUNT,
        (arrival.follows > 0).then(|| Value::Int(i32::try_from(arrival.follows).unwrap_or(i32::MAX))),
    );
    put(property::ACTION_ID, arrival.action.map(|action| Value::Long(action.0)));
    put(property::INBOX_MESSAGE_ID, arrival.source_id().map(|source| Value::string(source.as_str())));
    put(property::EVENT_ID, Some(Value::string(arrival.event_id.as_str())));
    put(property::PLACE, Some(Value::string(arrival.place.as_str())));
    put(property::ORIGINAL_SESSION_ID, arrival.session.as_ref().map(|session| Value::string(session.as_str())));
    put(property::DEFERRAL_SEQUENCE, Some(Value::Uint(sequence)));
    rules.seal.sign(&mut copy);
    if arrival.on_nimbus_topology { cloud_event::to_binary(&copy).unwrap_or(copy) } else { copy }
}

/// A duplicate: an entry in the history, Skipped only where no outcome exists (P8); unblocks what its own event blocks though it is done (P9).
pub(super) fn duplicate(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Commit {
    let attempts = known.answer.outcome.as_ref().map_or(0, |stored| stored.attempts);
    // A copy in another session was handled while this one was parked: its row must not stay deferred.
    let is_deferred = known.answer.outcome.as_ref().is_some_and(|stored| stored.outcome == Outcome::Deferred);
    let leaves_row = is_deferred && attempts == 0 && arrival.origin == Origin::Parked;
    // The same while it waited for this retry: nothing else would end the event, or its block.
    let is_due = |stored: &StoredOutcome| {
        matches!(stored.outcome, Outcome::Failed | Outcome::Deferred) && stored.attempts == arrival.follows
    };
    let ends_retries = arrival.kind == MessageType::Retry && known.answer.outcome.as_ref().is_some_and(is_due);
    let write = StoreWrite {
        outcome: Some(OutcomeWrite {
            guard: if leaves_row || ends_retries { OutcomeGuard::Newer } else { OutcomeGuard::IfAbsent },
            reason: Some(DUPLICATE.into()),
            reason_kind: Some(ReasonKind::Plain),
            // Later copies must be compared with the first message, and not with this one.
            payload_digest: None,
            ..outcome(arrival, known, Outcome::Skipped, attempts)
        }),
        history: Some(HistoryLine {
            reason: Some(DUPLICATE.into()),
            ..history(arrival, known, HistoryKind::Duplicate, None, attempts)
        }),
        action: conflict(known, "the event is already resolved"),
        ..Default::default()
    };
    // What was run again since its end, and failed or was handed off then, blocks for that.
    let is_at_work = known.answer.outcome.as_ref().is_some_and(|stored| !stored.outcome.is_final());
    let mut rest = if is_at_work && !ends_retries { vec![] } else { unblock_own(rules, arrival, known) };
    rest.push(Effect::Complete);
    let mut effects = vec![Effect::Store(Box::new(write))];
    effects.extend(with_state(arrival, known, rest));
    commit(rules, effects)
}

/// The reason given to a delivery whose event is done already.
pub const DUPLICATE: &str = "DuplicateDetected";

/// An event failed: outcome, retry, block, complete. The retry is scheduled before the block, so that no crash between loses it.
pub(super) struct Fail<'a> {
    pub(super) failure: Failure,
    pub(super) attempt: u32,
    /// None: not tried again by itself.
    pub(super) delay: Option<Duration>,
    pub(super) line: HistoryLine,
    pub(super) run: Option<&'a Ended<'a>>,
}

pub(super) fn fail(rules: &Rules, arrival: &Arrival, known: &Known<'_>, fail: Fail<'_>) -> Commit {
    let Fail { failure, attempt, delay, line, run } = fail;
    let failure = Failure { text: clip(&failure.text), ..failure };
    // Without a session nothing waits: what is not tried again has come to its end (P26).
    let dead = !rules.sessions && delay.is_none() && arrival.kind != MessageType::HandoffFailed;
    let end = if dead { Outcome::DeadLettered } else { Outcome::Failed };
    let retry_at = delay.map(|delay| known.now.after(delay));
    let mut write = StoreWrite {
        outcome: Some(OutcomeWrite {
            error: Some(failure.clone()),
            handler: run.map(|run| run.handler.clone()),
            digest: run.map(|run| run.digest),
            keep: kept(arrival),
            ..outcome(arrival, known, end, attempt)
        }),
        history: Some(HistoryLine { outcome: Some(end), error: Some(failure.clone()), retry_at, ..line }),
        action: applied(known, format!("{}{}: {}", crate::action::FAILED_AGAIN, failure.kind, failure.text)),
        ..Default::default()
    };
    if dead {
        write.finals = finals(arrival, known);
        let settle = Effect::DeadLetter { reason: failure.kind, description: failure.text };
        return decided(rules, arrival, known, write, vec![settle]);
    }
    let mut rest = vec![];
    if let Some(at) = retry_at {
        let id = rules.seal.conceal(&identity::retry_id(&rules.endpoint, &arrival.id_source(), attempt));
        rest.push(stand_in(rules, arrival, known, MessageType::Retry, id, attempt, at));
    }
    if may_block(rules, arrival, known) {
        rest.push(Effect::SetState(blocked(arrival, known, BlockKind::Failure, attempt)));
    }
    rest.push(Effect::Complete);
    decided(rules, arrival, known, write, rest)
}

/// An event never replaces another's block. It can end under one if it is a handoff that has lost its own block, or a
/// resubmission on NimBus's topology.
pub(super) fn may_block(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> bool {
    rules.sessions && known.state.block.as_ref().is_none_or(|block| block.is_of(&arrival.event_id))
}

/// The state with this event blocking it. A parked copy that blocks still counts as parked, since it is completed only after this write:
/// a count too high is harmless, one too low is not (P16). The time since when is that of the first block of the same kind.
pub(super) fn blocked(arrival: &Arrival, known: &Known<'_>, kind: BlockKind, attempt: u32) -> SessionState {
    let before = known.state.block_of(&arrival.event_id);
    SessionState {
        block: Some(Block {
            event_id: arrival.event_id.clone(),
            source_id: before.and_then(|block| block.source_id.clone()).or_else(|| arrival.source_id().cloned()),
            kind,
            attempt,
            since_attempt: since_attempt(arrival, known, attempt),
            since: before.filter(|block| block.kind == kind).map_or(known.now, |block| block.since),
        }),
        backoff: None,
        ..known.state.clone()
    }
}
