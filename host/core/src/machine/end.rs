//! What a run's end means.

use super::{Arrival, Concluded, Ended, Known, Rules, build, passing, transient};
use crate::{
    effect::{Effect, HistoryLine, OutcomeWrite, StoreWrite},
    identity,
    message::MessageType,
    outcome::{Failure, Outcome, clip, kind},
    retry::{self, Failed},
    run::End,
    session_state::{BlockKind, SessionState},
};

pub(super) fn conclude(rules: &Rules, arrival: &Arrival, known: &Known<'_>, ended: Ended<'_>) -> Concluded {
    match ended.end.clone() {
        End::Done => Concluded::Commit(done(rules, arrival, known, ended)),
        End::Discard { reason } => {
            let unit = crate::timer::cleanup(&ended.unit);
            let write = StoreWrite { finals: build::finals(arrival, known), unit, ..Default::default() };
            let rest = vec![Effect::Complete];
            Concluded::Commit(resolved(
                rules,
                arrival,
                known,
                &ended,
                Outcome::Skipped,
                Some(clip(&reason)),
                write,
                rest,
            ))
        }
        // Only a success or a skip ends the block that an operator is repairing (P10). Retries would fail likewise.
        End::DeadLetter { reason, text }
            if arrival.kind == MessageType::Resubmission && known.state.is_blocked_by(&arrival.event_id)
                || passing::blocks_if_dead_lettered(rules, arrival, known, &reason) =>
        {
            let line = build::run_line(arrival, known, &ended, Some(Outcome::Failed));
            let failure = Failure::new(clip(&reason), text);
            let fail = build::Fail { failure, attempt: ended.attempt, delay: None, line, run: Some(&ended) };
            Concluded::Commit(build::fail(rules, arrival, known, fail))
        }
        End::DeadLetter { reason, text } => {
            Concluded::Commit(dead_letter(rules, arrival, known, &ended, &reason, &text))
        }
        End::Handoff { reason, external_id, expected_by } => {
            Concluded::Commit(handoff(rules, arrival, known, ended, reason, external_id, expected_by))
        }
        End::Failed { failure, retry_after } => {
            Concluded::Commit(failed(rules, arrival, known, &ended, failure, retry_after))
        }
        End::Transient { text, .. } if !ended.is_outage && transient::is_exhausted(rules, arrival, known) => {
            // Given back once more, the transport would drop it into the dead letters without a word (P22).
            let failure = Failure::new(kind::DELIVERIES_EXHAUSTED, text);
            Concluded::Commit(failed(rules, arrival, known, &ended, failure, None))
        }
        End::Transient { text, retry_after } => {
            let (text, retry_after) = retry::limit_requested_delay(&text, retry_after);
            transient::conclude(rules, arrival, known, &ended, &text, retry_after)
        }
    }
}

/// Done: unit of work, records and outcome in one transaction; then the session goes on; then the delivery is settled.
fn done(rules: &Rules, arrival: &Arrival, known: &Known<'_>, mut ended: Ended<'_>) -> crate::effect::Commit {
    let write = StoreWrite {
        record: build::records(rules, arrival, known),
        unit: std::mem::take(&mut ended.unit),
        ..Default::default()
    };
    resolved(rules, arrival, known, &ended, Outcome::Completed, None, write, vec![Effect::Complete])
}

/// The event has come to an end that lets its session go on (P10).
#[expect(
    clippy::too_many_arguments,
    reason = "all ends that resolve an event share it; each argument is one fact of the end"
)]
fn resolved(
    rules: &Rules,
    arrival: &Arrival,
    known: &Known<'_>,
    ended: &Ended<'_>,
    outcome: Outcome,
    reason: Option<String>,
    mut write: StoreWrite,
    settle: Vec<Effect>,
) -> crate::effect::Commit {
    let keeps_recording = write.unit.workflow.as_ref().is_some_and(|turn| turn.keeps_recording);
    write.outcome = Some(OutcomeWrite {
        reason: reason.clone(),
        handler: Some(ended.handler.clone()),
        digest: Some(ended.digest),
        keep: if keeps_recording || is_kept(rules, arrival, outcome) { build::kept(arrival) } else { None },
        ..build::outcome(arrival, known, outcome, ended.attempt)
    });
    let line = build::run_line(arrival, known, ended, Some(outcome));
    let published = build::published(arrival, &write.unit).or_else(|| line.published.clone());
    write.history = Some(HistoryLine { published, ..build::with_reason(reason, line) });
    write.action = build::applied(known, format!("{}{}", crate::action::RESOLVED_AS, outcome.name()));
    let mut rest = build::unblock_own(rules, arrival, known);
    rest.extend(settle);
    build::decided(rules, arrival, known, write, rest)
}

/// What did not complete can be looked at, and resubmitted, for some days more (P38). So can a resubmission whatever its end: the message of the failure
/// before it is still kept, and may not be what has run now.
fn is_kept(rules: &Rules, arrival: &Arrival, outcome: Outcome) -> bool {
    outcome != Outcome::Completed || keeps_completed(rules, arrival)
}

/// Whether the message and the recording of its run are kept after a success.
pub fn keeps_completed(rules: &Rules, arrival: &Arrival) -> bool {
    rules.keep_bodies || arrival.kind == MessageType::Resubmission
}

fn dead_letter(
    rules: &Rules,
    arrival: &Arrival,
    known: &Known<'_>,
    ended: &Ended<'_>,
    reason: &str,
    text: &str,
) -> crate::effect::Commit {
    let (reason, description) = (clip(reason), clip(text));
    let write = StoreWrite { finals: build::finals(arrival, known), ..Default::default() };
    let settle = vec![Effect::DeadLetter { reason: reason.clone(), description: description.clone() }];
    let mut commit = resolved(rules, arrival, known, ended, Outcome::DeadLettered, Some(reason.clone()), write, settle);
    if let Some(Effect::Store(write)) = commit.effects.first_mut()
        && let Some(outcome) = &mut write.outcome
    {
        outcome.error = Some(Failure::new(reason, description));
    }
    commit
}

fn failed(
    rules: &Rules,
    arrival: &Arrival,
    known: &Known<'_>,
    ended: &Ended<'_>,
    failure: Failure,
    retry_after: Option<std::time::Duration>,
) -> crate::effect::Commit {
    let since = build::since_attempt(arrival, known, ended.attempt);
    // NimBus would report a retry that does not own the block as completed, should it take the endpoint back.
    let has_passed_block = rules.sessions && !build::may_block(rules, arrival, known);
    let delay = rules.retry.as_ref().filter(|_| !has_passed_block).and_then(|policy| {
        policy.delay(Failed {
            failure: &failure,
            event_type: arrival.event_type.as_str(),
            runs: ended.attempt.saturating_sub(since).max(1),
            retry_after,
            random: ended.random,
        })
    });
    let line = build::run_line(arrival, known, ended, Some(Outcome::Failed));
    build::fail(rules, arrival, known, build::Fail { failure, attempt: ended.attempt, delay, line, run: Some(ended) })
}

/// Handed off: outcome with the unit of work, deadline, block, complete. Never recorded; its settlement makes it final.
fn handoff(
    rules: &Rules,
    arrival: &Arrival,
    known: &Known<'_>,
    mut ended: Ended<'_>,
    reason: String,
    external_id: Option<String>,
    expected_by: Option<crate::time::Timestamp>,
) -> crate::effect::Commit {
    let reason = match &external_id {
        Some(id) => clip(&format!("{reason} ({id})")),
        None => clip(&reason),
    };
    let attempt = ended.attempt;
    let unit = std::mem::take(&mut ended.unit);
    let published = build::published(arrival, &unit);
    let write = StoreWrite {
        unit,
        outcome: Some(OutcomeWrite {
            reason: Some(reason.clone()),
            handler: Some(ended.handler.clone()),
            digest: Some(ended.digest),
            keep: build::kept(arrival),
            ..build::outcome(arrival, known, Outcome::Handoff, attempt)
        }),
        history: Some(HistoryLine {
            published,
            ..build::with_reason(Some(reason), build::run_line(arrival, known, &ended, Some(Outcome::Handoff)))
        }),
        action: build::applied(known, crate::action::HANDED_OFF),
        ..Default::default()
    };
    let mut rest = vec![];
    // NimBus finds a handoff by its job id only while it is pending, so there the time is only reported.
    if let Some(expected_by) = expected_by.filter(|_| !arrival.on_nimbus_topology) {
        let id = rules.seal.conceal(&identity::handoff_expiry_id(&rules.endpoint, &arrival.id_source(), attempt));
        rest.push(build::stand_in(rules, arrival, known, MessageType::HandoffExpired, id, attempt, expected_by));
    }
    if build::may_block(rules, arrival, known) {
        rest.push(Effect::SetState(build::blocked(arrival, known, BlockKind::Handoff, attempt)));
    }
    rest.push(Effect::Complete);
    build::decided(rules, arrival, known, write, rest)
}

/// The state once a parked copy has been taken out by a commit that did not write one itself. What no host had put there was never counted, and a
/// count too low would leave a copy there for ever (P16).
pub(super) fn after_parked(state: &SessionState, arrival: &Arrival) -> SessionState {
    let parked = state.parked.saturating_sub(arrival.parked_as.is_some().into());
    SessionState { parked, backoff: None, ..state.clone() }
}
