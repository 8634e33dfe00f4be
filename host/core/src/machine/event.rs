//! The path of an event: its first delivery, a redelivery, a second copy, or a parked copy (spec 3).

use super::{
    Arrival, Claim, Known, Lease, Next, Rules, build,
    facts::{is_backing_off, is_drainable},
    passing,
    recount::copies_former_blocker,
    workflows,
};
use crate::{
    effect::{Commit, Effect, HistoryKind, HistoryLine, OutcomeGuard, OutcomeWrite, StoreWrite},
    format,
    message::{Origin, property},
    outcome::{Failure, Outcome, clip, kind},
    reason::ReasonKind,
    session_state::{Block, SkipParked},
};

pub(super) fn decide(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Next {
    let parked = arrival.origin == Origin::Parked;
    let recorded = known.answer.own_recorded || parked && known.answer.source_recorded;
    // What was handed off is being done somewhere: a copy of it must not start that again (P26).
    let awaits_job = known.answer.outcome.as_ref().is_some_and(|stored| stored.outcome == Outcome::Handoff);
    let handed_off = known.lease == Lease::HandedOff || awaits_job && rules.inbox && !rules.sessions;
    // A message without an id has no decision, so its block may only be missing because of a crash.
    let has_lost_block =
        awaits_job && rules.sessions && arrival.message_id.is_some() && !known.state.is_blocked_by(&arrival.event_id);
    let is_new_event = build::attempts(arrival, known) == 0 && !known.state.is_blocked_by(&arrival.event_id);
    let is_second_event = is_new_event && copies_former_blocker(arrival, known.former_blockers);
    if recorded || known.answer.is_final || handed_off || has_lost_block || is_second_event {
        return Next::Commit(build::duplicate(rules, arrival, known));
    }
    if arrival.unsigned_control.is_some() && !known.state.is_blocked_by(&arrival.event_id) {
        return unsupported(rules, arrival, known);
    }
    if let Some(block) = known.state.block.as_ref().filter(|_| rules.sessions) {
        return if block.is_of(&arrival.event_id) {
            // Running it again could repeat a handed-off job; parking it would run it behind its own resolution (seed 003).
            Next::Commit(copy_of_blocker(rules, arrival, known, block))
        } else if parked {
            // A drain stops at a block; what is parked stays so.
            Next::PutBack
        } else {
            let mut commit = build::park(rules, arrival, known);
            commit.effects.splice(1..1, workflows::interruption(rules, arrival, known, block));
            Next::Commit(commit)
        };
    }
    // NimBus replays the oldest parked messages first, but an earlier replay may be parked for its next try.
    let has_waiting_try = known.state.backoff.as_ref().is_some_and(|backoff| !backoff.awaits_replays);
    let follows_parked = !parked && (has_waiting_try || !arrival.is_nimbus_replay());
    if follows_parked && is_backing_off(arrival, known) {
        return Next::Commit(build::park(rules, arrival, known));
    }
    if rules.sessions && follows_parked && is_drainable(arrival, known) {
        return Next::Drain;
    }
    let attempt = build::attempts(arrival, known).saturating_add(1);
    run_or(rules, arrival, known, attempt, |rules, arrival, known| {
        if passing::blocks_if_unclaimed(rules, arrival, known) {
            fail_unclaimed(rules, arrival, known, attempt)
        } else {
            unsupported(rules, arrival, known)
        }
    })
}

/// The store has no message for a block that NimBus wrote. The copy is then kept, so that an operator can resubmit it.
fn copy_of_blocker(rules: &Rules, arrival: &Arrival, known: &Known<'_>, block: &Block) -> Commit {
    let reason = Some("a copy of the message that blocks the session".to_owned());
    let stored = known.answer.outcome.as_ref();
    let has_no_message = stored.is_none_or(|stored| stored.outcome == Outcome::Failed && stored.attempts == 0);
    let outcome = has_no_message.then(|| OutcomeWrite {
        guard: if stored.is_some() { OutcomeGuard::Newer } else { OutcomeGuard::IfAbsent },
        reason: reason.clone(),
        reason_kind: Some(ReasonKind::Plain),
        error: arrival.on_nimbus_topology.then(Failure::left_by_nimbus),
        keep: build::kept(arrival),
        ..build::outcome(arrival, known, Outcome::Failed, block.attempt)
    });
    let line = HistoryLine { reason, ..build::history(arrival, known, HistoryKind::Duplicate, None, block.attempt) };
    build::complete_with(rules, arrival, known, StoreWrite { outcome, history: Some(line), ..Default::default() })
}

/// Also that of a copy without a valid signature, such as NimBus's. A forged number only gets its own message skipped.
fn parking_number(arrival: &Arrival) -> Option<u32> {
    let claimed = arrival.message.property(property::DEFERRAL_SEQUENCE).filter(|_| arrival.origin == Origin::Parked);
    arrival.parked_as.or_else(|| u32::try_from(claimed?.as_i64()?).ok())
}

fn skipped_with_session(rules: &Rules, arrival: &Arrival, known: &Known<'_>, skip: &SkipParked) -> Commit {
    let attempts = build::attempts(arrival, known);
    let write = StoreWrite {
        finals: build::finals(arrival, known),
        outcome: Some(OutcomeWrite {
            reason: Some(skip.reason.clone()),
            reason_kind: Some(ReasonKind::Plain),
            keep: build::kept(arrival),
            ..build::outcome(arrival, known, Outcome::Skipped, attempts)
        }),
        history: Some(HistoryLine {
            reason: Some(skip.reason.clone()),
            by: Some(skip.by.clone()),
            ..build::history(arrival, known, HistoryKind::Action, Some(Outcome::Skipped), attempts)
        }),
        action: build::conflict(known, format!("its session was skipped by {}", skip.by)),
        ..Default::default()
    };
    build::decided(rules, arrival, known, write, vec![Effect::Complete])
}

fn unsupported(rules: &Rules, arrival: &Arrival, known: &Known<'_>) -> Next {
    let attempts = build::attempts(arrival, known);
    let write = StoreWrite {
        outcome: Some(OutcomeWrite {
            reason: Some(no_handler(arrival)),
            reason_kind: Some(ReasonKind::Plain),
            keep: build::kept(arrival),
            ..build::outcome(arrival, known, Outcome::Unsupported, attempts)
        }),
        history: Some(build::history(arrival, known, HistoryKind::Decided, Some(Outcome::Unsupported), attempts)),
        ..Default::default()
    };
    Next::Commit(build::decided(rules, arrival, known, write, vec![Effect::Complete]))
}

/// Fails a message that no handler can take. It gets no retry, which would fail likewise.
pub(super) fn fail_unclaimed(rules: &Rules, arrival: &Arrival, known: &Known<'_>, attempt: u32) -> Next {
    let kind = if arrival.decoded.malformed.is_some() { kind::BAD_BODY } else { kind::NO_HANDLER };
    let failure = Failure::new(kind, no_handler(arrival));
    let line = build::history(arrival, known, HistoryKind::Decided, None, attempt);
    Next::Commit(build::fail(rules, arrival, known, build::Fail { failure, attempt, delay: None, line, run: None }))
}

/// What stands between a delivery that may run and its run: a handler that is not there, a run that keeps ending with the process.
pub(super) fn run_or(
    rules: &Rules,
    arrival: &Arrival,
    known: &Known<'_>,
    attempt: u32,
    unsupported: impl FnOnce(&Rules, &Arrival, &Known<'_>) -> Next,
) -> Next {
    if let Some(skip) = &known.state.skip_parked
        && parking_number(arrival).is_some_and(|number| number < skip.below)
    {
        return Next::Commit(skipped_with_session(rules, arrival, known, skip));
    }
    let failure = match known.claim {
        Claim::NotReady => return Next::PutBack,
        Claim::Nobody | Claim::UnreadableSignal => return unsupported(rules, arrival, known),
        Claim::Handler if known.host_ended >= rules.host_ended_limit => {
            Failure::new(kind::HOST_ENDED, format!("the host crashed during {} runs of this event", known.host_ended))
        }
        Claim::Handler if arrival.is_past_limit => {
            let text = format!("the message was delivered {} times without a result", arrival.delivery_count - 1);
            Failure::new(kind::DELIVERIES_EXHAUSTED, text)
        }
        Claim::Handler => return Next::Run { attempt },
    };
    let line = build::history(arrival, known, HistoryKind::Decided, None, attempt);
    // No retry, which could crash the host again.
    Next::Commit(build::fail(rules, arrival, known, build::Fail { failure, attempt, delay: None, line, run: None }))
}

pub(super) fn no_handler(arrival: &Arrival) -> String {
    clip(&match (arrival.unsigned_control, &arrival.decoded.malformed, arrival.event_type.as_str()) {
        (Some(control), ..) => format!(
            "its MessageType is {}, which is reserved for messages signed with this host's control key",
            control.name()
        ),
        (_, Some(why), _) => why.clone(),
        (.., "") => format::missing_type_reason(&arrival.message),
        (.., event_type) => format!("no handler for {event_type}"),
    })
}
