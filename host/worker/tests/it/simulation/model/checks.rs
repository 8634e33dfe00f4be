//! Compares the end of a simulation with the model.

use std::collections::BTreeSet;

use sprag_core::{
    call,
    ids::SessionId,
    outcome,
    workflow::{Phase, Workflow},
};
use sprag_model::reference::{self, Outcome};
use sprag_transport::{Part, Peeked};

use super::{
    Model,
    function::Observations,
    operator::FORCE,
    session::{Record, Session, is_child},
    undos,
};
use crate::{
    fake_workflow::text_of,
    simulation::{
        storage::{Storage, body_text},
        workflows::evidence,
    },
    world::{OUT, SOURCE},
};

pub(super) const OCCURRENCES: [&str; 4] = ["cancelled workflow", "restarted workflow", "edited code", "dead letter"];

/// A search that reaches this many runs fails the seed, instead of continuing for hours.
const MAX_RUNS: usize = 200_000;

/// The error is the violation.
type Check = Result<(), String>;

struct Evidence {
    workflows: Vec<Workflow>,
    /// The labels in the state.
    written: BTreeSet<String>,
    /// The labels of the published messages, in the order of their commits.
    published: Vec<String>,
    dead_letters: Vec<Peeked>,
    cancelled_after_crashes: Vec<SessionId>,
}

pub(super) async fn violations(scenario: &Model, storage: &Storage) -> Vec<String> {
    let published = storage.peek(OUT, Part::Active).await;
    let evidence = Evidence {
        published: published.iter().map(|peeked| body_text(&peeked.message)).collect(),
        workflows: evidence::workflows(storage).await,
        written: storage.state().await.into_keys().filter(|key| !call::is_key(key)).collect(),
        dead_letters: storage.peek(SOURCE, Part::DeadLetters).await,
        cancelled_after_crashes: find_cancelled_after_crashes(storage).await,
    };
    let mut ids = Vec::new();
    for Peeked { message, .. } in scenario.published_before_restore.lock().iter().chain(&published) {
        ids.push((body_text(message), message.message_id.as_ref().expect("it has an id").to_string()));
    }
    let mut checks = vec![check_commits(&evidence), check_one_to_one("ids", &ids)];
    let mut keys = Vec::new();
    for session in &scenario.plan.sessions {
        checks.extend(check_session(scenario, session, &evidence));
        let requests = session.record.lock().provider.requests.clone();
        keys.extend(requests.into_iter().map(|(step, key)| (session.label(step), key)));
    }
    checks.push(check_one_to_one("keys", &keys));
    checks.extend(evidence::check_indexes(storage).await.map(Err));
    checks.into_iter().filter_map(Result::err).collect()
}

/// A cancellation skips a workflow's failed event.
async fn find_cancelled_after_crashes(storage: &Storage) -> Vec<SessionId> {
    let mut sessions = Vec::new();
    for row in evidence::events(storage, vec![outcome::Outcome::Skipped]).await {
        let history = storage.history(row.outcome.event_id.as_str()).await;
        let failure = history.into_iter().rfind(|line| line.outcome == Some(outcome::Outcome::Failed));
        if failure.and_then(|line| line.error).is_some_and(|error| error.kind == "host-ended") {
            sessions.extend(row.outcome.session);
        }
    }
    sessions
}

fn check_session(scenario: &Model, session: &Session, evidence: &Evidence) -> [Check; 4] {
    let is_own = |peeked: &&Peeked| peeked.message.session_id.as_ref().is_none_or(|id| session.includes(id.as_str()));
    let dead_letters = Vec::from_iter(evidence.dead_letters.iter().filter(is_own).map(|it| body_text(&it.message)));
    let commits = (1..=session.case.last_id).filter(|step| evidence.written.contains(&session.label(*step))).collect();
    let mut record = session.record.lock().clone();
    let mut actual = Outcome { requests: record.provider.effects(), commits, ..Outcome::default() };
    record.timing.is_cancelled_after_crashes =
        evidence.cancelled_after_crashes.iter().any(|id| session.includes(id.as_str()));
    for workflow in evidence.workflows.iter().filter(|workflow| session.includes(workflow.session.as_str())) {
        read_end(workflow, &mut actual, &mut record);
    }
    let occurred = [
        actual.result.is_none(),
        !record.timing.restarted_by.is_empty(),
        !record.timing.edits.is_empty(),
        !dead_letters.is_empty(),
    ];
    for (name, _) in OCCURRENCES.iter().zip(occurred).filter(|(_, has_occurred)| *has_occurred) {
        scenario.trace.count(name);
    }
    record.facts.is_repaired = record.provider.is_repaired;
    let step_of = |label: &String| actual.commits.iter().copied().find(|step| session.label(*step) == *label);
    record.facts.commits = Some(evidence.published.iter().filter_map(step_of).collect());
    let undos = undos::check(session, &record, &actual, &evidence.workflows, &scenario.trace);
    let outcome = check_outcome(session, &record, &actual).or_else(|_| {
        // The last failure is the workflow's end, unless a repair has followed it.
        record.timing.edits.extend(record.edits_at_failure.values().flatten());
        check_outcome(session, &record, &actual)
    });
    [check_end(session, &record, evidence), outcome, undos, check_signals(session, &actual, &dead_letters)]
}

fn read_end(workflow: &Workflow, outcome: &mut Outcome, record: &mut Record) {
    let observations = Observations::of(workflow);
    record.timing.clocks.extend(observations.clocks);
    record.timing.edits.extend(observations.edits);
    record.facts.replies.extend(observations.replies);
    record.facts.is_forced |= matches!(&workflow.phase, Phase::Cancelled(reason) if reason.contains(FORCE));
    outcome.received.extend(observations.received);
    if let Phase::Completed(Some(result)) = &workflow.phase
        && !is_child(workflow.session.as_str())
    {
        outcome.result = Some(text_of(result).parse().expect("a result is JSON"));
    }
}

/// Only an operator's `force` may end the main workflow as failed.
fn check_end(Session { id, .. }: &Session, record: &Record, evidence: &Evidence) -> Check {
    match evidence.workflows.iter().find(|workflow| workflow.session.as_str() == id).map(|workflow| &workflow.phase) {
        Some(Phase::Completed(Some(_)) | Phase::Cancelled(_)) => Ok(()),
        Some(Phase::Failed(_)) if record.is_forced => Ok(()),
        phase => Err(format!("model: {id} has ended as {phase:?}")),
    }
}

/// Searches for a run in which each function gets the same replies in the same order, and which ends alike.
fn check_outcome(Session { id, case, join, .. }: &Session, record: &Record, actual: &Outcome) -> Check {
    let mut allowed = BTreeSet::new();
    let mut dead_ends = BTreeSet::new();
    for (count, run) in reference::runs(case, *join, &record.timing, &record.facts).enumerate() {
        match run {
            _ if count == MAX_RUNS => return Err(format!("model: none of the first {count} runs of {id} fits")),
            Ok(mut run) => {
                run.outcome.requests.extend(&record.effects_before_restore);
                if run.failure.is_some() {
                    // The signal on which the function has failed is not recorded.
                    run.outcome.received.retain(|receive, _| actual.received.contains_key(receive));
                }
                let ends_alike =
                    if run.failure.is_some() { record.is_forced || case.has_cancellation() } else { !record.is_forced };
                if run.outcome == *actual && ends_alike {
                    return Ok(());
                }
                allowed.insert(format!("\n  allowed: {}, failure {:?}", run.outcome, run.failure));
            }
            Err(dead_end) => {
                dead_ends.insert(dead_end);
            }
        }
    }
    if allowed.is_empty() {
        let furthest = dead_ends.last().map(|dead_end| dead_end.matched);
        let closest = dead_ends.iter().filter(|dead_end| Some(dead_end.matched) == furthest);
        allowed.extend(closest.map(|dead_end| format!("\n  in the model, {}", dead_end.reason)));
    }
    Err(format!(
        "model: the outcome of {id} is not allowed\n  replies: {:?}\n  actual:  {actual}, forced {}{}",
        record.facts.replies,
        record.is_forced,
        String::from_iter(allowed),
    ))
}

/// Each step has one value, and each value one step.
fn check_one_to_one(name: &str, pairs: &[(String, String)]) -> Check {
    for (step, value) in pairs {
        if let Some((other, other_value)) = pairs.iter().find(|other| (other.0 == *step) != (other.1 == *value)) {
            return Err(format!("{name}: effect {step} has {value}, and effect {other} has {other_value}"));
        }
    }
    Ok(())
}

fn check_commits(Evidence { written, published, .. }: &Evidence) -> Check {
    let mut steps = published.clone();
    steps.sort_unstable();
    if !steps.iter().eq(written) {
        return Err(format!("effects: the state has {written:?}, but the published messages are {steps:?}"));
    }
    Ok(())
}

fn check_signals(Session { id, case, .. }: &Session, actual: &Outcome, dead_letters: &[String]) -> Check {
    for signal in case.signals() {
        let received = actual.received.values().filter(|id| **id == signal.id).count();
        let dead = dead_letters.iter().filter(|body| **body == signal.body()).count();
        if received + dead != 1 {
            return Err(format!("signals: {id} has received {} {received} times, with {dead} dead letters", signal.id));
        }
    }
    match dead_letters.iter().find(|body| case.signals().all(|signal| signal.body() != **body)) {
        Some(body) => Err(format!("signals: the dead letter {body:?} of {id} is not a signal")),
        None => Ok(()),
    }
}
