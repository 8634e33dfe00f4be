//! Runs a try of a step.
//!
//! A step's closure borrows the function's locals, and those borrows are valid only while the function polls the step.
//! So the executor leaves a request here and polls the function, and the step's own future calls the closure.

use std::cell::{Cell, RefCell};

use super::function::describe_error;
use super::wit::{Document, StepTry};
use crate::Failure;
use crate::annotations::{self, AnnotationScope};

type StepResult = Result<Option<Document>, Failure>;

thread_local! {
    static IN_STEP: Cell<bool> = const { Cell::new(false) };
}

/// Whether a step's closure is running.
pub(crate) fn is_in_step() -> bool {
    IN_STEP.get()
}

#[derive(Default)]
pub(super) struct Tries {
    requested: RefCell<Option<StepTry>>,
    result: RefCell<Option<StepResult>>,
    has_nested_operation: Cell<bool>,
}

impl Tries {
    /// Calls `poll`, which polls the function. Returns `None` if that has not reached the step.
    pub fn request(&self, step: StepTry, poll: impl FnOnce()) -> Option<StepResult> {
        self.requested.replace(Some(step));
        poll();
        self.requested.take();
        self.result.take()
    }

    pub fn is_requested(&self, id: u32) -> bool {
        self.requested.borrow().as_ref().is_some_and(|step| step.id == id)
    }

    /// Calls `code` with the step's key if the host has asked for a try of this step.
    pub fn run_if_requested(&self, id: u32, code: &dyn Fn(&str) -> StepResult) {
        let Some(step) = self.requested.borrow_mut().take_if(|step| step.id == id) else { return };
        let _annotations = AnnotationScope::enter();
        let scope = StepScope::enter();
        let mut result = code(&step.key);
        drop(scope);
        if self.has_nested_operation.take() {
            result = Err(nested_operation());
        }
        if let Err(failure) = &result {
            describe_error(annotations::find(failure));
        }
        self.result.replace(Some(result));
    }

    /// Inside a step, this also fails the step, whatever its closure returns.
    pub fn require_outside_step(&self) -> Result<(), Failure> {
        if is_in_step() {
            self.has_nested_operation.set(true);
            return Err(nested_operation());
        }
        Ok(())
    }
}

fn nested_operation() -> Failure {
    Failure::failed(
        "nested-operation",
        "a step cannot use the workflow's context; return from the step, and use it in the workflow's function",
    )
}

/// Clears `IN_STEP` also when a step panics in the test host.
struct StepScope;

impl StepScope {
    fn enter() -> Self {
        IN_STEP.set(true);
        Self
    }
}

impl Drop for StepScope {
    fn drop(&mut self) {
        IN_STEP.set(false);
    }
}
