//! Operators' actions, each applied by the loop that holds the session (P13 to P15).

use super::{
    Arrival, Known, Next, Rules, SkipBounds, StoredOutcome, build, event,
    facts::{is_backing_off, is_drainable, open_action},
    stand_in, without_suffix, workflows,
};
use crate::{
    action::{self, Action},
    effect::{Commit, Effect, HistoryKind, HistoryLine, OutcomeGuard, OutcomeWrite, StoreWrite},
    identity,
    message::{MessageType, Origin},
    outcome::{Failure, Outcome, kind},
    reason::ReasonKind,
    session_state::{BlockKind, SessionState, SkipParked},
};

pub(super) fn decide(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Next {
    if workflows::is_dismissal(arrival) {
        return Next::Commit(dismiss(rules, arrival, known));
    }
    if workflows::is_interruption(arrival) {
        return Next::Commit(interrupt(rules, arrival, known));
    }
    let Some(action) = open_action(known).filter(|action| belongs(action, arrival)) else {
        // Carried out before, or nobody's wish: a message alone has no authority.
        return if arrival.kind == MessageType::Resubmission && known.answer.own_recorded {
            Next::Commit(build::duplicate(rules, arrival, known))
        } else {
            Next::Commit(build::ignore(
                rules,
                arrival,
                &Known { action: None, ..known.clone() },
                "its action is not open",
            ))
        };
    };
    match arrival.kind {
        MessageType::Resubmission if arrival.requests_next_try() => Next::Commit(end_backoff(rules, arrival, known)),
        MessageType::Resubmission => resubmission(rules, arrival, known),
        MessageType::Skip => Next::Commit(skip(rules, arrival, known, action)),
        MessageType::HandoffCompleted => Next::Commit(handoff_completed(rules, arrival, known)),
        MessageType::HandoffFailed => Next::Commit(handoff_failed(rules, arrival, known, action)),
        MessageType::SkipSession => Next::Commit(skip_session(rules, arrival, known, action)),
        MessageType::MendSession => mend_session(rules, arrival, known),
        MessageType::Event | MessageType::Retry | MessageType::HandoffExpired | MessageType::DrainTrigger => {
            Next::Commit(build::complete_only(rules, arrival, known))
        }
    }
}

fn belongs(action: &Action, arrival: &Arrival) -> bool {
    action.kind.message_type() == arrival.kind
        && match &action.event_id {
            Some(event_id) => *event_id == arrival.event_id,
            None => action.session == arrival.session,
        }
}

fn stored(known: &Known<'_>) -> Option<Outcome> {
    known.answer.outcome.as_ref().map(|stored| stored.outcome)
}

/// The event has its end already. If it blocks its session all the same, the session goes on (P9): its end was written by a holder that had
/// lost the session, and nothing else would unblock it.
fn late(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Commit {
    if stored(known).is_some_and(Outcome::is_final) && known.state.is_blocked_by(&arrival.event_id) {
        return build::duplicate(rules, arrival, known);
    }
    build::ignore(rules, arrival, known, &now_is(known))
}

fn now_is(known: &Known<'_>) -> String {
    stored(known)
        .map_or_else(|| "the event is not known".to_owned(), |outcome| format!("the event is {} now", outcome.name()))
}

/// Runs the event again, under its session's order: it waits behind another event's block like a message (P13).
fn resubmission(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Next {
    if known.answer.own_recorded {
        return Next::Commit(build::duplicate(rules, arrival, known));
    }
    // Without a source id it was asked for as a new event (`--again`).
    let again = arrival.stands_for.is_none();
    let resolved = matches!(stored(known), Some(Outcome::Completed | Outcome::Skipped | Outcome::Handoff));
    if resolved && !again && !was_skipped_by_copy(arrival, known) {
        return Next::Commit(late(rules, arrival, known));
    }
    // A copy in another session has been handled since.
    if known.answer.source_recorded {
        let reason = Some(build::DUPLICATE.to_owned());
        return Next::Commit(resolve(
            rules,
            arrival,
            known,
            Outcome::Completed,
            reason,
            crate::action::ALREADY_HANDLED,
        ));
    }
    // NimBus runs it at once, which puts an old dead letter ahead of the newer events that wait.
    let passes_block = arrival.on_nimbus_topology && arrival.origin == Origin::Main;
    // NimBus fails a handoff without changing the block.
    let has_failed_in_nimbus = arrival.on_nimbus_topology && stored(known) == Some(Outcome::Failed);
    match &known.state.block {
        Some(block) if !block.is_of(&arrival.event_id) && passes_block => {}
        Some(block) if !block.is_of(&arrival.event_id) => return stand_in::wait_behind(rules, arrival, known),
        Some(block) if block.kind == BlockKind::Handoff && !has_failed_in_nimbus => {
            return Next::Commit(build::ignore(rules, arrival, known, "the event waits for its handoff"));
        }
        Some(_) => {}
        None if is_backing_off(arrival, known) => return stand_in::wait_behind(rules, arrival, known),
        None if arrival.origin == Origin::Main && is_drainable(arrival, known) => return Next::Drain,
        None => {}
    }
    let attempt = stand_in::next_attempt(arrival, known);
    event::run_or(rules, arrival, known, attempt, |rules, arrival, known| {
        if known.state.is_blocked_by(&arrival.event_id) {
            return stand_in::no_handler_for_stand_in(rules, arrival, known);
        }
        let write = StoreWrite {
            outcome: Some(OutcomeWrite {
                reason: Some(event::no_handler(arrival)),
                reason_kind: Some(ReasonKind::Plain),
                ..build::outcome(arrival, known, Outcome::Unsupported, attempt)
            }),
            history: Some(build::history(arrival, known, HistoryKind::Decided, Some(Outcome::Unsupported), attempt)),
            action: build::applied(known, event::no_handler(arrival)),
            ..Default::default()
        };
        Next::Commit(build::decided(rules, arrival, known, write, vec![Effect::Complete]))
    })
}

/// Ends the wait of a parked message that has had a transient result. The drain then runs it.
fn end_backoff(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Commit {
    if !known.state.is_backing_off_for(&arrival.event_id) || stored(known) != Some(Outcome::Deferred) {
        return build::ignore(rules, arrival, known, &now_is(known));
    }
    let reason = Some("an operator has ended its delay".to_owned());
    resolve(rules, arrival, known, Outcome::Deferred, reason, action::NEXT_TRY)
}

/// A parked copy of an event that has never run is dropped as a duplicate, and takes the deferred event with it. That
/// must not cancel a resubmission which was parked behind the copy.
fn was_skipped_by_copy(arrival: &Arrival, known: &Known<'_>) -> bool {
    let never_ran = known.answer.outcome.as_ref().is_some_and(|stored| stored.attempts == 0);
    arrival.origin == Origin::Parked && stored(known) == Some(Outcome::Skipped) && never_ran
}

/// Gives up on one event: blocked, handed off, still parked, or waiting for its next try.
fn skip(rules: &Rules, arrival: &Arrival, known: &Known<'_>, action: &Action) -> Commit {
    let is_unresolved =
        matches!(stored(known), Some(Outcome::Failed | Outcome::Handoff | Outcome::Deferred | Outcome::Unsupported));
    if !is_unresolved && !known.answer.is_pending() {
        return late(rules, arrival, known);
    }
    resolve(rules, arrival, known, Outcome::Skipped, action.reason.clone(), "skipped")
}

/// Skips a failed call for the workflow that sent it, unless the event has run again since that failure.
fn dismiss(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Commit {
    let is_unchanged = match &known.answer.outcome {
        Some(StoredOutcome { outcome, attempts, .. }) => {
            matches!(outcome, Outcome::Failed | Outcome::DeadLettered | Outcome::Unsupported)
                && attempts.saturating_add(1) == arrival.follows
        }
        // A dead letter's event is purged with the history, but its call's record stays.
        None => {
            let record = known.call.and_then(|call| call.record.as_ref());
            record.is_some_and(|record| record.can_be_dismissed() && record.event_id == arrival.event_id)
        }
    };
    if !is_unchanged {
        return build::ignore(rules, arrival, known, "the event has changed since its caller saw it fail");
    }
    if workflows::woken_by(&arrival.event_id, known).is_some_and(|workflow| !workflow.can_be_dismissed()) {
        return build::ignore(rules, arrival, known, "the workflow has failed during its compensation");
    }
    resolve(rules, arrival, known, Outcome::Skipped, Some(workflows::DISMISSED.to_owned()), "dismissed")
}

/// Skips a failed wake, so that its workflow gets the cancellation that is parked behind it.
fn interrupt(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Commit {
    if stored(known) != Some(Outcome::Failed) || workflows::woken_by(&arrival.event_id, known).is_none() {
        return build::ignore(rules, arrival, known, &now_is(known));
    }
    resolve(rules, arrival, known, Outcome::Skipped, Some(workflows::INTERRUPTED.to_owned()), "interrupted")
}

/// A late completion is accepted while the event still blocks (P14).
fn handoff_completed(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Commit {
    let waits = stored(known) == Some(Outcome::Handoff)
        || rules.sessions && stored(known) == Some(Outcome::Failed) && known.state.is_blocked_by(&arrival.event_id);
    if !waits {
        return build::ignore(rules, arrival, known, &now_is(known));
    }
    let action = open_action(known).expect("decide has checked that the action is open");
    resolve(rules, arrival, known, Outcome::Completed, action.reason.clone(), "completed")
}

fn resolve(
    rules: &Rules,
    arrival: &Arrival,
    known: &Known<'_>,
    outcome: Outcome,
    reason: Option<String>,
    text: &str,
) -> Commit {
    let attempts = known.answer.outcome.as_ref().map_or(0, |stored| stored.attempts);
    let write = StoreWrite {
        finals: if outcome.is_final() { build::finals(arrival, known) } else { vec![] },
        outcome: Some(OutcomeWrite {
            reason: reason.clone(),
            reason_kind: Some(ReasonKind::Plain),
            // The control message's ids are not the event's.
            message_id: None,
            source_id: None,
            ..build::outcome(arrival, known, outcome, attempts)
        }),
        history: Some(HistoryLine {
            reason,
            message_id: None,
            ..build::history(arrival, known, HistoryKind::Action, Some(outcome), attempts)
        }),
        action: build::applied(known, text),
        ..Default::default()
    };
    let mut rest: Vec<Effect> = cancel_scheduled(rules, arrival, known).into_iter().collect();
    rest.extend(build::unblock_own(rules, arrival, known));
    rest.push(Effect::Complete);
    build::decided(rules, arrival, known, write, rest)
}

/// Takes back, best effort, the retry or the deadline that the block is waiting for (P11).
fn cancel_scheduled(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Option<Effect> {
    let block = known.state.block_of(&arrival.event_id)?;
    let source = block.source_id.as_ref().or(arrival.stands_for.as_ref())?.as_str();
    let source = &arrival.id_source_of(source);
    let id = match block.kind {
        BlockKind::Failure => identity::retry_id(&rules.endpoint, source, block.attempt),
        BlockKind::Handoff => identity::handoff_expiry_id(&rules.endpoint, source, block.attempt),
    };
    Some(Effect::CancelScheduled(rules.seal.conceal(&id)))
}

fn handoff_failed(rules: &Rules, arrival: &Arrival, known: &Known<'_>, action: &Action) -> Commit {
    let block = known.state.block_of(&arrival.event_id);
    let owns = block.is_none_or(|block| block.kind == BlockKind::Handoff);
    if stored(known) != Some(Outcome::Handoff) || !owns {
        return build::ignore(rules, arrival, known, &now_is(known));
    }
    let text = action.reason.clone().unwrap_or_else(|| "Handoff failed.".into());
    let cancel = cancel_scheduled(rules, arrival, known);
    let mut commit = stand_in::failed_handoff(rules, arrival, known, Failure::new(kind::HANDOFF_FAILED, text));
    if let Some(Effect::Store(write)) = commit.effects.first_mut() {
        write.action = build::applied(known, "failed");
        if let Some(line) = &mut write.history {
            line.kind = HistoryKind::Action;
            line.by = Some(action.by.clone());
        }
    }
    commit.effects.splice(1..1, cancel);
    commit
}

/// Gives up on the blocker and on all that is parked behind it; what is queued before the action was parked before it came (A43).
fn skip_session(rules: &Rules, arrival: &Arrival, known: &Known<'_>, action: &Action) -> Commit {
    let reason = action.reason.clone().unwrap_or_default();
    if known.state.block.is_none() && known.state.parked == 0 {
        return build::ignore(rules, arrival, known, "nothing blocks the session and nothing is parked in it");
    }
    let bounds = SkipBounds::of(&arrival.message);
    let blocker = SkipBounds::blocker_of(known.state);
    if bounds.as_ref().is_some_and(|bounds| bounds.blocker.as_ref() != blocker) {
        let now = blocker.map_or_else(|| "no event".to_owned(), |event| format!("event {event}"));
        return build::ignore(rules, arrival, known, &format!("since the preview, {now} blocks the session"));
    }
    let mut rest = vec![];
    let mut write = StoreWrite { action: build::applied(known, "skipped"), ..Default::default() };
    if let Some(block) = &known.state.block {
        write.finals.extend(block.source_id.clone());
        let blocker = Arrival {
            event_id: block.event_id.clone(),
            producer_id: without_suffix(block.event_id.as_str()).unwrap_or(block.event_id.as_str()).into(),
            stands_for: block.source_id.clone(),
            ..arrival.clone()
        };
        write.outcome = Some(OutcomeWrite {
            reason: Some(reason.clone()),
            message_id: None,
            reason_kind: Some(ReasonKind::Plain),
            source_id: block.source_id.clone(),
            event_type: "".into(),
            guard: OutcomeGuard::Newer,
            ..build::outcome(&blocker, known, Outcome::Skipped, block.attempt)
        });
        write.history = Some(HistoryLine {
            reason: Some(reason.clone()),
            message_id: None,
            ..build::history(&blocker, known, HistoryKind::Action, Some(Outcome::Skipped), block.attempt)
        });
        rest.extend(cancel_scheduled(rules, &blocker, known));
    }
    let below = bounds.and_then(|bounds| bounds.below).unwrap_or(u32::MAX).min(known.state.next_sequence);
    let skip = SkipParked { below, reason, by: action.by.clone() };
    let state = SessionState { skip_parked: (known.state.parked > 0).then_some(skip), ..known.state.clone() };
    rest.extend(build::unblock(rules, arrival, &Known { state: &state, ..known.clone() }));
    rest.push(Effect::Complete);
    build::decided(rules, arrival, known, write, rest)
}

/// The loop had the state made anew before it took this message, or had no need to (P32). What is parked runs first, as before any message.
fn mend_session(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Next {
    if arrival.origin == Origin::Main && is_drainable(arrival, known) {
        return Next::Drain;
    }
    let text = match &known.state.block {
        Some(block) => format!("the session's state can be read: event {} blocks it", block.event_id),
        None => "the session's state can be read: processing continues".to_owned(),
    };
    Next::Commit(build::complete_with(
        rules,
        arrival,
        known,
        StoreWrite { action: build::applied(known, text), ..Default::default() },
    ))
}
