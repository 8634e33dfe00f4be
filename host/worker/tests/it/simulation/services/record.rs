//! What the workers and the operator have done, as they saw it themselves.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::plan::{Event, RunResult};

pub(super) struct Record(Mutex<History>);

impl Record {
    pub(super) fn new(lease: Duration) -> Self {
        Self(Mutex::new(History { lease, ..History::default() }))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, History> {
        self.0.lock()
    }
}

#[derive(Default)]
pub(super) struct History {
    lease: Duration,
    /// In the order in which they began.
    pub(super) runs: Vec<RunRecord>,
    pub(super) workers: BTreeMap<String, WorkerRecord>,
    /// The events for which the operator has requested an action.
    pub(super) touched: BTreeSet<String>,
    pub(super) violations: Vec<String>,
}

pub(super) struct WorkerRecord {
    /// When it sent the latest `hello` that got a `welcome`.
    pub(super) heard_at: Instant,
    /// The end of its latest time without a `welcome` that was as long as a lease.
    pub(super) returned_at: Option<Instant>,
    pub(super) is_stopping: bool,
    pub(super) has_left: bool,
    /// A deadly job has ended it.
    pub(super) is_victim: bool,
}

pub(super) struct RunRecord {
    pub(super) event: String,
    /// Among the event's runs, from 1.
    pub(super) number: usize,
    lane: String,
    pub(super) worker: String,
    began: Instant,
    /// `None` for good if its worker has crashed, because no host can know that.
    pub(super) result: Option<RunResult>,
    /// It has had its last `done` before its worker could lose the lease.
    is_safe: bool,
    /// No other job ran on its worker meanwhile.
    pub(super) is_alone: bool,
}

impl History {
    pub(super) fn add_worker(&mut self, id: &str) {
        let heard_at = Instant::now();
        let worker =
            WorkerRecord { heard_at, returned_at: None, is_stopping: false, has_left: false, is_victim: false };
        self.workers.insert(id.to_owned(), worker);
    }

    pub(super) fn worker(&mut self, id: &str) -> &mut WorkerRecord {
        self.workers.get_mut(id).expect("a worker is recorded at its start")
    }

    pub(super) fn note_welcome(&mut self, worker: &str, hello_sent_at: Instant) {
        let was_cut_off = self.is_cut_off(worker);
        let worker = self.worker(worker);
        worker.returned_at = was_cut_off.then(Instant::now).or(worker.returned_at);
        worker.heard_at = hello_sent_at;
    }

    /// Checks that the run may begin. Returns its index, and whether it overlaps a run that may have lost its lease.
    pub(super) fn begin_run(&mut self, event: &Event, worker: &str) -> (usize, bool) {
        let number = self.runs.iter().filter(|run| run.event == event.id).count() + 1;
        let (mut violations, mut overlaps) = (Vec::new(), false);
        // The `run` frame of a worker that is cut off can be older than its lease.
        for earlier in self.runs.iter().filter(|run| run.lane == event.lane() && !self.is_cut_off(worker)) {
            let RunRecord { event: other, number: other_number, worker: holder, .. } = earlier;
            let is_excused = !earlier.is_safe && self.may_have_lost_lease(earlier);
            overlaps |= earlier.result.is_none() && is_excused;
            if earlier.result.is_none() && !is_excused {
                violations.push(format!(
                    "overlap: run {number} of {} began during run {other_number} of {other} on {holder}",
                    event.id
                ));
            }
            let has_succeeded = *other == event.id && earlier.result == Some(RunResult::Done);
            if has_succeeded && !is_excused && !self.touched.contains(other) {
                violations
                    .push(format!("repeat: {other} ran again, although run {other_number} had succeeded on {holder}"));
            }
        }
        self.violations.extend(violations);
        let mut is_alone = true;
        for other in self.runs.iter_mut().filter(|run| run.worker == worker && run.result.is_none()) {
            (other.is_alone, is_alone) = (false, false);
        }
        self.runs.push(RunRecord {
            event: event.id.clone(),
            number,
            lane: event.lane().to_owned(),
            worker: worker.to_owned(),
            began: Instant::now(),
            result: None,
            is_safe: false,
            is_alone,
        });
        (self.runs.len() - 1, overlaps)
    }

    pub(super) fn acknowledge_run(&mut self, index: usize) {
        self.runs[index].is_safe = !self.may_have_lost_lease(&self.runs[index]);
    }

    /// The workers that may have lost their leases.
    pub(super) fn lost_workers(&self) -> impl Iterator<Item = &WorkerRecord> {
        let is_lost = |id: &str, it: &WorkerRecord| it.returned_at.is_some() || !it.has_left && self.is_cut_off(id);
        self.workers.iter().filter(move |(id, worker)| is_lost(id, worker)).map(|(_, worker)| worker)
    }

    fn is_cut_off(&self, worker: &str) -> bool {
        self.workers[worker].heard_at.elapsed() >= self.lease
    }

    fn may_have_lost_lease(&self, run: &RunRecord) -> bool {
        self.is_cut_off(&run.worker) || self.workers[&run.worker].returned_at.is_some_and(|at| at >= run.began)
    }
}
