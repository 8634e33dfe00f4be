//! Compares the end state with the record. The record itself checks overlaps and repeats when a run begins.

use std::collections::BTreeSet;

use sprag_core::outcome::{Outcome, kind};
use sprag_transport::Part;

use super::{
    ServiceJobs,
    plan::{Event, RunResult},
    record::History,
};
use crate::{
    simulation::storage::{READABLE, Storage, body_text},
    world::OUT,
};

pub(super) const OCCURRENCES: [&str; 3] = ["deadly job failed", "skipped", "timeout"];
/// The failures that a plan can cause.
const KINDS: [&str; 3] = ["boom", kind::TIMEOUT, kind::WORKER_ENDED];

/// An event as the product reports it.
struct Final<'a> {
    event: &'a Event,
    outcome: Option<Outcome>,
    /// The kinds of its failures.
    failures: Vec<String>,
    /// The numbers of the runs whose message has arrived.
    committed: Vec<usize>,
}

/// Describes a record that would keep a session's next job waiting for a worker that is alive.
pub(super) async fn held_job(storage: &Storage) -> Option<String> {
    let scan = async |prefix| storage.store.state_scan(&"\u{1}services".into(), prefix, None, 1_000).await;
    let registrations = scan("worker/").await.expect(READABLE);
    let json = |bytes: &[u8]| serde_json::from_slice::<serde_json::Value>(bytes).expect("a record is JSON");
    scan("job/").await.expect(READABLE).iter().map(|(_, row)| json(&row.value)).find_map(|job| {
        let holder = &job["state"]["held"];
        let key = format!("worker/h/{}", holder["worker"].as_str()?);
        let worker = json(&registrations.iter().find(|(it, _)| *it == key)?.1.value);
        let is_listed =
            worker["connection"] == holder["connection"] || worker["jobs"].as_array()?.contains(&job["run"]);
        (is_listed && worker["ending"].is_null()).then(|| format!("a job is still held: {job}"))
    })
}

pub(super) async fn violations(ServiceJobs { plan, record, trace }: &ServiceJobs, storage: &Storage) -> Vec<String> {
    let rows = storage.events().await;
    // The outbox may repeat a message.
    let mut seen = BTreeSet::new();
    let mut published = Vec::from_iter(storage.peek(OUT, Part::Active).await.iter().map(|it| body_text(&it.message)));
    published.retain(|text| seen.insert(text.clone()));
    let published = Vec::from_iter(published.iter().map(|text| text.split_once('/').expect("it names a run")));

    let mut events = Vec::new();
    for event in &plan.events {
        let lines = storage.history(&event.id).await;
        let failures =
            lines.iter().filter(|line| matches!(line.outcome, Some(Outcome::Failed | Outcome::DeadLettered)));
        let own = published.iter().filter(|(id, _)| *id == event.id);
        events.push(Final {
            event,
            outcome: rows.iter().find(|row| row.outcome.event_id.as_str() == event.id).map(|row| row.outcome.outcome),
            failures: failures.filter_map(|line| Some(line.error.as_ref()?.kind.to_string())).collect(),
            committed: own.map(|(_, number)| number.parse().expect("it is a number")).collect(),
        });
    }

    let history = record.lock();
    let mut violations = history.violations.clone();
    for it in &events {
        violations.extend(it.check_effects(&history).err());
        violations.extend(it.check_blame(&history).err());
        let occurred = [
            it.event.is_deadly && it.has_failed_as(kind::WORKER_ENDED),
            it.outcome == Some(Outcome::Skipped) && it.failures.is_empty(),
            it.has_failed_as(kind::TIMEOUT),
        ];
        OCCURRENCES.into_iter().zip(occurred).filter(|(_, occurred)| *occurred).for_each(|(kind, _)| trace.count(kind));
    }
    for lane in BTreeSet::from_iter(plan.events.iter().map(Event::lane)) {
        let sent = events.iter().filter(|it| it.event.lane() == lane && !it.committed.is_empty());
        let began = sent
            .map(|it| history.runs.iter().position(|run| run.event == it.event.id && run.number == it.committed[0]));
        if !began.is_sorted() {
            violations.push(format!("order: the committed runs of session {lane} began out of order"));
        }
    }
    violations
}

impl Final<'_> {
    fn has_failed_as(&self, kind: &str) -> bool {
        self.failures.iter().any(|it| it == kind)
    }

    /// One successful run has committed, unless the event was skipped, or has failed at an endpoint without sessions.
    fn check_effects(&self, history: &History) -> Result<(), String> {
        let (id, outcome) = (&self.event.id, self.outcome);
        let result = |number| history.runs.iter().find(|run| run.event == *id && run.number == number)?.result;
        match (&self.committed[..], outcome) {
            ([], Some(Outcome::Skipped)) if history.touched.contains(id) => Ok(()),
            ([], Some(Outcome::Failed | Outcome::DeadLettered)) if self.event.session.is_empty() => Ok(()),
            ([], _) => Err(format!("loss: {id} was accepted and has no effect; its outcome is {outcome:?}")),
            (&[number], Some(Outcome::Completed)) if result(number) == Some(RunResult::Done) => Ok(()),
            (runs, _) => Err(format!("effects: the runs {runs:?} of {id} committed; its outcome is {outcome:?}")),
        }
    }

    fn check_blame(&self, history: &History) -> Result<(), String> {
        let id = &self.event.id;
        if let Some(other) = self.failures.iter().find(|it| !KINDS.contains(&it.as_str())) {
            return Err(format!("blame: {id} has failed as {other}"));
        }
        if self.event.is_deadly {
            // A stop excuses a crash, and a worker that has been cut off may have lost its job before it crashed.
            let counts =
                |worker: &str| !history.workers[worker].is_stopping && history.workers[worker].returned_at.is_none();
            let runs = Vec::from_iter(history.runs.iter().filter(|run| run.event == *id && counts(&run.worker)));
            return match runs[..] {
                _ if self.failures.is_empty() => Err(format!("blame: the deadly {id} has not failed")),
                [_, _, last] if !last.is_alone => Err(format!("blame: the third run of the deadly {id} was not alone")),
                [_, _, _, _, ..] => Err(format!("blame: the deadly {id} has ended {} workers", runs.len())),
                _ => Ok(()),
            };
        }
        // Its last try ran alone, so a deadly job cannot have caused all three interruptions.
        let lost = Vec::from_iter(history.lost_workers());
        let is_explained = lost.iter().any(|worker| !worker.is_victim || worker.returned_at.is_some());
        if self.has_failed_as(kind::WORKER_ENDED) && !is_explained {
            return Err(format!("blame: the healthy {id} has failed, although only deadly jobs have ended workers"));
        }
        Ok(())
    }
}
