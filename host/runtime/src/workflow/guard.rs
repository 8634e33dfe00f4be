//! Keeps a workflow's function from using anything that a replay could not repeat.

use sprag_core::workflow::kind;

use super::section::WorkflowState;
use crate::{ends::Stop, run_state::RunState};

impl RunState {
    /// Set while a workflow's function runs, and not one of its steps.
    pub(crate) fn function(&self) -> Option<&WorkflowState> {
        self.workflow.as_deref().filter(|workflow| !workflow.is_in_step())
    }

    /// Precedes each effect. It traps, so that the function cannot catch the error.
    pub(crate) fn require_step(&self, action: &str) -> wasmtime::Result<()> {
        self.refuse_in_function(action, "move that code into a step")
    }

    pub(crate) fn refuse_in_function(&self, action: &str, advice: &str) -> wasmtime::Result<()> {
        if self.function().is_none() {
            return Ok(());
        }
        let text = format!("a workflow cannot {action} outside a step; {advice}");
        Err(wasmtime::Error::new(Stop::Workflow(kind::NEEDS_STEP, text)))
    }
}
