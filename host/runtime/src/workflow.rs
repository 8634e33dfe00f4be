//! A workflow's function, whose state stays in its component's memory between the host's calls.
//!
//! [`WorkflowFunction`] continues it one section at a time: either the function, which is deterministic, or one step.
//! Each section is a call of `handle` (`handler/workflow_tasks.rs`).

mod convert;
mod environment;
mod function;
mod guard;
mod host;
pub(crate) mod section;
mod steps;
mod tasks;

pub use sprag_core::workflow::FunctionError;

pub use self::function::{FunctionCheckpoint, Moment, Response, Signal, StepResult, WorkflowFunction};
