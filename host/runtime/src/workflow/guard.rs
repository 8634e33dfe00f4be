//! Keeps a workflow's function from using anything that a replay could not repeat.

use sprag_core::workflow::{Setting, kind};

use super::section::{RandomBytes, WorkflowState};
use crate::{ends::Stop, run_state::RunState};

/// The size of the seed that Rust's standard library draws for its hash maps.
const HASH_SEED_BYTES: u64 = 16;

impl RunState {
    /// Set while a workflow's function runs, and not one of its steps.
    pub(crate) fn function(&self) -> Option<&WorkflowState> {
        self.workflow.as_deref().filter(|workflow| !workflow.is_in_step())
    }

    fn function_mut(&mut self) -> Option<&mut WorkflowState> {
        self.workflow.as_deref_mut().filter(|workflow| !workflow.is_in_step())
    }

    /// Precedes each read of `env` or `config`.
    pub(crate) fn note_read(&mut self, setting: impl FnOnce() -> Setting) {
        if let Some(function) = self.function_mut() {
            function.settings.note_read(setting());
        }
    }

    pub(super) fn restrict_draws(&mut self) {
        let restriction = if self.shared.imports_hash_seed { RandomBytes::Refused } else { RandomBytes::HashSeedOnly };
        if let Some(function) = self.function_mut().filter(|it| it.random_bytes == RandomBytes::Unrestricted) {
            function.random_bytes = restriction;
        }
    }

    /// Precedes each draw of this many bytes from `wasi:random/random`.
    pub(crate) fn check_draw(&mut self, length: u64) -> wasmtime::Result<()> {
        let Some(function) = self.function_mut() else { return Ok(()) };
        match function.random_bytes {
            RandomBytes::Exempt | RandomBytes::Unrestricted => Ok(()),
            RandomBytes::HashSeedOnly if length == HASH_SEED_BYTES => {
                function.random_bytes = RandomBytes::Refused;
                Ok(())
            }
            RandomBytes::HashSeedOnly | RandomBytes::Refused => self.refuse_draw("`rand`, `uuid` or `getrandom`"),
        }
    }

    pub(super) fn refuse_draw(&self, origin: &str) -> wasmtime::Result<()> {
        if self.function().is_some_and(|function| function.random_bytes == RandomBytes::Exempt) {
            return Ok(());
        }
        let advice = format!(
            "a generator that kept them would give every step the same ids. Move the call of {origin} into a step, \
             which can return the value"
        );
        self.refuse_in_function("draw random bytes", &advice)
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
