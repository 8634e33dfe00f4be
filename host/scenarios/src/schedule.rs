//! The faults with which a scenario is repeated.

use sprag_core::run::Outgoing;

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
