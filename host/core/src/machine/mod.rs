//! The session machine: what happens to one delivery, as a value.
//!
//! The loop asks [`decide`] with all it knows; the answer is a commit, a wish to drain first, or a run. After the run it asks
//! [`conclude`]. Nothing else decides anything, and nothing here has a clock, does I/O or waits. `docs/internals/protocol.md` holds the rules named P1 to P38.
//!
//! Read on in [`arrival`] (what a delivery is), `event`, `stand_in`, `operator` (the paths by kind of message), `end` (after a run), `lease`
//! (what a decision does to the lease it was made under), `calls` (to a call's record), `unlocked` (decisions without a
//! delivery) and `build` (the effects, in their order).

pub mod arrival;
mod batch;
mod build;
mod calls;
mod end;
mod event;
mod guards;
mod lease;
mod operator;
mod ownership;
mod stand_in;
#[cfg(test)]
mod tests;
mod transient;
mod unlocked;

use std::time::Duration;

use crate::{
    action::{Action, ActionState},
    call::{Reply, StoredCall},
    effect::{Commit, Decision, Effect, ExpectedEvent, OutcomeGuard, StoreWrite},
    ids::{Digest, EndpointName, EventType, HandlerName, LeaseOwner, MessageId, SessionId},
    message::{MessageType, Origin},
    outcome::Outcome,
    retry::RetryPolicy,
    run::{End, Outgoing, UnitOfWork},
    seal::Seal,
    session_state::{Backoff, SessionState},
    time::Timestamp,
};
pub use arrival::{Arrival, set_kind};
pub use batch::{may_run_ahead, may_share_commit};
pub use build::{DUPLICATE, without_delivery_fields};
pub use calls::{call_id, holds_event, is_other_request, reserve_call, rival_call_id};
pub use end::keeps_completed;
pub use guards::{CrashEvidence, Crashes, after_conflict, isolation_note, next_hop, uncommitted_note};
pub(crate) use ownership::with_suffix;
pub use ownership::{Ownership, without_suffix};
pub use transient::{backoff_delay, pause_drain};
pub use unlocked::{BrokerDeadLetter, cancel_call_retry, record_dead_letter, skip_lost_call};

/// What an endpoint's configuration says about its deliveries.
#[derive(Debug, Clone)]
pub struct Rules {
    pub endpoint: EndpointName,
    /// The source has sessions.
    pub sessions: bool,
    /// The inbox is on.
    pub inbox: bool,
    pub retry: Option<RetryPolicy>,
    /// The delay after a first transient result. It doubles with each further one.
    pub backoff: Duration,
    /// The source's delivery limit, which also bounds the transient results that the host counts itself.
    pub max_deliveries: u32,
    /// Runs that may end with the process before the event fails as `host-ended` (P23).
    pub host_ended_limit: u32,
    /// Messages of completed events are kept, too (P38).
    pub keep_bodies: bool,
    pub seal: Seal,
}

/// What the store knows about a delivery.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Answer {
    /// The delivery's own id is recorded in the inbox.
    pub own_recorded: bool,
    /// The source id is recorded in the inbox.
    pub source_recorded: bool,
    /// The delivery's own id or its source id is final (P2).
    pub is_final: bool,
    /// A decision on this delivery that may not have been carried out to its end (P1).
    pub decision: Option<Decision>,
    /// Only when asked for.
    pub outcome: Option<StoredOutcome>,
    /// The message that the event's row describes, also while the event is pending. Filled when the outcome is asked for.
    pub owner: Option<EventOwner>,
}

impl Answer {
    /// The inbox has the message.
    fn is_recorded(&self) -> bool {
        self.own_recorded || self.source_recorded
    }

    /// The event was skipped, settled or dead-lettered, and no resubmission has reopened it. Its ids stay final either
    /// way, so that a late copy of its first message does not run.
    fn has_ended(&self) -> bool {
        self.is_final && self.outcome.as_ref().is_none_or(|stored| stored.outcome.is_final())
    }

    /// The condition of a write that was decided on this answer.
    fn expected(&self) -> ExpectedEvent {
        match self.outcome {
            Some(StoredOutcome { outcome, attempts }) => ExpectedEvent::Decided { outcome, attempts },
            None => ExpectedEvent::Undecided,
        }
    }
}

/// The message that an event id belongs to. Producers choose event ids, so different messages can claim the same one.
#[derive(Debug, Clone, PartialEq)]
pub struct EventOwner {
    pub source_id: Option<MessageId>,
    pub session: Option<SessionId>,
    pub event_type: EventType,
}

#[derive(Debug, Clone, PartialEq)]
pub struct StoredOutcome {
    pub outcome: Outcome,
    pub attempts: u32,
}

/// Whether somebody would handle the event's type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    Handler,
    /// No configured handler claims the type (P27).
    Nobody,
    /// A handler that the endpoint needs is not loaded: nothing runs, nothing is decided.
    NotReady,
}

/// All that is known about a delivery before it runs.
#[derive(Debug, Clone)]
pub struct Known<'a> {
    pub now: Timestamp,
    pub state: &'a SessionState,
    /// The state differs from what the transport holds: the next commit writes it.
    pub state_changed: bool,
    pub answer: &'a Answer,
    /// The operator's action that the delivery carries.
    pub action: Option<&'a Action>,
    /// What is stored under the delivery's [`call_id`], read before `answer`. `None` if it has no such id.
    pub call: Option<&'a StoredCall>,
    pub claim: Claim,
    /// Runs of this delivery that ended with the process.
    pub host_ended: u32,
    pub lease: Lease,
    /// Why the source took no copy of this message when it was sent one: it may be parked by copying, or retried, no more (A42).
    pub too_large: Option<&'a str>,
}

/// How a delivery stands to the lease on its event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Lease {
    /// The endpoint has none, or the delivery has no id that one could be on.
    #[default]
    Off,
    /// It needs none, since it leads to no run: a settlement, a deadline, a skip.
    NotTaken,
    Held(LeaseOwner),
    /// The event was handed off and is not settled: nobody may run it again (P26).
    HandedOff,
}

/// What to do next with a delivery.
#[derive(Debug, Clone, PartialEq)]
pub enum Next {
    Commit(Commit),
    /// Handle what is parked first, then ask again with the state as it is then.
    Drain,
    /// Run the handler; this is its attempt.
    Run {
        attempt: u32,
    },
    /// Give the delivery back undecided: the endpoint is not ready.
    PutBack,
}

/// A run that ended.
#[derive(Debug, Clone)]
pub struct Ended<'a> {
    pub end: End,
    pub unit: UnitOfWork,
    /// The reply to the caller, which is not among the unit's outgoing messages.
    pub reply: Option<Reply>,
    pub attempt: u32,
    pub handler: &'a HandlerName,
    pub digest: Digest,
    pub started_at: Timestamp,
    pub took: Duration,
    /// Uniform in 0..1, for the retry policy's jitter.
    pub random: f64,
}

/// What a run's end leads to.
#[derive(Debug, Clone, PartialEq)]
pub enum Concluded {
    Commit(Commit),
    /// Nothing is decided; the delivery comes again. `note` tells the operator of the attempt and is written best effort.
    PutBack {
        delay: Duration,
        note: Box<StoreWrite>,
        /// Lets the message wait outside its session's queue. None: the delivery is abandoned. A parked copy is
        /// released either way.
        postpone: Option<Commit>,
    },
}

/// Decides what to do with a delivery that has arrived, before any run.
pub fn decide(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Next {
    match by_kind(rules, arrival, known) {
        Next::Commit(commit) => Next::Commit(finish(commit, arrival, known, None)),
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
    match arrival.kind {
        MessageType::Event => event::decide(rules, arrival, known),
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
    let reply = ended.reply.take();
    match end::conclude(rules, arrival, known, ended) {
        Concluded::Commit(mut commit) => {
            if let Some(Effect::Store(write)) = commit.effects.first_mut() {
                write.recording = recording.filter(|_| write.outcome.as_ref().is_some_and(|it| it.keep.is_some()));
            }
            Concluded::Commit(finish(commit, arrival, known, reply))
        }
        Concluded::PutBack { delay, mut note, postpone } => {
            note.claims_event = claims_event(arrival, known.answer);
            let mut postpone = postpone.map(|commit| finish(commit, arrival, known, None));
            if let Some(call) = known.call {
                match postpone.as_mut().and_then(|commit| commit.effects.first_mut()) {
                    Some(Effect::Store(parking)) => calls::record_transient(parking, arrival, call, true),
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

/// Adds the call's record, and the conditions under which the store accepts the commit.
fn finish(mut commit: Commit, arrival: &Arrival, known: &Known<'_>, reply: Option<Reply>) -> Commit {
    if let Some(Effect::Store(write)) = commit.effects.first_mut() {
        write.claims_event = write.outcome.is_some() && claims_event(arrival, known.answer);
        // Skipping a session decides its blocker, which the store was not asked about.
        let decides_event = arrival.kind != MessageType::SkipSession
            && write.outcome.as_ref().is_some_and(|outcome| outcome.guard != OutcomeGuard::IfAbsent);
        write.expects = decides_event.then(|| known.answer.expected());
        if let Some(call) = known.call {
            calls::record_decision(write, arrival, known.answer, call, reply);
        }
    }
    lease::ended_by(commit, arrival, known)
}

/// Nothing blocks the session and something is parked: the drain comes before anything else (A04).
fn is_drainable(arrival: &Arrival, known: &Known<'_>) -> bool {
    known.state.block.is_none() && known.state.parked > 0 && !is_backing_off(arrival, known)
}

/// The first parked message waits for its next try, and this delivery does not end the wait.
fn is_backing_off(arrival: &Arrival, known: &Known<'_>) -> bool {
    let waits = |backoff: &Backoff| known.now < backoff.until && arrival.message_id.as_ref() != Some(&backoff.ended_by);
    arrival.origin == Origin::Main && known.state.backoff.as_deref().is_some_and(waits)
}

/// Whether the action that a control message carries is still to be carried out.
fn open_action<'a>(known: &Known<'a>) -> Option<&'a Action> {
    known.action.filter(|action| action.state == ActionState::Open)
}

/// What is left of a decision that an earlier delivery of this message wrote (P1).
///
/// The session may have moved on since: a parked copy that was decided and not completed comes again only with the next drain. Then only
/// its completion is left, since repeating a block or a retry would bring back what has been resolved.
fn carry_out(rules: &Rules, arrival: &Arrival, known: &Known<'_>, decision: &Decision) -> Commit {
    let settles = |effect: &&Effect| matches!(effect, Effect::Complete | Effect::DeadLetter { .. });
    let settle_only = || build::commit(rules, decision.rest.iter().filter(settles).cloned().collect());
    let whole = || build::commit(rules, decision.rest.clone());
    if arrival.kind == MessageType::SkipSession {
        let unfinished = known.state.skip_parked.is_none() && (known.state.block.is_some() || known.state.parked > 0);
        return if unfinished { whole() } else { settle_only() };
    }
    let still = known
        .answer
        .outcome
        .as_ref()
        .is_none_or(|stored| stored.outcome == decision.outcome && stored.attempts <= decision.attempt);
    let own = known.state.block_of(&arrival.event_id);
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
