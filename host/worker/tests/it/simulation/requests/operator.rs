//! The operator, who works through the operations of a live host and so shares that host's faults.

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use sprag_api::{CancelScheduled, Error, ReplayDeadLetters, SkipSession};
use sprag_core::{
    action::{ActionKind, ActionState},
    effect::HistoryLine,
    ids::{ActionId, SequenceNumber},
    machine::without_suffix,
    message::property,
    outcome::{Outcome, kind},
};
use sprag_store::query::EventRow;
use sprag_transport::{Part, Peeked};
use tokio::time::sleep;

use super::{
    Requests,
    plan::{Action, Event, Intervention, Resolution, message_id_of},
    record::{ActionEffect, ActionRecord},
};
use crate::{
    simulation::{
        cluster::{Cluster, Host},
        random::choose,
        storage::{READABLE, Storage},
    },
    world::{SOURCE, operator, wish_for},
};

/// Actions that were accepted.
pub(super) const OCCURRENCES: [&str; 7] =
    ["Resubmit", "Skip", "Replay", "CompleteHandoff", "FailHandoff", "Cancel", "SkipSession"];
/// The broker's reason for a message that has used up its deliveries.
const EXHAUSTED: &str = "MaxDeliveryCountExceeded";

/// Carries out the interventions that runs trigger, concurrently.
pub(super) async fn intervene(scenario: &Requests, cluster: &Cluster) {
    let carry_out = async |Intervention { action, event, delay }| {
        sleep(delay).await;
        act(scenario, cluster, &scenario.plan.events[event].id, action).await;
    };
    let mut due = scenario.interventions.lock().await;
    let mut active = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(intervention) = due.recv() => active.push(carry_out(intervention)),
            Some(()) = active.next() => {}
        }
    }
}

/// Resolves the events that would otherwise stay as they are. It waits for every retry and deadline that the product
/// has announced, so that it cannot hide the loss of one.
pub(super) async fn resolve(scenario: &Requests, cluster: &Cluster) {
    loop {
        sleep(scenario.plan.operator_interval).await;
        cluster.read(async |storage| note_closed_actions(scenario, storage).await).await;
        if *scenario.is_operator_on_duty.borrow() {
            for (event_id, action) in cluster.read(async |storage| decide(scenario, storage).await).await {
                act(scenario, cluster, &event_id, action).await;
            }
        }
    }
}

async fn decide(scenario: &Requests, storage: &Storage) -> Vec<(String, Action)> {
    let letters = storage.peek(SOURCE, Part::DeadLetters).await;
    let mut decisions = Vec::new();
    for row in storage.events().await.iter().filter(|row| !is_resolved(row) && !is_reuse(row)) {
        let event_id = row.outcome.event_id.as_str();
        let event = scenario.plan.event(message_id_of(event_id));
        let history = storage.history(event_id).await;
        let is_exhausted = |it: &Peeked| is_about(it, event) && it.dead_letter_reason.as_deref() == Some(EXHAUSTED);
        let is_announced = awaits_scheduled_message(event, row, &history);
        let is_waiting = row.open_action.is_some() || is_announced && !may_be_cancelled(scenario, storage, event).await;
        let action = match (row.outcome.outcome, event.resolution) {
            // The message that the event waits for may be that dead letter.
            _ if is_waiting && letters.iter().any(is_exhausted) => Action::Replay,
            _ if is_waiting => continue,
            (Outcome::Pending | Outcome::Deferred, _) | (Outcome::DeadLettered, Resolution::Abandon) => continue,
            (Outcome::Unsupported, _) | (_, Resolution::Abandon) => Action::Skip,
            (Outcome::Failed, _) if row.outcome.error.as_ref().is_some_and(|it| it.kind == kind::NO_HANDLER) => {
                Action::Skip
            }
            (Outcome::Handoff, _) => choose(&[(2, Action::CompleteHandoff), (1, Action::FailHandoff)]),
            (Outcome::DeadLettered, _) => choose(&[(1, Action::Resubmit), (1, Action::Replay)]),
            _ => Action::Resubmit,
        };
        decisions.push((event_id.to_owned(), action));
    }
    decisions
}

/// Whether a cancellation may have removed the event's retry or deadline, and then failed before its history line.
async fn may_be_cancelled(scenario: &Requests, storage: &Storage, event: &Event) -> bool {
    let last = scenario.record.update(&event.id, |it| it.actions.last().copied());
    last.is_some_and(|it| it.action == Action::Cancel && matches!(it.effect, ActionEffect::Unknown))
        && !storage.peek(SOURCE, Part::Scheduled).await.iter().any(|it| is_about(it, event))
}

/// A different message under a used id. The operator leaves it alone, because a resubmission would run it as well.
pub(super) fn is_reuse(row: &EventRow) -> bool {
    row.outcome.source_id.as_ref().is_some_and(|id| without_suffix(id.as_str()).is_some())
}

pub(super) fn is_resolved(row: &EventRow) -> bool {
    row.open_action.is_none() && matches!(row.outcome.outcome, Outcome::Completed | Outcome::Skipped)
}

/// Whether a retry or a handoff's deadline is due, by the line that gave the event its outcome. A cancellation adds
/// such a line, with the operator's name.
pub(super) fn awaits_scheduled_message(event: &Event, row: &EventRow, history: &[HistoryLine]) -> bool {
    let Some(line) = history.iter().rfind(|line| line.outcome == Some(row.outcome.outcome)) else { return false };
    match row.outcome.outcome {
        Outcome::Failed => line.retry_at.is_some(),
        Outcome::Handoff => event.deadline.is_some() && line.handler.is_some(),
        _ => false,
    }
}

pub(super) async fn note_closed_actions(scenario: &Requests, storage: &Storage) {
    for event in &scenario.plan.events {
        for (index, action) in scenario.record.update(&event.id, |it| it.actions.clone()).iter().enumerate() {
            let ActionEffect::Open(id) = action.effect else { continue };
            let effect = match storage.store.action(id).await.expect(READABLE).map(|it| it.state) {
                Some(ActionState::Open) => continue,
                Some(ActionState::Applied { .. }) => ActionEffect::Applied(scenario.trace.step()),
                Some(ActionState::Conflict { .. }) => ActionEffect::Overtaken,
                // It has been erased.
                None => ActionEffect::Unknown,
            };
            scenario.record.update(&event.id, |it| it.actions[index].effect = effect);
        }
    }
}

async fn act(scenario: &Requests, cluster: &Cluster, event_id: &str, action: Action) {
    let Requests { plan, record, trace, .. } = scenario;
    let event = plan.event(message_id_of(event_id));
    let part = if action == Action::Cancel { Part::Scheduled } else { Part::DeadLetters };
    let messages = cluster.read(async |storage| storage.peek(SOURCE, part).await).await;
    let numbers: Vec<_> = messages.iter().filter(|it| is_about(it, event)).map(|it| it.sequence).collect();
    if numbers.is_empty() && matches!(action, Action::Replay | Action::Cancel) {
        return;
    }
    let session = plan.requests_of(event).next().expect("an event has a request").session;
    let is_in_session = |other: &Event| plan.requests_of(other).any(|request| request.session == session);
    let is_affected = |other: &&Event| other.id == event.id || action == Action::SkipSession && is_in_session(other);

    let host = cluster.any_host().await;
    let name = format!("{action:?} {}", if action == Action::SkipSession { session } else { event_id });
    let requested = trace.log("operator", format_args!("{name} through {}", host.process.name));
    for affected in plan.events.iter().filter(is_affected) {
        let entry = ActionRecord { action, requested, returned: None, effect: ActionEffect::Unknown };
        record.update(&affected.id, |it| it.actions.push(entry));
    }
    let (effect, text) = match host.process.run(request(&host, action, event_id, session, numbers)).await {
        Ok(Ok(id)) => {
            trace.count(&format!("{action:?}"));
            (id.map_or(ActionEffect::Unknown, ActionEffect::Open), "is accepted".to_owned())
        }
        Ok(Err(error @ Error::Unavailable(_))) => (ActionEffect::Unknown, format!("fails: {error}")),
        Ok(Err(error)) => (ActionEffect::Refused, format!("is refused: {error}")),
        Err(_) => (ActionEffect::Unknown, "gets no response".to_owned()),
    };
    let returned = Some(trace.log("operator", format_args!("{name} {text}")));
    for affected in plan.events.iter().filter(is_affected) {
        record.update(&affected.id, |it| {
            let entry = it.actions.iter_mut().find(|it| it.requested == requested).expect("it was added above");
            *entry = ActionRecord { returned, effect, ..*entry };
        });
    }
}

/// Returns the action's id, if its end is also the end of its effects. `numbers` are those of the event's messages.
async fn request(
    Host { operations, .. }: &Host,
    action: Action,
    event_id: &str,
    session: &str,
    numbers: Vec<SequenceNumber>,
) -> sprag_api::Result<Option<ActionId>> {
    let caller = operator();
    let entity = SOURCE.into();
    let kind = match action {
        Action::Resubmit => ActionKind::Resubmit,
        Action::Skip => ActionKind::Skip,
        Action::CompleteHandoff => ActionKind::HandoffComplete,
        Action::FailHandoff => ActionKind::HandoffFail,
        Action::Replay => {
            let replay =
                ReplayDeadLetters { entity, sequence_numbers: numbers, all: false, ..crate::world::all_dead_letters() };
            return operations.dead_letters.replay_dead_letters(replay, &caller).await.map(|_| None);
        }
        Action::Cancel => {
            let cancel = CancelScheduled { entity, sequence_number: numbers[0], reason: None };
            return operations.scheduled.cancel_scheduled(cancel, &caller).await.map(|_| None);
        }
        Action::SkipSession => {
            let skip = SkipSession { endpoint: None, reason: "planned".to_owned(), dry_run: false, previewed: None };
            return operations.sessions.skip_session(&session.into(), skip, &caller).await.map(|_| None);
        }
    };
    Ok(Some(operations.actions.act(wish_for(kind, event_id, None), &caller).await?.id))
}

fn is_about(Peeked { message, .. }: &Peeked, event: &Event) -> bool {
    let id = message.text_property(property::EVENT_ID).or(message.message_id.as_ref().map(|id| id.as_str()));
    id.is_some_and(|id| message_id_of(id) == event.id)
}
