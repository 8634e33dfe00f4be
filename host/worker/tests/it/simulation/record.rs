//! The simulation's own account of what happened, and the trace that a failure prints.

use std::{collections::BTreeMap, fmt::Display};

use parking_lot::Mutex;
use sprag_core::{action::ActionKind, time::Timestamp};

use super::plan::RunResult;

/// A position in the trace. It orders steps that happen at the same virtual time.
pub(super) type Step = usize;

#[derive(Default)]
pub(super) struct Record(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    lines: Vec<(Timestamp, String)>,
    occurrences: BTreeMap<&'static str, u32>,
    events: BTreeMap<String, EventRecord>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct EventRecord {
    /// Sends that the broker acknowledged.
    pub(super) accepted: u32,
    /// Runs are numbered from 1, in this order.
    pub(super) runs: Vec<RunRecord>,
    /// Includes requests that returned an error, because they may have taken effect.
    pub(super) requests: Vec<(Step, ActionKind)>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct RunRecord {
    pub(super) began: Step,
    /// `None` if the run was interrupted.
    pub(super) result: Option<RunResult>,
}

impl Record {
    pub(super) fn log(&self, actor: &str, text: impl Display) -> Step {
        let line = (sprag_clock::now(), format!("{actor:<9} {text}"));
        let lines = &mut self.0.lock().lines;
        lines.push(line);
        lines.len()
    }

    /// Counts towards the proof that the seeds cover every kind of fault, result and action.
    pub(super) fn count(&self, kind: &'static str) {
        *self.0.lock().occurrences.entry(kind).or_default() += 1;
    }

    pub(super) fn update<T>(&self, event: &str, change: impl FnOnce(&mut EventRecord) -> T) -> T {
        change(self.0.lock().events.entry(event.to_owned()).or_default())
    }

    pub(super) fn event(&self, event: &str) -> EventRecord {
        self.update(event, |record| record.clone())
    }

    pub(super) fn occurrences(&self) -> BTreeMap<&'static str, u32> {
        self.0.lock().occurrences.clone()
    }

    /// The time as the trace shows it.
    pub(super) fn seconds_at(&self, at: Timestamp) -> f64 {
        at.since(self.0.lock().lines[0].0).as_secs_f64()
    }

    pub(super) fn trace(&self) -> String {
        let lines = self.0.lock().lines.clone();
        lines.into_iter().map(|(at, text)| format!("{:8.3} {text}\n", self.seconds_at(at))).collect()
    }
}

impl EventRecord {
    /// When the operator first asked for one of these actions.
    pub(super) fn requested(&self, kinds: &[ActionKind]) -> Option<Step> {
        self.requests.iter().find(|(_, kind)| kinds.contains(kind)).map(|(step, _)| *step)
    }
}
