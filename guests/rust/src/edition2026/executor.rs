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
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{self, Poll, Waker};

use super::attention::{self, Scope, Tracking, Waiter};
use crate::annotations::{self, AnnotationScope, Origin};
use crate::bindings::sprag::handler::workflow::{
    Command, Document, Instruction, Note, Opening, Operation, Outcome, StepResult, StepTry,
};
use crate::workflow::function::{Output, Task, WakeFlag, conclude, read_outcome};
use crate::workflow::scheduler::{self, Backend, Description};
use crate::workflow::tries::Tries;
use crate::workflow::{Context, Error, Workflow};
use crate::{Failure, Message, Success, imports};

/// Runs the function until it fails or the host stops it.
pub(crate) fn run(workflow: &Workflow, message: Message) -> Result<Success, Failure> {
    let _tracking = Tracking::start();
    let _annotations = AnnotationScope::enter();
    annotations::record_origin(&message.event_id, Origin::Start);
    let scheduler = Rc::new(Scheduler::default());
    let context = Context::new(scheduler.clone(), workflow.receives);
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
        self.scheduler.resume(id, read_outcome(id, outcome));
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
            commands.push(Command::End(conclude(output, self.has_signal)?));
        }
        let mut notes = self.scheduler.notes.take();
        notes.extend(attention::take_changes().into_iter().map(Note::Attention));
        Ok(imports::workflow::report(&commands, &notes))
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
        let scheduler = Rc::clone(&self.scheduler);
        scheduler.tries.request(step, || self.poll_step(id)).unwrap_or_else(|| {
            StepResult::Failed(Failure::transient("the workflow is not polling this step; await it or drop it"))
        })
    }
}

/// The state that the executor shares with the operations' futures. It is never borrowed while user code runs.
#[derive(Default)]
struct Scheduler {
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
    tries: Tries,
}

impl Backend for Scheduler {
    fn tries(&self) -> &Tries {
        &self.tries
    }

    fn poll(&self, id: &mut Option<u32>, description: &Description, waker: &Waker) -> Poll<Result<Outcome, Error>> {
        let id = *id.get_or_insert_with(|| self.next_id.replace(self.next_id.get() + 1));
        let Description { operation, input, limits, .. } = description;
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
            self.notes.borrow_mut().extend(input.as_deref().map(|input| match operation {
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
    fn abandon(&self, id: u32) {
        self.outcomes.borrow_mut().remove(&id);
        self.paused_steps.borrow_mut().remove(&id);
        if self.close(id).is_some() {
            self.push(Command::Abandon(id));
        }
    }

    fn set_status(&self, status: Option<Document>) {
        self.push(Command::SetStatus(status));
    }

    fn as_scheduler(&self) -> Option<&scheduler::Scheduler> {
        None
    }
}

impl Scheduler {
    fn push(&self, command: Command) {
        self.commands.borrow_mut().push(command);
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
