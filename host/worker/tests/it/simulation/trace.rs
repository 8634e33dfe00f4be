//! The trace that a failure prints, and the counts of what has occurred.

use std::{collections::BTreeMap, fmt::Display};

use parking_lot::Mutex;
use sprag_core::time::Timestamp;

/// A position in the trace. It orders steps that happen at the same virtual time.
pub(super) type Step = usize;

#[derive(Default)]
pub(super) struct Trace {
    lines: Mutex<Vec<(Timestamp, String)>>,
    occurrences: Mutex<BTreeMap<String, u32>>,
}

impl Trace {
    pub(super) fn log(&self, actor: &str, text: impl Display) -> Step {
        let line = (sprag_clock::now(), format!("{actor:<9} {text}"));
        let mut lines = self.lines.lock();
        lines.push(line);
        lines.len()
    }

    /// The step of the latest line.
    pub(super) fn step(&self) -> Step {
        self.lines.lock().len()
    }

    pub(super) fn time_of(&self, step: Step) -> Timestamp {
        self.lines.lock()[step - 1].0
    }

    /// The lines that contain `text`, each with its time.
    pub(super) fn find(&self, text: &str) -> Vec<(Timestamp, String)> {
        self.lines.lock().iter().filter(|(_, line)| line.contains(text)).cloned().collect()
    }

    /// Counts towards the proof that the seeds cover every kind of fault, result and action.
    pub(super) fn count(&self, kind: &str) {
        *self.occurrences.lock().entry(kind.to_owned()).or_default() += 1;
    }

    pub(super) fn occurrences(&self) -> BTreeMap<String, u32> {
        self.occurrences.lock().clone()
    }

    /// The time as the trace shows it.
    pub(super) fn seconds_at(&self, at: Timestamp) -> f64 {
        at.since(self.lines.lock()[0].0).as_secs_f64()
    }

    pub(super) fn text(&self) -> String {
        let lines = self.lines.lock().clone();
        lines.into_iter().map(|(at, text)| format!("{:8.3} {text}\n", self.seconds_at(at))).collect()
    }
}
