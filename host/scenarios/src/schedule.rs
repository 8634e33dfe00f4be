//! The faults with which a scenario is repeated.

use sprag_core::run::Outgoing;

use crate::{effects, file::Fault, journal::Journal};

/// Steps, runs and commits count from 1.
#[derive(Clone, PartialEq)]
pub(crate) enum Schedule {
    Baseline,
    /// Sends these messages again at the end of a step.
    Duplicate {
        step: usize,
        messages: Vec<Outgoing>,
    },
    /// Crashes before a run's commit, once the server has received this many of its requests.
    CrashInRun {
        run: usize,
        requests: usize,
    },
    CrashAfterCommit(usize),
}

impl Schedule {
    /// Every schedule that the baseline execution offers, with its description.
    pub(crate) fn all(faults: &[Fault], baseline: &Journal) -> Vec<(Self, String)> {
        let mut schedules = Vec::new();
        if faults.contains(&Fault::Duplicates) {
            for (step, sent) in &baseline.sent {
                let description = format!("a duplicate of {} after step {step}", effects::label(sent));
                schedules.push((Self::Duplicate { step: *step, messages: vec![sent.clone()] }, description));
            }
            if baseline.step > 1 {
                // In the original order, later duplicates would repair what earlier ones overwrite.
                let messages = baseline.sent.iter().rev().map(|(_, sent)| sent.clone()).collect();
                let description = "duplicates of all messages after the last step, newest first".to_owned();
                schedules.push((Self::Duplicate { step: baseline.step, messages }, description));
            }
        }
        if faults.contains(&Fault::Crashes) {
            schedules.extend(baseline.crash_points.iter().cloned());
        }
        schedules
    }
}
