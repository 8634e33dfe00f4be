//! The session machine: what happens to one delivery, as a value.
//!
//! The loop asks [`decide`] with all it knows; the answer is a commit, a wish to drain first, or a run. After the run it asks
//! [`conclude`]. Nothing else decides anything, and nothing here has a clock, does I/O or waits. `docs/internals/protocol.md` holds the rules named P1 to P38.
//!
//! Read on in [`arrival`] (what a delivery is), `facts` (inputs and results), `event`, `stand_in`, `operator` (the paths by kind of message), `end` (after a run), `lease`
//! (what a decision does to the lease it was made under), `calls` (to a call's record), `unlocked` (decisions without a
//! delivery) and `build` (the effects, in their order).

pub mod arrival;
mod batch;
mod build;
mod calls;
mod cloud_event;
mod end;
mod event;
mod facts;
mod guards;
mod lease;
mod nimbus;
mod operator;
mod ownership;
mod passing;
mod recount;
mod reuse;
mod saves;
mod service;
mod skip_bounds;
mod stand_in;
mod suffix;
#[cfg(test)]
mod tests;
mod transient;
mod unlocked;
mod workflows;

use self::calls::RunReport;
use crate::{
    effect::{Commit, Decision, Effect, OutcomeGuard, StoreWrite},
    message::{MessageType, Origin},
    outcome::Outcome,
    run::{Outgoing, UnitOfWork},
    session_state::SessionState,
};
pub use arrival::{Arrival, Difference, mark_next_try_request, set_kind};
pub use batch::{has_only_waited, may_drain_ahead, may_run_ahead, may_share_commit};
pub use build::{DUPLICATE, kept, without_delivery_fields};
pub use calls::{call_id, holds_event, is_other_request, reserve_call, rival_call_id};
pub use end::keeps_completed;
pub use facts::{Answer, Claim, Concluded, Ended, EventOwner, Known, Lease, Next, PassRule, Rules, StoredOutcome};
pub use guards::{CrashEvidence, Crashes, after_conflict, isolation_note, next_hop, sharing_note, uncommitted_note};
pub use ownership::Ownership;
pub use recount::{
    ParkedCopies, StateEvidence, after_recount, await_replays, copies_former_blocker, drain_trigger, former_blockers,
    needs_recount, requests_recount,
};
pub use reuse::reuse_id;
pub use saves::{conclude_saved, leave_unsettled};
pub use service::{count_service_deliveries, is_known_wait, note_repeat, running_note};
pub use skip_bounds::SkipBounds;
pub(crate) use suffix::with_suffix;
pub use suffix::without_suffix;
pub use transient::{backoff_delay, delivery_count, pause_drain};
pub use unlocked::{BrokerDeadLetter, cancel_call_retry, record_dead_letter, skip_lost_call, skip_lost_event};
pub use workflows::{workflow_caller, workflow_slot};

/// Decides what to do with a delivery that has arrived, before any run.
pub fn decide(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Next {
    match by_kind(rules, arrival, known) {
        Next::Commit(commit) => Next::Commit(finish(commit, rules, arrival, known, RunReport::default())),
        other => other,
    }
}

/// Completes a message that the host answers itself and does not track as an event.
pub fn acknowledge(rules: &Rules, arrival: &Arrival, known: &Known<'_>, reply: Option<Outgoing>) -> Commit {
    let unit = UnitOfWork { outgoing: reply.into_iter().collect(), ..UnitOfWork::default() };
    build::complete_with(rules, arrival, known, StoreWrite { unit, ..StoreWrite::default() })
}

fn by_kind(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Next {
    if arrival.kind == MessageType::DrainTrigger {
        return stand_in::trigger(rules, arrival, known);
    }
    if let Some(commit) = saves::replace_carrier(rules, arrival, known) {
        return Next::Commit(commit);
    }
    if known.call.is_some_and(|call| calls::is_repeat(arrival, known.answer, call)) {
        return Next::Commit(calls::drop_repeat(rules, arrival, known));
    }
    if let Some(decision) = &known.answer.decision {
        if rules.sessions && is_decided_elsewhere(arrival, known) {
            return Next::Commit(build::duplicate(rules, arrival, known));
        }
        let left = carry_out(rules, arrival, known, decision);
        return Next::Commit(match known.too_large {
            Some(why) => build::without_copies(rules, arrival, known, decision, left, why),
            None => left,
        });
    }
    if arrival.is_sent_again {
        return stand_in::sent_again(rules, arrival, known);
    }
    match arrival.kind {
        MessageType::Event => match arrival.reuse {
            Some(difference) => Next::Commit(reuse::decide(rules, arrival, known, difference)),
            None => event::decide(rules, arrival, known),
        },
        MessageType::Retry => stand_in::retry(rules, arrival, known),
        MessageType::HandoffExpired => stand_in::handoff_expired(rules, arrival, known),
        MessageType::Resubmission
        | MessageType::Skip
        | MessageType::HandoffCompleted
        | MessageType::HandoffFailed
        | MessageType::SkipSession
        | MessageType::MendSession => operator::decide(rules, arrival, known),
        MessageType::DrainTrigger => Next::Drain,
    }
}

/// Decisions are stored by message id, together with their outcome. One that has not left an outcome in this delivery's
/// row is of a copy in another session, and its remaining effects are for that session.
fn is_decided_elsewhere(arrival: &Arrival, known: &Known<'_>) -> bool {
    let Answer { outcome, owner, .. } = known.answer;
    let is_undecided =
        outcome.as_ref().is_none_or(|stored| stored.outcome == Outcome::Deferred && stored.attempts == 0);
    let is_others_row = owner.as_ref().is_some_and(|owner| owner.session != arrival.session);
    arrival.kind == MessageType::Event && known.too_large.is_none() && (is_undecided || is_others_row)
}

/// Decides what a run's end means.
pub fn conclude(rules: &Rules, arrival: &Arrival, known: &Known<'_>, mut ended: Ended<'_>) -> Concluded {
    let recording = ended.unit.recording.take();
    let run = RunReport { reply: ended.reply.take(), is_in_doubt: ended.is_in_doubt };
    let is_outage = ended.is_outage;
    let failed_turn = ended.unit.workflow.take_if(|turn| turn.failure.is_some());
    match end::conclude(rules, arrival, known, ended) {
        Concluded::Commit(mut commit) => {
            if let Some(Effect::Store(write)) = commit.effects.first_mut() {
                write.recording = recording.filter(|_| write.outcome.as_ref().is_some_and(|it| it.keep.is_some()));
                write.unit.workflow = write.unit.workflow.take().or(failed_turn);
            }
            Concluded::Commit(finish(commit, rules, arrival, known, run))
        }
        Concluded::PutBack { delay, mut note, postpone } => {
            note.claims_event = claims_event(arrival, known.answer);
            if let Some(event) = note.outcome.as_mut().filter(|_| note.claims_event) {
                event.payload_digest = arrival.payload_digest();
            }
            let mut postpone = postpone.map(|commit| finish(commit, rules, arrival, known, RunReport::default()));
            if let Some(call) = known.call {
                match postpone.as_mut().and_then(|commit| commit.effects.first_mut()) {
                    Some(Effect::Store(parking)) => calls::record_transient(parking, arrival, call, true),
                    // The caller keeps waiting, as it does for a message that has not run yet.
                    _ if is_outage => {}
                    _ => calls::record_transient(&mut note, arrival, call, false),
                }
            }
            Concluded::PutBack { delay, note, postpone }
        }
    }
}

/// Whether a write about this delivery is the first under its event id.
pub fn claims_event(arrival: &Arrival, answer: &Answer) -> bool {
    arrival.kind == MessageType::Event && arrival.ownership(answer) == Ownership::Free
}

/// Adds the records of the call and the workflow, and the conditions under which the store accepts the commit.
fn finish(mut commit: Commit, rules: &Rules, arrival: &Arrival, known: &Known<'_>, run: RunReport) -> Commit {
    if let Some(Effect::Store(write)) = commit.effects.first_mut() {
        write.claims_event = write.outcome.is_some() && claims_event(arrival, known.answer);
        // Skipping a session decides its blocker, which the store was not asked about.
        let decides_event = arrival.kind != MessageType::SkipSession
            && write.outcome.as_ref().is_some_and(|outcome| outcome.guard != OutcomeGuard::IfAbsent);
        write.expects = decides_event.then(|| known.answer.expected());
        if let Some(call) = known.call {
            calls::record_decision(write, arrival, known.answer, call, run);
        }
    }
    workflows::record_decision(&mut commit, rules, arrival, known);
    lease::ended_by(commit, arrival, known)
}

/// What is left of a decision that an earlier delivery of this message wrote (P1).
///
/// The session may have moved on since: a parked copy that was decided and not completed comes again only with the next drain. Then only
/// its completion is left, since repeating a block or a retry would bring back what has been resolved.
fn carry_out(rules: &Rules, arrival: &Arrival, known: &Known<'_>, decision: &Decision) -> Commit {
    let settles = |effect: &&Effect| matches!(effect, Effect::Complete | Effect::DeadLetter { .. });
    let settle_only = || build::commit(rules, decision.rest.iter().filter(settles).cloned().collect());
    let whole = || build::commit(rules, recount::with_current_counts(&decision.rest, known.state));
    if arrival.kind == MessageType::SkipSession {
        // An earlier skip's mark stays if a message beyond its bound has blocked the session.
        let is_own = |effect: &Effect| matches!(effect, Effect::SetState(state) if state.skip_parked == known.state.skip_parked);
        let is_marked = known.state.skip_parked.is_some() && decision.rest.iter().any(is_own);
        let unfinished = !is_marked && (known.state.block.is_some() || known.state.parked > 0);
        return if unfinished { whole() } else { settle_only() };
    }
    let still = known
        .answer
        .outcome
        .as_ref()
        .is_none_or(|stored| stored.outcome == decision.outcome && stored.attempts <= decision.attempt);
    let own = known.state.block_of(&arrival.event_id);
    let may_pass_block = match arrival.kind {
        MessageType::HandoffExpired | MessageType::HandoffFailed => true,
        MessageType::Resubmission => arrival.on_nimbus_topology,
        _ => false,
    };
    if still && may_pass_block && !decision.rest.iter().any(|effect| matches!(effect, Effect::SetState(_))) {
        // It has failed behind another event's block, and its retry may not be scheduled yet.
        return whole();
    }
    if !still || known.state.block.is_some() && own.is_none() {
        return settle_only();
    }
    if !rules.sessions {
        // Nothing blocks here, so nothing can have been resolved meanwhile: a retry or a deadline that was not sent yet is sent.
        return whole();
    }
    let blocks = decision
        .rest
        .iter()
        .any(|effect| matches!(effect, Effect::SetState(state) if state.is_blocked_by(&arrival.event_id)));
    if blocks {
        // A block of this very decision was the step before the completion; without it all is done again, its retry first.
        return if own.is_some_and(|block| block.attempt >= decision.attempt) { settle_only() } else { whole() };
    }
    let mut effects = build::unblock_own(rules, arrival, known);
    effects.extend(decision.rest.iter().filter(settles).cloned());
    build::commit(rules, effects)
}

/// The session's state after a commit took place, and whether the transport holds another one.
///
/// Taking parked copies out does not write the count each time: it is carried along and written with the next commit that settles a
/// delivery of the main queue (one read and at most one write of the state per delivery).
pub fn after_commit(known: &Known<'_>, arrival: &Arrival, commit: &Commit) -> (SessionState, bool) {
    let written = commit.effects.iter().rev().find_map(|effect| match effect {
        Effect::SetState(state) => Some(state.clone()),
        _ => None,
    });
    match written {
        Some(state) => (state, false),
        None if arrival.origin == Origin::Parked => (end::after_parked(known.state, arrival), true),
        None => (known.state.clone(), known.state_changed),
    }
}

/// The state once a drain has found nothing more parked.
pub fn after_drain(state: &SessionState) -> SessionState {
    SessionState { parked: 0, skip_parked: None, backoff: None, ..state.clone() }
}
