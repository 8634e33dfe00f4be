//! The fake of the `workflow` interface.

use super::run::{Run, TaskCall};
use super::wire;
use crate::bindings::sprag::handler::workflow::{
    Document, ErrorDetails, Note, Progress, Request, StepProgress, Task, UndoTry,
};

/// Does nothing, because the test host reads `Handler::WORKFLOWS`.
pub fn declare(_event_type: &str, _receives: &[String]) {}

/// Does nothing, because native code gets its random bytes from the system.
pub fn restrict_random_bytes() {}

/// No step is running while a query runs.
pub fn get_step_progress(_event_type: &str) -> Vec<StepProgress> {
    Vec::new()
}

pub fn get_task() -> Task {
    with_call(|call| call.task.clone())
}

pub fn add_request(request: &Request) {
    with_call(|call| call.requests.push(wire::from_request(request)));
}

pub fn add_note(id: u32, note: Note) {
    with_call(|call| call.requests.push(wire::from_note(id, note)));
}

pub fn get_undo() -> Option<UndoTry> {
    with_call(|call| call.undo.clone())
}

pub fn set_step_result(value: Option<&Document>) {
    with_call(|call| call.step_result = value.cloned());
}

pub fn describe_error(details: &ErrorDetails) {
    with_call(|call| call.error = Some(details.clone()));
}

pub fn report_causes(operations: &[u32]) {
    with_call(|call| call.causes = operations.to_vec());
}

pub fn error_data() -> Option<String> {
    with_call(|call| call.error_data.clone())
}

pub fn get_progress(event_type: &str) -> Option<Progress> {
    Run::with(|run| {
        run.require_step("reading a workflow's progress").ok()?;
        run.host.relay.find(event_type, |session| session == run.message.session_id.as_deref())
    })
}

pub fn report_progress(value: &Document) {
    with_call(|call| call.progress.push(value.clone()));
}

fn with_call<T>(action: impl FnOnce(&mut TaskCall) -> T) -> T {
    Run::with(|run| action(run.task.as_mut().expect("this run is not a workflow's")))
}
