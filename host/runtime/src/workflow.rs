//! A workflow's function, which waits inside its component between the host's instructions.
//!
//! [`WorkflowFunction`] continues it one section at a time: either the function, which is deterministic, or one step.
//! In edition 2027, each section is a call of `handle` (`handler/workflow_tasks.rs`). In 2026, `handle` stays on its own
//! stack, in a call to `next` (`handler/workflow.rs`).

mod convert;
mod environment;
mod function;
mod guard;
mod host;
pub(crate) mod polls;
pub(crate) mod section;
mod steps;
mod tasks;

pub use sprag_core::workflow::FunctionError;

pub use self::function::{Moment, Response, Signal, StepResult, WorkflowFunction};
