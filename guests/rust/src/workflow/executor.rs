//! Performs the host's tasks for a workflow: starts its function, resumes it with an outcome, or runs a step. Each task
//! is one call of `handle`, and the function stays in memory between them. Start at [`perform_task`].

use std::cell::{Cell, RefCell};
use std::hash::RandomState;
use std::hint::black_box;
use std::mem::ManuallyDrop;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{self, Poll, Waker};

use super::function::{Output, Task, WakeFlag, conclude, read_outcome};
use super::scheduler::{Scheduler, WORKFLOW_SCOPE};
use super::wit::{self, Note, Outcome, Request, StepTry};
use super::{Context, Error, Workflow};
use crate::annotations::{self, AnnotationScope, Origin};
use crate::{Failure, Message, Success, imports};

thread_local! {
    /// The function that waits for its next task. It is not dropped when a unit test's thread ends.
    static WAITING: Cell<Option<ManuallyDrop<Executor>>> = const { Cell::new(None) };
    /// Set while the function is being polled.
    static POLLED: RefCell<Option<Rc<Scheduler>>> = const { RefCell::new(None) };
}

pub(super) fn perform_task(workflow: &Workflow, message: Message) -> Result<Success, Failure> {
    let waiting = WAITING.take().map(ManuallyDrop::into_inner);
    let (executor, result) = match imports::workflow::get_task() {
        wit::Task::Start => {
            drop(waiting);
            restrict_random_bytes();
            let mut executor = Executor::new(workflow, message);
            let result = executor.respond(false);
            (executor, result)
        }
        wit::Task::Resume(resumption) => {
            let mut executor = Executor::reenter(waiting);
            let result = executor.resume(resumption.id, resumption.outcome);
            (executor, result)
        }
        wit::Task::RunStep(step) => {
            let mut executor = Executor::reenter(waiting);
            let result = executor.run_step(step);
            (executor, result)
        }
    };
    WAITING.set(Some(ManuallyDrop::new(executor)));
    result.map(|()| Success::Done)
}

/// A generator such as `rand`'s would pass its state from the function to every step.
fn restrict_random_bytes() {
    // The host tells by the component's imports where hash maps get their seed. A call would change their order.
    black_box(RandomState::new as fn() -> RandomState);
    imports::workflow::restrict_random_bytes();
}

/// The scheduler of the function that is being polled.
pub(super) fn current_scheduler() -> Option<Rc<Scheduler>> {
    POLLED.with_borrow(Clone::clone)
}

struct Executor {
    /// The host discards a waiting function without running its destructors, and so does a unit test.
    task: ManuallyDrop<Task>,
    output: Option<Output>,
    /// The host knows that the function has ended.
    is_closing: bool,
    /// The last outcome that an operation has produced by itself was a signal.
    has_signal: bool,
    is_woken: Arc<WakeFlag>,
    scheduler: Rc<Scheduler>,
    #[cfg(all(feature = "state", target_family = "wasm"))]
    session_id: Option<String>,
    _annotations: AnnotationScope,
}

impl Executor {
    fn new(workflow: &Workflow, message: Message) -> Self {
        let annotations = AnnotationScope::enter();
        annotations::record_origin(&message.event_id, Origin::Start);
        let scheduler = Rc::new(Scheduler::default());
        let context = Context::new(Rc::clone(&scheduler), workflow.receives);
        Self {
            #[cfg(all(feature = "state", target_family = "wasm"))]
            session_id: message.session_id.clone(),
            task: ManuallyDrop::new(workflow.function.start(context, message)),
            output: None,
            is_closing: false,
            has_signal: false,
            is_woken: Arc::new(WakeFlag(AtomicBool::new(true))),
            scheduler,
            _annotations: annotations,
        }
    }

    fn reenter(waiting: Option<Self>) -> Self {
        let executor = waiting.expect("the host starts a workflow's function before it continues it");
        // Only the start message has the session's id.
        #[cfg(all(feature = "state", target_family = "wasm"))]
        crate::session::enter(executor.session_id.clone());
        executor
    }

    fn resume(&mut self, id: u32, outcome: Outcome) -> Result<(), Failure> {
        if self.scheduler.is_operation(id) && !matches!(outcome, Outcome::Cancelled(_)) {
            self.has_signal = matches!(outcome, Outcome::Received(_));
        }
        self.scheduler.deliver(id, read_outcome(id, outcome));
        self.respond(id == WORKFLOW_SCOPE)
    }

    /// Runs the function until it cannot continue, and passes on its requests. `is_concluding` says that no other outcome
    /// can continue it.
    fn respond(&mut self, is_concluding: bool) -> Result<(), Failure> {
        self.poll_until_idle();
        self.confirm_new_steps();
        self.pass_requests();
        if self.output.is_none() && is_concluding {
            self.output = self.scheduler.unhandled_failure().map(Err);
        }
        if let Some(request) = self.close()? {
            imports::workflow::add_request(&request);
        }
        Ok(())
    }

    fn pass_requests(&self) {
        for request in self.scheduler.take_requests() {
            imports::workflow::add_request(&request);
            if let Request::Open(opening) = request
                && self.scheduler.has_undo(opening.member.id)
            {
                imports::workflow::add_note(opening.member.id, Note::HasUndo);
            }
        }
        for (id, note) in self.scheduler.take_notes() {
            imports::workflow::add_note(id, note);
        }
    }

    /// The host asks for every try of a step in the state in which the function opened it, and only a poll can run the
    /// step's closure. So a step that the function has polled and then put aside stays unopened until its next poll.
    fn confirm_new_steps(&mut self) {
        while self.scheduler.wake_new_steps() {
            let count = self.scheduler.request_count();
            self.poll_until_idle();
            if self.scheduler.request_count() == count {
                break;
            }
        }
    }

    /// Reports the function's end, and again once nothing is open. Only then does it return the function's failure.
    fn close(&mut self) -> Result<Option<Request>, Failure> {
        let Some(output) = &mut self.output else { return Ok(None) };
        let mut has_failed = output.as_ref().is_err_and(Error::is_failure);
        if let Some(failure) = self.scheduler.unhandled_failure().filter(|_| !has_failed) {
            *output = Err(failure);
            has_failed = true;
        }
        if std::mem::replace(&mut self.is_closing, true) {
            let Poll::Ready(late) = self.scheduler.poll_scope(WORKFLOW_SCOPE, Waker::noop()) else { return Ok(None) };
            return Ok(Some(Request::End(conclude(late.and_then(|_| output.clone()), self.has_signal)?)));
        }
        self.scheduler.end_body(WORKFLOW_SCOPE);
        Ok(Some(if has_failed {
            Request::CloseScope(wit::ScopeClosing { id: WORKFLOW_SCOPE, failed: true })
        } else {
            Request::End(conclude(output.clone(), self.has_signal)?)
        }))
    }

    fn run_step(&mut self, step: StepTry) -> Result<(), Failure> {
        let scheduler = Rc::clone(&self.scheduler);
        scheduler.wake(step.id);
        match scheduler.tries().request(step, || self.poll_until_idle()) {
            Some(Ok(document)) => {
                imports::workflow::set_step_result(document.as_ref());
                Ok(())
            }
            Some(Err(failure)) => Err(failure),
            None => Err(Failure::failed(
                "workflow-invalid",
                "the function did not poll this step when the step woke it; await the step, or put it into a join",
            )),
        }
    }

    fn poll_until_idle(&mut self) {
        let _polling = Polling::enter(&self.scheduler);
        let waker = Waker::from(Arc::clone(&self.is_woken));
        while self.output.is_none() && self.is_woken.0.swap(false, Ordering::Relaxed) {
            if let Poll::Ready(output) = self.task.as_mut().poll(&mut task::Context::from_waker(&waker)) {
                self.output = Some(output);
            }
        }
    }
}

/// Clears `POLLED` also when the function panics in the test host.
struct Polling;

impl Polling {
    fn enter(scheduler: &Rc<Scheduler>) -> Self {
        POLLED.set(Some(Rc::clone(scheduler)));
        Self
    }
}

impl Drop for Polling {
    fn drop(&mut self) {
        POLLED.set(None);
    }
}
