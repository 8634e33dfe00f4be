//! The worker's view of a workflow's function.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use sprag_core::{
    ids::EndpointName,
    run::UnitOfWork,
    time::Timestamp,
    workflow::{Command, Document, FunctionError, OperationId, Problem, Resolution, Settings},
};
use sprag_macros::async_trait;

use crate::input::RunInput;

/// A signal. Only its message, ids, type and time are used.
pub type Signal = Box<RunInput>;

/// The circumstances in which the function runs until it cannot continue.
#[derive(Clone)]
pub struct Moment {
    /// Has the start message.
    pub input: Arc<RunInput>,
    /// What its clocks show.
    pub at: Timestamp,
    /// It has run here before, so its log lines are not repeated.
    pub is_replay: bool,
}

pub type Response = Result<Vec<Command>, FunctionError>;

#[derive(Debug, Clone)]
pub enum StepResult {
    /// `unit` lacks the SQL transaction, which belongs to the caller.
    Returned { value: Option<Document>, unit: UnitOfWork },
    /// The step has ended, and is not tried again.
    Failed(Problem),
    /// The try has failed.
    Error { text: String, retry_after: Option<Duration> },
    /// The store has failed or found a conflict, so this does not count as a try.
    Interrupted { text: String, store_failed: bool },
    /// The host had no memory for it, so this does not count as a try.
    LackedMemory,
}

impl StepResult {
    /// Why the try has failed.
    pub fn error(&self) -> Option<String> {
        match self {
            Self::Failed(failure) => Some(format!("{}: {}", failure.kind, failure.text)),
            Self::Error { text, .. } | Self::Interrupted { text, .. } => Some(text.clone()),
            Self::LackedMemory => Some(crate::input::NO_MEMORY.to_owned()),
            Self::Returned { .. } => None,
        }
    }
}

/// A function's state after one of its responses. The steps which that response has opened start from it.
#[async_trait]
pub trait FunctionCheckpoint: Send + Sync {
    /// A new instance in that state, which serves one call of [`WorkflowFunction::run_step`] with this input.
    async fn copy(&self, input: Arc<RunInput>) -> Result<Box<dyn WorkflowFunction>, FunctionError>;
}

/// One instance of a workflow's function. Call [`Self::start`] first.
#[async_trait]
pub trait WorkflowFunction: Send {
    /// `seed` determines the random numbers outside steps.
    async fn start(&mut self, moment: Moment, seed: [u8; 32]) -> Response;

    async fn resume(&mut self, moment: Moment, id: OperationId, resolution: Resolution<Signal>) -> Response;

    /// Tries an open step. The function gets its result only through [`Self::resume`].
    async fn run_step(&mut self, input: RunInput, now: Timestamp, id: OperationId, key: String) -> StepResult;

    /// Whether the last try has attempted neither HTTP nor SQL.
    fn was_try_local(&self) -> bool {
        false
    }

    /// Saves its state after its last response. `None` if that state cannot be copied, or if there is no room for it
    /// beside its other checkpoints.
    async fn checkpoint(&mut self) -> Result<Option<Arc<dyn FunctionCheckpoint>>, FunctionError> {
        Ok(None)
    }

    /// Lets the function draw random bytes although its component restricts that. Precedes [`Self::start`].
    fn allow_random_bytes(&mut self) {}

    /// The digests of the handler's values, and which of them the function has read so far.
    fn settings(&self) -> Settings {
        Settings::default()
    }

    /// After a try that was undone: in how many lines of 128 bytes the function's memory differs from its image. Unlike a
    /// time, this measure of the guest's work does not depend on the machine's load.
    fn changed_lines(&self) -> Option<usize> {
        None
    }

    /// Differs between two loads of one component, which can have different grants and settings.
    fn load_id(&self) -> usize {
        0
    }

    /// The recording of the last try, if it is to be stored.
    fn take_recording(&mut self) -> Option<Bytes> {
        None
    }

    /// Whether the instance is alive, and would continue exactly as a replay would.
    fn can_continue(&self) -> bool;

    /// Takes a place among the running instances for an additional step, if the host has room. Precedes [`Self::start`].
    fn try_reserve(&mut self, _endpoint: &EndpointName) -> bool {
        true
    }

    /// Gives up its place among the running instances until its next call. Returns false if there is no room to keep it.
    fn park(&mut self) -> bool;

    /// Ends the instance, so that its memory can be restored and used again.
    async fn close(self: Box<Self>);
}
