//! What an instance holds while it runs a workflow.

use std::time::Instant;

use bytes::Bytes;
use sprag_core::{
    ids::Digest,
    time::Timestamp,
    workflow::{Command, Document, ErrorDetails, Ledger, Settings},
};

use super::function::StepResult;
use crate::{bindings::sprag::handler::workflow as wit, random::Generator};

pub(crate) struct FinishedTry {
    pub(crate) result: StepResult,
    pub(crate) recording: Option<Bytes>,
    /// It has attempted neither HTTP nor SQL.
    pub(crate) is_local: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    Function,
    Step { began: Instant },
}

/// Whether the function may draw from `wasi:random/random`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RandomBytes {
    /// The workflow began under a release without the restriction.
    Exempt,
    /// The component has not asked for the restriction, or checks each draw itself.
    Unrestricted,
    /// Before Rust 1.91, the standard library draws one seed for all hash maps from there.
    HashSeedOnly,
    Refused,
}

#[derive(Clone)]
pub(crate) struct WorkflowState {
    /// Of the component, for recordings.
    pub(crate) digest: Digest,
    pub(crate) section: Section,
    /// The time at which the section began, which is constant for the function.
    pub(crate) at: Timestamp,
    pub(crate) started_at: Timestamp,
    /// Serves the function. Each step has the run's own generator.
    pub(crate) generator: Generator,
    pub(crate) random_bytes: RandomBytes,
    pub(crate) settings: Settings,
    /// What the guest has said about the error that ends the present section.
    pub(crate) error_details: ErrorDetails,
    /// The data of the failed outcome that began the present section.
    pub(crate) outcome_data: Option<String>,
    pub(crate) ledger: Ledger,
    pub(crate) call: TaskCall,
}

/// The input and the output of the current call of `handle`.
#[derive(Clone, Default)]
pub(crate) struct TaskCall {
    pub(crate) task: Option<wit::Task>,
    /// The function's complete response.
    pub(crate) commands: Option<Vec<Command>>,
    /// The size of the requests that the ledger has got.
    pub(crate) collected_bytes: usize,
    pub(crate) has_step_result: bool,
    pub(crate) step_result: Option<Document>,
}

impl TaskCall {
    pub(crate) fn new(task: wit::Task) -> Self {
        Self { task: Some(task), ..Self::default() }
    }
}

impl WorkflowState {
    pub(crate) fn is_in_step(&self) -> bool {
        matches!(self.section, Section::Step { .. })
    }

    /// Nanoseconds since the workflow's start. They advance in real time only within a step.
    pub(crate) fn monotonic(&self) -> u64 {
        let mut time = self.at.since(self.started_at);
        if let Section::Step { began } = self.section {
            time += sprag_clock::real::instant().saturating_duration_since(began);
        }
        u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
    }
}
