//! The fake of the `workflow` interface.

#[cfg(edition2026)]
pub use super::edition2026::replay::{describe_error, end_step, error_data, get_progress, report, report_progress};
use crate::bindings::sprag::handler::workflow::{Document, Request, StepProgress, Task};

/// Does nothing, because the test host reads `Handler::WORKFLOWS`.
pub fn declare(_event_type: &str, _receives: &[String]) {}

/// No step is running while a query runs.
pub fn get_step_progress(_event_type: &str) -> Vec<StepProgress> {
    Vec::new()
}

pub fn get_task() -> Task {
    todo!("test-host")
}

pub fn submit(_requests: &[Request]) {
    todo!("test-host")
}

pub fn set_step_result(_value: Option<&Document>) {
    todo!("test-host")
}
