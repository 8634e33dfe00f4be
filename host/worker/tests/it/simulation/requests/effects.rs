//! Checks that each event ends, takes effect at most once, and has the outcome that its effects imply.
//!
//! The runs that committed are found from their effects in the state, not from the product's outcomes or history.

use sprag_core::{
    effect::HistoryLine,
    machine::DUPLICATE,
    outcome::{Outcome, kind},
};
use sprag_store::query::EventRow;

use super::{
    Requests,
    handler::effect_key,
    operator::{awaits_scheduled_message, is_resolved, is_reuse, note_closed_actions},
    plan::{Action, Event, Plan, Resolution, RunResult, message_id_of},
    record::{ActionEffect, EventRecord, RunRecord},
};
use crate::simulation::{storage::Storage, trace::Trace};

pub(super) const OCCURRENCES: [&str; 6] = [
    "action during a run",
    "success that did not commit",
    "retry of a resubmitted dead letter",
    kind::HANDOFF_EXPIRED,
    kind::DELIVERIES_EXHAUSTED,
    EXPIRED,
];
/// The broker's reason for a message that has outlived its time to live.
const EXPIRED: &str = "TTLExpiredException";

/// An event at the end of a simulation.
pub(super) struct EventEnd<'a> {
    pub(super) event: &'a Event,
    pub(super) record: EventRecord,
    /// The numbers of the runs whose state write is in the store.
    pub(super) committed: Vec<usize>,
    /// What the product reports to operators.
    pub(super) outcome: Option<Outcome>,
    history: Vec<HistoryLine>,
    /// The id also names a skipped event in another session than the completed one.
    has_skipped_namesake: bool,
}

/// A colliding call can have a row of its own, which ends as a duplicate.
fn find_row<'a>(rows: &'a [EventRow], event: &Event) -> Option<&'a EventRow> {
    let rows = rows.iter().filter(|row| message_id_of(row.outcome.event_id.as_str()) == event.id && !is_reuse(row));
    rows.min_by_key(|row| row.outcome.reason.as_deref() == Some(DUPLICATE))
}

fn has_skipped_namesake(rows: &[EventRow], event: &Event) -> bool {
    let with_outcome = |outcome: Outcome| {
        rows.iter().map(|row| &row.outcome).find(|row| {
            message_id_of(row.event_id.as_str()) == event.id
                && row.outcome == outcome
                && row.reason.as_deref() != Some(DUPLICATE)
        })
    };
    let both = with_outcome(Outcome::Skipped).zip(with_outcome(Outcome::Completed));
    both.is_some_and(|(skipped, completed)| skipped.session != completed.session)
}

/// Describes the first event that still needs a run, a scheduled message or the operator.
pub(super) async fn unresolved(scenario: &Requests, storage: &Storage) -> Option<String> {
    let is_running = |record: &mut EventRecord| record.runs.iter().any(|run| run.ended_at.is_none());
    if let Some(event) = scenario.plan.events.iter().find(|event| scenario.record.update(&event.id, is_running)) {
        return Some(format!("{} is running", event.id));
    }
    let rows = storage.events().await;
    for event in scenario.checked_events() {
        let id = &event.id;
        let Some(row) = find_row(&rows, event) else {
            if scenario.record.update(id, |it| it.is_accepted) {
                return Some(format!("{id} was accepted and has no outcome"));
            }
            continue;
        };
        let outcome = row.outcome.outcome;
        let is_abandoned = outcome == Outcome::DeadLettered && event.resolution == Resolution::Abandon;
        if row.open_action.is_some() {
            return Some(format!("an action on {id} is open"));
        }
        if !is_resolved(row) && !is_abandoned {
            let is_waiting =
                awaits_scheduled_message(event, row, &storage.history(row.outcome.event_id.as_str()).await);
            return Some(match outcome {
                Outcome::Failed if is_waiting => format!("the scheduled retry of {id} has not run"),
                Outcome::Handoff if is_waiting => format!("the deadline of {id} has not ended its handoff"),
                _ => format!("{id} is {}", outcome.name()),
            });
        }
    }
    None
}

pub(super) async fn read_ends<'a>(scenario: &'a Requests, storage: &Storage) -> Vec<EventEnd<'a>> {
    note_closed_actions(scenario, storage).await;
    let state = storage.state().await;
    let rows = storage.events().await;
    let mut ends = Vec::new();
    for event in scenario.checked_events() {
        let record = scenario.record.event(&event.id);
        let key = |run: usize| effect_key(scenario.plan.request(&record.runs[run - 1].request), run);
        ends.push(EventEnd {
            event,
            committed: (1..=record.runs.len()).filter(|run| state.contains_key(&key(*run))).collect(),
            outcome: find_row(&rows, event).map(|row| row.outcome.outcome),
            history: storage.history(&event.id).await,
            has_skipped_namesake: has_skipped_namesake(&rows, event),
            record,
        });
    }
    ends
}

impl EventEnd<'_> {
    pub(super) fn run(&self, number: usize) -> &RunRecord {
        &self.record.runs[number - 1]
    }

    /// Whether the id has named two events that both took effect. A handoff puts no record into the inbox, so it does
    /// not make a message in another session a duplicate, unless both are calls.
    pub(super) fn has_two_events(&self, plan: &Plan) -> bool {
        self.committed.windows(2).any(|runs| {
            let earlier = plan.request(&self.run(runs[0]).request);
            let later = plan.request(&self.run(runs[1]).request);
            // Runs are numbered as they begin, and can commit in another order.
            runs.iter().any(|run| self.run(*run).result == Some(RunResult::Handoff))
                && earlier.session != later.session
                && !(earlier.is_call && later.is_call)
        })
    }

    /// A handoff commits, and its event runs again only after the handoff has failed or expired.
    fn may_follow(&self, earlier: &RunRecord, later: &RunRecord) -> bool {
        let has_expired = earlier.deadline.is_some_and(|deadline| deadline <= later.began_at);
        let mut actions = self.record.effective_actions();
        let has_failed = actions.any(|it| it.action == Action::FailHandoff && it.requested < later.began);
        earlier.result == Some(RunResult::Handoff) && (has_expired || has_failed)
    }
}

pub(super) fn check(end: &EventEnd<'_>) -> Result<(), String> {
    let EventEnd { event: Event { id, .. }, record, committed, outcome, .. } = end;
    for &run in committed {
        let result = end.run(run).result;
        if !matches!(result, Some(RunResult::Done | RunResult::Handoff)) {
            return Err(format!("effects: run {run} of {id} returned {result:?} and committed"));
        }
    }
    if let Some(runs) = committed.windows(2).find(|runs| !end.may_follow(end.run(runs[0]), end.run(runs[1]))) {
        return Err(format!("effects: the runs {runs:?} of {id} both committed"));
    }
    let last_result = committed.last().and_then(|run| end.run(*run).result);
    let is_applied =
        |action| record.actions.iter().any(|it| it.action == action && matches!(it.effect, ActionEffect::Applied(_)));
    let is_consistent = match (last_result, outcome) {
        (Some(RunResult::Done), Some(Outcome::Completed)) => {
            (!is_applied(Action::Skip) || end.has_skipped_namesake) && !is_applied(Action::CompleteHandoff)
        }
        (Some(RunResult::Done), _) => false,
        (Some(RunResult::Handoff), Some(Outcome::Completed)) => {
            record.may_have_applied(&[Action::CompleteHandoff]) && !is_applied(Action::Skip)
        }
        (_, Some(Outcome::Completed)) => return Err(format!("loss: {id} is completed and has no effect")),
        (_, Some(Outcome::Skipped)) => record.may_have_applied(&[Action::Skip, Action::SkipSession]),
        (_, _) => !is_applied(Action::Skip) && !is_applied(Action::CompleteHandoff),
    };
    if is_consistent {
        return Ok(());
    }
    let actions: Vec<_> = record.effective_actions().map(|it| it.action).collect();
    Err(format!(
        "effects: {id} is {outcome:?} after the actions {actions:?}; the last committed run was {last_result:?}"
    ))
}

/// A retry or a deadline has no time to live, so only a copy can expire while the event waits for one.
pub(super) fn check_expiry(end: &EventEnd<'_>) -> Result<(), String> {
    let outcomes = Vec::from_iter(end.history.iter().filter(|line| line.outcome.is_some()));
    let is_ended_by_copy = |pair: &[&HistoryLine]| {
        matches!(pair[0].outcome, Some(Outcome::Failed | Outcome::Handoff))
            && pair[1].error.as_ref().is_some_and(|error| error.kind == EXPIRED)
            && end.record.runs.iter().all(|run| !run.can_expire)
    };
    if outcomes.windows(2).any(is_ended_by_copy) {
        return Err(format!("effects: the expiry of a copy has ended {}", end.event.id));
    }
    Ok(())
}

pub(super) fn count_occurrences(end: &EventEnd<'_>, trace: &Trace) {
    let EventEnd { record, committed, history, .. } = end;
    let is_during_run =
        |at| record.runs.iter().any(|run| run.began_at < at && run.ended_at.is_some_and(|end| at < end));
    let is_dropped = |run: usize| end.run(run).result == Some(RunResult::Done) && !committed.contains(&run);
    let mut after_dead_letter = history.iter().skip_while(|line| line.outcome != Some(Outcome::DeadLettered));
    let has_error = |kind| history.iter().any(|line| line.error.as_ref().is_some_and(|error| error.kind == kind));
    let occurred = [
        record.effective_actions().any(|action| is_during_run(trace.time_of(action.requested))),
        (1..=record.runs.len()).any(is_dropped),
        after_dead_letter.any(|line| line.retry_at.is_some()),
        has_error(kind::HANDOFF_EXPIRED),
        has_error(kind::DELIVERIES_EXHAUSTED),
        has_error(EXPIRED),
    ];
    OCCURRENCES.into_iter().zip(occurred).filter(|(_, occurred)| *occurred).for_each(|(kind, _)| trace.count(kind));
}
