//! What follows a transient result: how long the message waits, where, and when it has failed.
//!
//! An abandoned delivery stays at the head of its session, and operators' actions queue up behind it. So only a short
//! wait of an ordinary message is spent that way. Any other wait is noted in the session's state and ended by a
//! scheduled message. Meanwhile newer messages are parked and actions are applied.

use std::time::Duration;

use super::{Arrival, Concluded, Ended, Known, Rules, build, set_kind};
use crate::{
    effect::{Commit, Effect, HistoryLine, OutcomeWrite, StoreWrite},
    identity,
    message::{MessageType, Origin, Value, property},
    outcome::{Failure, Outcome, clip, kind},
    reason::ReasonKind,
    session_state::{Backoff, SessionState},
    time::Timestamp,
};

/// The longest delay, unless the handler asks for more.
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// The delay while a service cannot run a job.
const OUTAGE_DELAY: Duration = Duration::from_secs(1);
/// An event cannot be skipped while its resubmission is open, so an operator needs time to cancel the scheduled try.
const RESUBMISSION_OUTAGE_DELAY: Duration = Duration::from_secs(10);

/// The delay after so many failures in a row.
pub fn backoff_delay(rules: &Rules, failures: u32) -> Duration {
    crate::time::doubled(rules.backoff, failures.saturating_sub(1)).min(MAX_BACKOFF)
}

/// Deliveries of this message in a row, the present one included. The broker counts only abandoned deliveries.
pub fn delivery_count(arrival: &Arrival, known: &Known<'_>) -> u32 {
    // A retry and a resubmission of one event share the count. Apart, each would keep resetting the other's.
    let earlier = known.state.backoff.as_ref().filter(|backoff| backoff.event_id == arrival.event_id);
    let deliveries = if arrival.origin == Origin::Parked { 1 } else { arrival.delivery_count };
    earlier.map_or(0, |backoff| backoff.failures).saturating_add(deliveries)
}

pub(super) fn is_exhausted(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> bool {
    let host_counts = arrival.origin == Origin::Parked || known.state.backoff.is_some();
    arrival.last_delivery || host_counts && delivery_count(arrival, known) >= rules.max_deliveries
}

pub(super) fn conclude(
    rules: &Rules,
    arrival: &Arrival,
    known: &Known<'_>,
    ended: &Ended<'_>,
    text: &str,
    retry_after: Option<Duration>,
) -> Concluded {
    let failures = delivery_count(arrival, known).saturating_sub(ended.is_outage.into());
    let backoff_delay = backoff_delay(rules, failures).max(retry_after.unwrap_or_default());
    let is_blocker = known.state.is_blocked_by(&arrival.event_id);
    let is_alone = known.state.block.is_none() && known.state.parked == 0;
    // An outage has no end of its own, and only an ordinary message can be skipped while it is at the head.
    let is_long = if ended.is_outage { arrival.kind != MessageType::Event } else { backoff_delay >= MAX_BACKOFF };
    let parks = arrival.origin == Origin::Parked || rules.sessions && is_alone && (ended.must_park || is_long);
    let delay = match (ended.is_outage, arrival.kind == MessageType::Resubmission && (is_blocker || parks)) {
        (false, _) => backoff_delay,
        (true, false) => OUTAGE_DELAY,
        (true, true) => RESUBMISSION_OUTAGE_DELAY,
    };
    let until = known.now.after(delay);
    let ended_by = identity::derived(&["backoff", &arrival.place, &failures.to_string(), &until.0.to_string()]);
    let ended_by = rules.seal.conceal(&ended_by);
    let backoff = Backoff { event_id: arrival.event_id.clone(), failures, until, ended_by, awaits_replays: false };
    let line = HistoryLine {
        error: Some(Failure::new(if ended.is_outage { kind::WAIT } else { kind::TRANSIENT }, clip(text))),
        ..build::run_line(arrival, known, ended, None)
    };
    let next_attempt = || {
        let cause = if ended.is_outage {
            "outage".to_owned()
        } else {
            format!("transient failure {failures} of {}", rules.max_deliveries)
        };
        format!("{cause}, next attempt at {until}: {text}")
    };
    // Without a session, the event stays pending during a delay of any length.
    let long_wait = (!rules.sessions && delay > MAX_BACKOFF).then(|| clip(&next_attempt()));
    // The text of an outage is the host's own.
    let reason_kind = ended.is_outage.then_some(ReasonKind::Plain);
    let note = StoreWrite {
        outcome: Some(OutcomeWrite {
            attempts: ended.attempt,
            reason: ended.is_outage.then(|| clip(text)).or(long_wait),
            reason_kind,
            ..arrival.undecided(known.now)
        }),
        history: Some(line),
        ..Default::default()
    };
    let postpone = if is_blocker {
        Some(reschedule(rules, arrival, known, backoff))
    } else if parks {
        Some(wait_parked(rules, arrival, known, backoff, &next_attempt(), reason_kind))
    } else {
        None
    };
    Concluded::PutBack { delay, note: Box::new(note), postpone }
}

/// A retry or resubmission of the blocker is replaced by a scheduled copy. The block keeps the session's order.
fn reschedule(rules: &Rules, arrival: &Arrival, known: &Known<'_>, backoff: Backoff) -> Commit {
    let mut copy = (*arrival.message).clone();
    copy.message_id = Some(backoff.ended_by.clone());
    copy.scheduled_for = Some(backoff.until);
    copy.clear_expiry();
    copy.set_property(property::EVENT_ID, Value::string(arrival.event_id.as_str()));
    set_kind(&mut copy, arrival.kind);
    rules.seal.sign(&mut copy);
    let state = SessionState { backoff: Some(Box::new(backoff)), ..known.state.clone() };
    build::commit(rules, vec![Effect::Enqueue(Box::new(copy)), Effect::SetState(state), Effect::Complete])
}

/// The message waits as the first parked one. The trigger is scheduled before the state is written, so that no crash
/// leaves a session waiting for a trigger that was never sent.
fn wait_parked(
    rules: &Rules,
    arrival: &Arrival,
    known: &Known<'_>,
    backoff: Backoff,
    reason: &str,
    reason_kind: Option<ReasonKind>,
) -> Commit {
    let outcome = OutcomeWrite {
        reason: Some(clip(reason)),
        reason_kind,
        ..build::outcome(arrival, known, Outcome::Deferred, build::attempts(arrival, known))
    };
    let mut effects = vec![
        Effect::Store(Box::new(StoreWrite { outcome: Some(outcome), ..Default::default() })),
        build::trigger_at(rules, arrival, backoff.ended_by.clone(), Some(backoff.until)),
    ];
    let state = SessionState { backoff: Some(Box::new(backoff)), ..known.state.clone() };
    match arrival.origin {
        Origin::Parked => effects.push(Effect::SetState(SessionState { parked: state.parked.max(1), ..state })),
        Origin::Main => effects.extend(build::parking(rules, arrival, state)),
    }
    build::commit(rules, effects)
}

/// Makes the next parked message wait, so that a skip in the session's queue is applied before it runs.
pub fn pause_drain(rules: &Rules, next: &Arrival, state: &SessionState, now: Timestamp) -> (Commit, SessionState) {
    let ended_by = rules.seal.conceal(&identity::derived(&["pause", &next.place, &now.0.to_string()]));
    let trigger = build::trigger_at(rules, next, ended_by.clone(), Some(now.after(rules.backoff)));
    let failures = state
        .backoff
        .as_ref()
        .filter(|backoff| backoff.event_id == next.event_id)
        .map_or(0, |backoff| backoff.failures);
    let until = now.after(MAX_BACKOFF);
    let backoff = Backoff { event_id: next.event_id.clone(), failures, until, ended_by, awaits_replays: false };
    let state = SessionState { backoff: Some(Box::new(backoff)), parked: state.parked.max(1), ..state.clone() };
    (build::commit(rules, vec![trigger, Effect::SetState(state.clone())]), state)
}
