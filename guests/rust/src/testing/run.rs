//! One run of a handler: its input and its uncommitted effects.

use std::cell::RefCell;
use std::panic::{catch_unwind, resume_unwind};

use super::{RunResult, TestHost};
use crate::bindings::sprag::handler::workflow::{Document, ErrorDetails, Task, UndoTry};
use crate::{Failed, Failure, Message};

thread_local! {
    static ACTIVE: RefCell<Option<Run>> = const { RefCell::new(None) };
}

pub(super) struct Run {
    /// A copy, whose state includes this run's writes.
    pub host: TestHost,
    pub message: Message,
    pub output: RunResult,
    pub output_bytes: usize,
    /// Published messages and timers so far.
    pub messages: usize,
    /// Each written key's share of `output_bytes`.
    #[cfg(feature = "state")]
    pub write_sizes: std::collections::BTreeMap<String, usize>,
    /// Fails the run, whatever the handler returns.
    pub exceeded_limit: Option<String>,
    /// Fails a run that would have succeeded.
    pub denied_destination: Option<String>,
    /// The first exceeded limit, or else the first refusal.
    #[cfg(feature = "http")]
    pub refusal: Option<crate::http::HttpError>,
    /// A limit or a refusal has replaced the handler's result.
    pub is_refused: bool,
    /// The result is a failure that the handler has returned.
    pub is_raised: bool,
    /// Set if a workflow's function or step runs.
    pub task: Option<TaskCall>,
    pub in_stub: bool,
}

/// A workflow's task, and what the SDK passes to the host during it.
pub(super) struct TaskCall {
    pub task: Task,
    is_replay: bool,
    /// Of the task's outcome.
    pub error_data: Option<String>,
    pub undo: Option<UndoTry>,
    /// With the notes, as the server reads them.
    pub requests: Vec<serde_json::Value>,
    pub step_result: Option<Document>,
    pub error: Option<ErrorDetails>,
    pub causes: Vec<u32>,
    pub progress: Vec<Document>,
    /// Fails the run, whatever the function returns.
    violation: Option<Failure>,
}

impl TaskCall {
    pub fn new(task: Task, is_replay: bool, error_data: Option<String>) -> Self {
        Self {
            task,
            is_replay,
            error_data,
            undo: None,
            requests: Vec::new(),
            step_result: None,
            error: None,
            causes: Vec::new(),
            progress: Vec::new(),
            violation: None,
        }
    }

    pub fn is_step(&self) -> bool {
        matches!(self.task, Task::RunStep(_))
    }
}

impl Run {
    pub fn new(host: TestHost, message: Message) -> Self {
        Self {
            host,
            message,
            output: RunResult::new(),
            output_bytes: 0,
            messages: 0,
            #[cfg(feature = "state")]
            write_sizes: Default::default(),
            exceeded_limit: None,
            denied_destination: None,
            #[cfg(feature = "http")]
            refusal: None,
            is_refused: false,
            is_raised: false,
            task: None,
            in_stub: false,
        }
    }

    pub fn execute(self) -> Self {
        let handle = self.host.handle;
        let message = self.message.clone();
        let outer = ACTIVE.replace(Some(self));
        let returned = catch_unwind(|| handle(message));
        let mut run = ACTIVE.replace(outer).expect("the run was set above");
        let has_returned_failure = matches!(returned, Ok(Err(_)));
        run.output.result = match (returned, &run.exceeded_limit, &run.denied_destination) {
            (Err(panic), ..) if run.in_stub => resume_unwind(panic),
            (_, Some(text), _) => Err(Failure::failed("output-limit", text)),
            (Ok(Ok(_) | Err(Failure::Failed(_) | Failure::Transient(_))), _, Some(text)) => {
                Err(Failure::failed("publish-not-allowed", text))
            }
            (Ok(Err(Failure::Failed(failed))), ..) => {
                let kind = Some(failed.kind.trim()).filter(|kind| !kind.is_empty()).unwrap_or("component-error");
                Err(Failure::Failed(Failed { kind: kind.to_owned(), ..failed }))
            }
            (Ok(result), ..) => result,
            (Err(panic), ..) => {
                let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
                Err(Failure::failed("trap", text.unwrap_or("the handler panicked")))
            }
        };
        run.is_refused = run.exceeded_limit.is_some();
        #[cfg(feature = "http")]
        if let Some(refusal) = run.refusal.as_ref().filter(|_| !run.is_refused) {
            run.output.result = Err(crate::errors::ToFailure::to_failure(refusal));
            run.is_refused = true;
        }
        if let Some(violation) = run.task.as_mut().and_then(|call| call.violation.take()) {
            run.output.result = Err(violation);
            run.is_refused = true;
        }
        run.is_raised = has_returned_failure && !run.is_refused;
        run
    }

    /// Refuses an effect of a workflow's function outside a step, and fails its run.
    pub fn require_step(&mut self, effect: &str) -> Result<(), String> {
        let Some(call) = self.task.as_mut().filter(|call| !call.is_step()) else { return Ok(()) };
        let text = format!("{effect} is not allowed in a workflow's function; move it into a step");
        call.violation.get_or_insert(Failure::failed("needs-step", &text));
        Err(text)
    }

    /// Whether the function is repeating itself, so that its log lines are dropped.
    pub fn is_muted(&self) -> bool {
        self.task.as_ref().is_some_and(|call| call.is_replay)
    }

    pub fn try_with<T>(action: impl FnOnce(&mut Self) -> T) -> Option<T> {
        ACTIVE.with_borrow_mut(|run| run.as_mut().map(action))
    }

    pub fn with<T>(action: impl FnOnce(&mut Self) -> T) -> T {
        Self::try_with(action).expect("the host was called outside a handler; run this code through TestHost::deliver")
    }

    /// A panic in a stub, such as a failed assertion, fails the test instead of the handler.
    #[cfg(any(feature = "http", feature = "sql"))]
    pub fn call_stub<T>(stub: impl FnOnce() -> T) -> T {
        Self::with(|run| run.in_stub = true);
        let result = stub();
        Self::with(|run| run.in_stub = false);
        result
    }
}
