//! Polls a workflow's function and exchanges commands and instructions with the host. Start at [`run`].
//!
//! A step's closure borrows the function's locals, so only the step's own future can call it. To run a step, the
//! executor wakes that future and polls the function.
//!
//! Polls change the state of combinators such as `select!`, so every instance makes the same ones, whichever steps it
//! runs. Each step has two that a try can use: an *opening poll* after the response that opens it, and a *closing poll*
//! just before its outcome. The host follows this schedule, and drops an instance whose try has needed any other poll.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{self, Poll, Wake, Waker};

use serde::Serialize;

use super::attention::{self, Scope, Tracking, Waiter};
use super::wit::{
    Command, Document, Ending, ErrorDetails, Instruction, Note, Opening, Operation, Outcome, StepLimits, StepResult,
    StepTry,
};
use super::{Context, Error, Exit, Workflow, to_result};
use crate::annotations::{self, Annotation, AnnotationScope, Origin};
use crate::{Failure, Message, Success, imports};

type Output = Result<Option<Document>, Error>;
type Task = Pin<Box<dyn Future<Output = Output>>>;

thread_local! {
    static IN_STEP: Cell<bool> = const { Cell::new(false) };
}

/// A workflow's function, without its types.
pub(super) trait Function {
    fn start(&'static self, context: Context, message: Message) -> Task;
}

impl<F, R, T> Function for F
where
    F: Fn(Context, Message) -> R,
    R: Future<Output = Result<T, Error>> + 'static,
    T: Serialize,
{
    fn start(&'static self, context: Context, message: Message) -> Task {
        Box::pin(async move { Ok(to_result(&self(context, message).await?)?) })
    }
}

/// Runs the function until it fails or the host stops it.
pub(super) fn run(workflow: &Workflow, message: Message) -> Result<Success, Failure> {
    let _tracking = Tracking::start();
    let _annotations = AnnotationScope::enter();
    annotations::record_origin(&message.event_id, Origin::Start);
    let scheduler = Rc::new(Scheduler::default());
    let context = Context::new(Rc::clone(&scheduler), workflow.receives);
    let mut executor = Executor {
        task: workflow.function.start(context, message),
        output: None,
        has_signal: false,
        opening_polls: VecDeque::new(),
        closing_poll: None,
        is_woken: Arc::new(WakeFlag(AtomicBool::new(true))),
        scheduler,
    };
    let mut instruction = executor.advance()?;
    loop {
        instruction = match instruction {
            Instruction::Resume(resumption) => {
                executor.resume(resumption.id, resumption.outcome)?;
                executor.advance()?
            }
            Instruction::RunStep(step) => imports::workflow::end_step(&executor.run_step(step)),
            Instruction::Stop => break,
        };
    }
    // The function's destructors must not run, and the host restores the instance's memory.
    #[cfg(target_family = "wasm")]
    std::mem::forget(executor);
    Ok(Success::Done)
}

/// Whether a step's closure is running.
pub(crate) fn is_in_step() -> bool {
    IN_STEP.get()
}

struct Executor {
    task: Task,
    output: Option<Output>,
    /// The last outcome was a signal.
    has_signal: bool,
    /// The steps whose opening polls are still to come.
    opening_polls: VecDeque<u32>,
    /// The step whose closing poll a try has used.
    closing_poll: Option<u32>,
    is_woken: Arc<WakeFlag>,
    scheduler: Rc<Scheduler>,
}

impl Executor {
    fn resume(&mut self, id: u32, outcome: Outcome) -> Result<(), Failure> {
        self.has_signal = matches!(outcome, Outcome::Received(_));
        if self.has_signal && attention::is_paused(id) {
            // Only another version's journal can have this, and the set would yield its results in another order.
            return Err(Failure::failed("nondeterministic", "a `receive` that is not being polled has taken a signal"));
        }
        while let Some(opened) = self.opening_polls.pop_front() {
            self.poll_step(opened);
        }
        let is_step = self.scheduler.open_steps.borrow().contains(&id);
        if self.closing_poll.take() != Some(id) && is_step {
            self.poll_step(id);
        }
        if let Outcome::Received(signal) = &outcome {
            annotations::record_origin(&signal.message.event_id, Origin::Receive(id));
        }
        let result = match outcome {
            Outcome::Failed(problem) => {
                let annotation = Annotation { data: imports::workflow::error_data(), cause: None };
                Err(Error::Failure(annotations::attach(Failure::failed(problem.kind, problem.text), annotation)))
            }
            Outcome::Cancelled(reason) => Err(Error::Cancelled(reason)),
            outcome => Ok(outcome),
        };
        self.scheduler.resume(id, result);
        self.poll_until_idle();
        // If the function holds the operation without polling it, the host leaves a failed callee to an operator.
        let is_unawaited = matches!(self.scheduler.outcomes.borrow().get(&id), Some(Err(Error::Failure(_))));
        if is_unawaited {
            self.scheduler.push(Command::Abandon(id));
        }
        Ok(())
    }

    /// Runs the function until it cannot continue, and reports its commands.
    fn advance(&mut self) -> Result<Instruction, Failure> {
        self.poll_until_idle();
        attention::probe(|| {
            let known = self.scheduler.commands.borrow().len();
            self.poll_until_idle();
            self.scheduler.commands.borrow().len() > known
        });
        for id in attention::newly_idle() {
            self.scheduler.pause_step(id);
        }
        let mut commands = self.scheduler.commands.take();
        for command in &commands {
            if let Command::Open(Opening { id, operation: Operation::Step(_) }) = command {
                self.opening_polls.push_back(*id);
            }
        }
        if let Some(output) = self.output.clone() {
            commands.push(Command::End(match output {
                Ok(document) => Ending::Returned(document),
                Err(Error::Cancelled(_)) => Ending::Cancelled,
                Err(Error::Exit(Exit(ending))) => ending,
                Err(Error::Failure(failure)) => return Err(self.fail(failure)),
            }));
        }
        let mut notes = self.scheduler.notes.take();
        notes.extend(attention::take_changes().into_iter().map(Note::Attention));
        Ok(imports::workflow::report(&commands, &notes))
    }

    /// Describes the function's failure to the host, and returns the result of `handle`.
    fn fail(&self, failure: Failure) -> Failure {
        let annotation = annotations::find(&failure);
        let is_about_start = annotation.cause == Some(Origin::Start);
        describe_error(annotation);
        match failure {
            // The host would reject the signal, which is valid.
            Failure::DeadLetter(letter) if is_about_start && self.has_signal => {
                Failure::failed(letter.reason, letter.text)
            }
            failure => failure,
        }
    }

    fn poll_until_idle(&mut self) {
        let waker = Waker::from(Arc::clone(&self.is_woken));
        while self.output.is_none() && self.is_woken.0.swap(false, Ordering::Relaxed) {
            let poll = || self.task.as_mut().poll(&mut task::Context::from_waker(&waker));
            if let Poll::Ready(output) = attention::poll_scope(Scope::Function, &waker, poll) {
                self.output = Some(output);
            }
        }
    }

    fn poll_step(&mut self, id: u32) {
        self.scheduler.wake(id);
        self.poll_until_idle();
    }

    /// Makes the opening polls that precede this step's. Returns false if that one has passed.
    fn reach_opening_poll(&mut self, id: u32) -> bool {
        while let Some(opened) = self.opening_polls.pop_front() {
            if opened == id {
                return true;
            }
            self.poll_step(opened);
        }
        false
    }

    fn run_step(&mut self, step: StepTry) -> StepResult {
        let id = step.id;
        if !self.reach_opening_poll(id) {
            self.closing_poll = Some(id);
        }
        self.scheduler.requested_try.replace(Some(step));
        self.poll_step(id);
        self.scheduler.requested_try.take();
        self.scheduler.step_result.take().unwrap_or_else(|| {
            StepResult::Failed(Failure::transient("the workflow is not polling this step; await it or drop it"))
        })
    }
}

fn describe_error(annotation: Annotation) {
    let signal = match annotation.cause {
        Some(Origin::Receive(id)) => Some(id),
        Some(Origin::Start) | None => None,
    };
    imports::workflow::describe_error(&ErrorDetails { data: annotation.data, signal });
}

struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The state that the executor shares with the operations' futures. It is never borrowed while user code runs.
#[derive(Default)]
pub(super) struct Scheduler {
    next_id: Cell<u32>,
    commands: RefCell<Vec<Command>>,
    notes: RefCell<Vec<Note>>,
    /// The open operations.
    wakers: RefCell<BTreeMap<u32, Waker>>,
    open_steps: RefCell<BTreeSet<u32>>,
    /// Outcomes that their futures have not taken yet.
    outcomes: RefCell<BTreeMap<u32, Result<Outcome, Error>>>,
    /// Abandoned steps whose futures still exist. A try that had begun still delivers its outcome.
    paused_steps: RefCell<BTreeSet<u32>>,
    requested_try: RefCell<Option<StepTry>>,
    step_result: RefCell<Option<StepResult>>,
    has_nested_operation: Cell<bool>,
}

impl Scheduler {
    pub fn allocate_id(&self) -> u32 {
        self.next_id.replace(self.next_id.get() + 1)
    }

    pub fn push(&self, command: Command) {
        self.commands.borrow_mut().push(command);
    }

    /// Returns the operation's outcome, or opens the operation unless it is open. `input` is a step's arguments or a
    /// receive's key.
    pub fn poll(
        &self,
        id: u32,
        operation: &Operation,
        input: Option<&str>,
        limits: Option<StepLimits>,
        waker: &Waker,
    ) -> Poll<Result<Outcome, Error>> {
        if attention::answer_probe(id, waker) {
            return Poll::Pending;
        }
        if let Some(outcome) = self.outcomes.borrow_mut().remove(&id) {
            return Poll::Ready(outcome);
        }
        let previous = self.wakers.borrow_mut().insert(id, waker.clone());
        if previous.is_none() {
            if matches!(operation, Operation::Step(_)) {
                self.open_steps.borrow_mut().insert(id);
                self.paused_steps.borrow_mut().remove(&id);
            }
            self.push(Command::Open(Opening { id, operation: operation.clone() }));
            self.notes.borrow_mut().extend(input.map(|input| match operation {
                Operation::Step(_) => Note::Arguments((id, input.into())),
                _ => Note::Key((id, input.into())),
            }));
            self.notes.borrow_mut().extend(limits.map(|limits| Note::Limits((id, limits))));
        }
        attention::record_poll(Waiter::Operation(id), waker);
        match operation {
            Operation::Step(_) => attention::record_step(id, waker),
            Operation::Receive(_) => attention::record_receive(id, waker),
            Operation::Sleep(_) | Operation::Call(_) => {}
        }
        Poll::Pending
    }

    /// Forgets an operation, and tells the host if it is still open.
    pub fn abandon(&self, id: u32) {
        self.outcomes.borrow_mut().remove(&id);
        self.paused_steps.borrow_mut().remove(&id);
        if self.close(id).is_some() {
            self.push(Command::Abandon(id));
        }
    }

    /// Calls `code` with the step's key if the host has asked for a try of this step.
    pub fn run_requested_try(&self, id: u32, code: &dyn Fn(&str) -> Result<Option<Document>, Failure>) {
        let Some(step) = self.requested_try.borrow_mut().take_if(|step| step.id == id) else { return };
        let _annotations = AnnotationScope::enter();
        let scope = StepScope::enter();
        let mut result = code(&step.key);
        drop(scope);
        if self.has_nested_operation.take() {
            result = Err(nested_operation());
        }
        self.step_result.replace(Some(match result {
            Ok(document) => StepResult::Returned(document),
            Err(failure) => {
                describe_error(annotations::find(&failure));
                StepResult::Failed(failure)
            }
        }));
    }

    /// Inside a step, this also fails the step, whatever its closure returns.
    pub fn require_outside_step(&self) -> Result<(), Failure> {
        if is_in_step() {
            self.has_nested_operation.set(true);
            return Err(nested_operation());
        }
        Ok(())
    }

    fn resume(&self, id: u32, outcome: Result<Outcome, Error>) {
        if let Some(waker) = self.close(id) {
            self.outcomes.borrow_mut().insert(id, outcome);
            waker.wake();
        } else if self.paused_steps.borrow_mut().remove(&id) {
            // The pause has woken it.
            self.outcomes.borrow_mut().insert(id, outcome);
        }
    }

    fn close(&self, id: u32) -> Option<Waker> {
        attention::remove(Waiter::Operation(id));
        self.open_steps.borrow_mut().remove(&id);
        self.wakers.borrow_mut().remove(&id)
    }

    fn wake(&self, id: u32) {
        let waker = self.wakers.borrow().get(&id).cloned();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// The function can hold a step without polling it, as a `FuturesUnordered` does while the loop over it awaits
    /// something else. Such a step cannot begin a try, so it is abandoned, and its next poll opens it again.
    fn pause_step(&self, id: u32) {
        if self.open_steps.borrow().contains(&id) {
            self.wake(id);
            self.abandon(id);
            self.paused_steps.borrow_mut().insert(id);
        }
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
