//! Why a turn cannot continue.

use std::time::Duration;

use sprag_core::{
    outcome::{self, Failure},
    run::End,
    workflow::{Mismatch, kind},
};
use sprag_runtime::{Interruption, RunOutput, workflow::FunctionError};

use crate::timers::not_run;

#[derive(Debug, thiserror::Error)]
pub enum WorkflowError {
    #[error("cannot read the workflow: {0}")]
    Store(#[from] sprag_store::Error),
    #[error("cannot find the destination of a call: {0}")]
    Transport(#[from] sprag_transport::Error),
    #[error("the workflow's stored data {key} is unreadable: {source}")]
    Unreadable { key: String, source: serde_json::Error },
    #[error("the workflow's stored data {0} is missing")]
    Missing(String),
    #[error("the workflow cannot store or read a message: {0}")]
    Message(#[from] sprag_store::codec::Error),
    /// The store has failed during a step, or has found a conflict.
    #[error("{text}")]
    Interrupted { text: String, store_failed: bool },
    /// The delivery knows the cause.
    #[error("the turn could not save")]
    Unsaved,
    #[error("the host had no memory for a step")]
    LackedMemory,
    /// The function has passed this part of its journal before, so the cause is the host's load or its limits.
    #[error("the workflow could not be replayed within the handler's limits: {0}")]
    ReplayLimit(String),
    #[error("the function's memory could not be copied for a step: {0}")]
    NotCopied(String),
    /// The function has failed, or its commands cannot be followed.
    #[error("{}", describe(&.0.end))]
    Function(Box<FunctionError>),
}

impl From<FunctionError> for WorkflowError {
    fn from(error: FunctionError) -> Self {
        Self::Function(Box::new(error))
    }
}

impl From<Failure> for WorkflowError {
    fn from(failure: Failure) -> Self {
        FunctionError::from(failure).into()
    }
}

/// On the version that wrote the journal, a difference is the function's fault.
impl From<Mismatch> for WorkflowError {
    fn from(mismatch: Mismatch) -> Self {
        let text = format!(
            "the function did not repeat its journal: {mismatch}. Outside its steps, it may depend only on its message \
             and on the results of its operations. If a value in `env` or `config` has changed, restore it and retry"
        );
        Failure::new(kind::NONDETERMINISTIC, text).into()
    }
}

impl WorkflowError {
    /// The result of the delivery, which commits nothing of the turn.
    pub(super) fn into_output(self) -> RunOutput {
        let text = self.to_string();
        match self {
            Self::Store(_) | Self::Transport(_) | Self::Interrupted { store_failed: true, .. } => {
                RunOutput { interruption: Some(Interruption::Store), ..not_run(End::transient(text)) }
            }
            Self::Interrupted { .. } | Self::Unsaved | Self::ReplayLimit(_) | Self::NotCopied(_) => {
                not_run(End::transient(text))
            }
            Self::LackedMemory => RunOutput::without_memory(Duration::ZERO, true),
            Self::Unreadable { .. } | Self::Missing(_) | Self::Message(_) => {
                not_run(End::failed(kind::UNAVAILABLE, text))
            }
            Self::Function(error) => {
                let mut output = not_run(error.end);
                output.unit.log_tail = error.log_tail;
                output
            }
        }
    }
}

/// Whether the host has stopped the function for lack of time or memory.
pub(super) fn is_beyond_limits(error: &FunctionError) -> bool {
    let is_limit = |failure: Failure| [outcome::kind::TIMEOUT, outcome::kind::MEMORY_LIMIT].contains(&&*failure.kind);
    error.raised.is_none() && error.failure().is_some_and(is_limit)
}

pub(super) fn describe(end: &End) -> String {
    match end {
        End::Failed { failure, .. } => format!("{}: {}", failure.kind, failure.summary()),
        End::DeadLetter { reason, text } => format!("{reason}: {text}"),
        End::Transient { text, .. } => text.clone(),
        End::Done | End::Discard { .. } | End::Handoff { .. } => "the function has ended".to_owned(),
    }
}
