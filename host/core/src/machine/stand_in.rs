//! Messages that the host sends to itself: a retry, a handoff's deadline, a drain trigger.

use super::{Answer, Arrival, Known, Next, Rules, build, calls, event, facts::is_drainable};
use crate::{
    effect::{Effect, HistoryKind},
    outcome::{Failure, Outcome, kind},
    retry::Failed,
    session_state::{BlockKind, SessionState},
};

/// A retry runs only if event and attempt are those of the block, and the block is a failure's (P11). A block that was lost does not lose the
/// retry (P12).
pub(super) fn retry(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Next {
    // The source too: a holder that had lost its session may have recorded the event after a later one saw it fail.
    if known.answer.is_recorded() || known.answer.has_ended() {
        return Next::Commit(build::duplicate(rules, arrival, known));
    }
    if calls::is_answered(arrival, known) {
        return Next::Commit(build::ignore(rules, arrival, known, "the call has been answered"));
    }
    let failed_then = has_outcome(arrival, known, Outcome::Failed);
    // A retry that waited behind another event's block was shown as deferred meanwhile; its attempt has not moved.
    let waited = has_outcome(arrival, known, Outcome::Deferred);
    let due = match &known.state.block {
        Some(block) if block.is_of(&arrival.event_id) => {
            block.kind == BlockKind::Failure && block.attempt == arrival.follows
        }
        Some(_) if failed_then || waited => return wait_behind(rules, arrival, known),
        Some(_) => false,
        None => failed_then || waited,
    };
    if !due {
        return Next::Commit(build::ignore(rules, arrival, known, "the event has changed since it was scheduled"));
    }
    event::run_or(rules, arrival, known, arrival.follows.saturating_add(1), no_handler_for_stand_in)
}

/// The dead letter of a retry or a resubmission was sent again (P44). It is parked as its event, which the drain then
/// starts over in its turn. After a crash the redelivery parks a second copy, which is a duplicate.
pub(super) fn sent_again(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Next {
    // The broker has dead-lettered it, which leaves the event's block in place.
    if known.state.is_blocked_by(&arrival.event_id) {
        return event::run_or(rules, arrival, known, next_attempt(arrival, known), no_handler_for_stand_in);
    }
    if known.too_large.is_some() {
        return Next::Commit(build::park(rules, arrival, known));
    }
    let answer = Answer { is_final: false, ..known.answer.clone() };
    let mut commit = build::park(rules, &arrival.to_event(), &Known { answer: &answer, ..known.clone() });
    if known.state.block.is_none() {
        commit.effects.insert(1, build::trigger(rules, arrival, known));
    }
    Next::Commit(commit)
}

/// Whether the event has this outcome from the attempt that the retry or deadline follows.
fn has_outcome(arrival: &Arrival, known: &Known<'_>, outcome: Outcome) -> bool {
    known.answer.outcome.as_ref().is_some_and(|stored| stored.outcome == outcome && stored.attempts == arrival.follows)
}

/// Another event blocks: wait like a message. A copy that comes out of a drain stays where it is.
pub(super) fn wait_behind(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Next {
    match arrival.origin {
        crate::message::Origin::Main => Next::Commit(build::park(rules, arrival, known)),
        crate::message::Origin::Parked => Next::PutBack,
    }
}

/// If no handler takes the blocker's type any more, it stays failed and keeps blocking (P10).
pub(super) fn no_handler_for_stand_in(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Next {
    event::fail_unclaimed(rules, arrival, known, next_attempt(arrival, known))
}

/// Attempts only rise (P11).
pub(super) fn next_attempt(arrival: &Arrival, known: &Known<'_>) -> u32 {
    let block = known.state.block_of(&arrival.event_id).map_or(0, |block| block.attempt);
    let stored = known.answer.outcome.as_ref().map_or(0, |stored| stored.attempts);
    block.max(stored).max(arrival.follows).saturating_add(1)
}

/// A handoff's deadline acts on that same handoff only (P14).
pub(super) fn handoff_expired(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Next {
    // Releases up to 0.6.0 scheduled deadlines there, and those may still arrive.
    if arrival.on_nimbus_topology {
        return Next::Commit(build::ignore(rules, arrival, known, "a handoff has no deadline on NimBus's topology"));
    }
    let waits = match known.state.block_of(&arrival.event_id) {
        Some(block) => block.kind == BlockKind::Handoff && block.attempt == arrival.follows,
        None => has_outcome(arrival, known, Outcome::Handoff),
    };
    if !waits || known.answer.has_ended() {
        return Next::Commit(build::ignore(rules, arrival, known, "the handoff is settled"));
    }
    let failure = Failure::new(kind::HANDOFF_EXPIRED, "the job that was handed off was not settled in time");
    Next::Commit(failed_handoff(rules, arrival, known, failure))
}

/// A handed-off event failed without a run of ours.
pub(super) fn failed_handoff(
    rules: &Rules,
    arrival: &Arrival,
    known: &Known<'_>,
    failure: Failure,
) -> crate::effect::Commit {
    let attempt = next_attempt(arrival, known);
    let since = build::since_attempt(arrival, known, attempt);
    let delay = rules.retry.as_ref().and_then(|policy| {
        policy.delay(Failed {
            failure: &failure,
            event_type: arrival.event_type.as_str(),
            runs: attempt.saturating_sub(since).max(1),
            retry_after: None,
            random: 0.5,
        })
    });
    let line = build::history(arrival, known, HistoryKind::Decided, None, attempt);
    build::fail(rules, arrival, known, build::Fail { failure, attempt, delay, line, run: None })
}

/// Drain, unless something blocks again. The trigger is completed only when the drain has ended; before its last delivery a new one takes
/// its place (P20).
pub(super) fn trigger(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Next {
    if !is_drainable(arrival, known) {
        return Next::Commit(build::complete_only(rules, arrival, known));
    }
    // One delivery in all is the first and the last: it is what drains.
    if arrival.last_delivery && arrival.repeated {
        let fresh = build::trigger(rules, arrival, known);
        // The new trigger is not the one that a backoff waits for.
        let ended = known.state.backoff.is_some().then(|| SessionState { backoff: None, ..known.state.clone() });
        let effects = [Some(fresh), ended.map(Effect::SetState), Some(Effect::Complete)];
        return Next::Commit(build::commit(rules, effects.into_iter().flatten().collect()));
    }
    Next::Drain
}
