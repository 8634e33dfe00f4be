//! The fake of the `workflow` interface, and the stored workflow that it replays.
//!
//! Each run replays the whole journal, follows at most one new instruction and stops, as if the host crashed after
//! every outcome. `workflow_turn` chooses that instruction and applies its result.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use super::{MAX_MILLIS, run::Run};
use crate::bindings::sprag::handler::workflow::{
    Command, Document, Instruction, Operation, Outcome, Phase, Problem, Progress, Resumption, StepResult,
};
use crate::{Failure, Message, Success};

const MAX_OPEN: usize = 1_000;
const MAX_OPERATIONS: usize = 20_000;
const MAX_STATUS: usize = 64 << 10;
const MAX_NAME: usize = 500;

/// Does nothing, because the test host reads `Handler::WORKFLOWS`.
pub fn declare(_event_type: &str, _receives: &[String]) {}

pub fn next(commands: &[Command]) -> Instruction {
    Run::with(|run| {
        let replay = run.replay.as_mut().expect("only a workflow's run calls `next`");
        let Some((instruction, at)) = replay.next(commands) else {
            replay.is_stopped = true;
            return Instruction::Stop;
        };
        run.host.now = Some(at);
        if let Instruction::RunStep(step) = &instruction {
            // Published messages get their ids from this.
            run.message.event_id = step.key.clone();
            replay.is_in_step = true;
        }
        instruction
    })
}

pub fn end_step(tried: &StepResult) -> Instruction {
    Run::with(|run| {
        let replay = run.replay.as_mut().expect("only a workflow's run calls `end-step`");
        replay.step_result = Some(tried.clone());
        replay.is_stopped = true;
        Instruction::Stop
    })
}

pub fn get_progress(event_type: &str) -> Option<Progress> {
    Run::with(|run| {
        run.require_step("reading a workflow's progress").ok()?;
        let mut records = run.host.records.iter();
        records.find(|it| it.event_type == event_type && it.session == run.message.session_id)?.progress()
    })
}

/// One run of a workflow's function.
pub(super) struct Replay {
    /// The recorded responses that the function has yet to repeat.
    expected: VecDeque<Rc<[String]>>,
    instructions: VecDeque<(Instruction, SystemTime)>,
    pub is_in_step: bool,
    pub is_stopped: bool,
    /// The response to the new instruction.
    pub commands: Vec<Command>,
    pub step_result: Option<StepResult>,
    /// Fails the run, whatever the function returns.
    pub violation: Option<Failure>,
}

impl Replay {
    /// Replays the journal, and then gives `instruction`, which only an empty journal does not need.
    pub fn new(journal: &Journal, instruction: Option<(Instruction, SystemTime)>) -> Self {
        let recorded = journal.outcomes.iter().map(|(outcome, at)| (Instruction::Resume(outcome.clone()), *at));
        Self {
            expected: journal.responses.iter().cloned().collect(),
            instructions: recorded.chain(instruction).collect(),
            is_in_step: false,
            is_stopped: false,
            commands: Vec::new(),
            step_result: None,
            violation: None,
        }
    }

    /// Whether the function is past its journal, and has not been stopped.
    pub fn is_live(&self) -> bool {
        self.expected.is_empty() && !self.is_stopped
    }

    /// The run's result, given what `handle` returned.
    pub fn conclude(&self, returned: Result<Success, Failure>) -> Result<Success, Failure> {
        if let Some(violation) = &self.violation {
            return Err(violation.clone());
        }
        match (returned, self.expected.front()) {
            (Err(failure), Some(expected)) => Err(misfit(expected, &format!("failed with {failure:?}"))),
            (returned, _) => returned,
        }
    }

    fn next(&mut self, commands: &[Command]) -> Option<(Instruction, SystemTime)> {
        if self.violation.is_some() {
            return None;
        }
        let Some(expected) = self.expected.pop_front() else {
            self.commands = commands.to_vec();
            return None;
        };
        let actual = summarize(commands);
        if actual != expected {
            self.violation = Some(misfit(&expected, &format!("gave {actual:?}")));
            return None;
        }
        self.instructions.pop_front()
    }
}

fn misfit(expected: &[String], actual: &str) -> Failure {
    Failure::failed("nondeterministic", format!("the journal has {expected:?}, but the replay {actual}"))
}

/// The parts of the commands that a replay must repeat.
pub(super) fn summarize(commands: &[Command]) -> Rc<[String]> {
    let entries = commands.iter().filter_map(|command| match command {
        Command::Open(opening) => Some(format!("open {}: {}", opening.id, name_of(&opening.operation))),
        Command::Abandon(id) => Some(format!("abandon {id}")),
        Command::End(_) => Some("end".to_owned()),
        Command::SetStatus(_) => None,
    });
    entries.collect()
}

pub(super) fn name_of(operation: &Operation) -> String {
    match operation {
        Operation::Step(step) => format!("step {}", step.name),
        Operation::Sleep(_) => "sleep".to_owned(),
        Operation::Receive(receive) => format!("receive {}", receive.event_types.join(" or ")),
        Operation::Call(call) => format!("call {} at {}", call.event_type, call.entity),
    }
}

/// The function's first response, and then each outcome with the response to it.
#[derive(Clone, Default)]
pub(super) struct Journal {
    pub responses: Vec<Rc<[String]>>,
    pub outcomes: Vec<(Resumption, SystemTime)>,
    pub operations: usize,
}

/// The workflow of one type in one session.
#[derive(Clone)]
pub(super) struct Record {
    pub event_type: &'static str,
    pub session: Option<String>,
    /// `None` while it only keeps early signals.
    pub phase: Option<Phase>,
    /// Differs for each start and restart in the test host.
    pub generation: u32,
    pub message: Message,
    pub started_at: SystemTime,
    /// The time that the function sees.
    pub clock: SystemTime,
    pub journal: Journal,
    pub open: BTreeMap<u32, OpenOperation>,
    /// Kept signals with their arrival, oldest first.
    pub signals: Vec<(Message, SystemTime)>,
    pub cancellation: Option<Cancellation>,
    /// The result of a step that has committed, until the function accepts it.
    pub committed: Option<(Resumption, SystemTime)>,
    pub status: Option<Document>,
    pub output: Option<Document>,
    /// In a running workflow, the failure of a wake that awaits its resubmission.
    pub problem: Option<Problem>,
    /// The call whose failure the function did not accept.
    pub failed_call: Option<u32>,
}

#[derive(Clone)]
pub(super) struct Cancellation {
    pub at: SystemTime,
    pub reason: String,
    pub is_raised: bool,
}

#[derive(Clone)]
pub(super) struct OpenOperation {
    pub operation: Operation,
    pub opened_at: SystemTime,
    /// The cancellation applies to this operation, even once another has raised it.
    pub is_cancelled: bool,
    pub retry: Option<Retry>,
    /// A sent call's index in the test host's calls.
    pub call: Option<usize>,
    pub answer: Option<(Outcome, SystemTime)>,
}

#[derive(Clone)]
pub(super) struct Retry {
    pub tries: u32,
    pub first_try_at: SystemTime,
    pub next_try_at: SystemTime,
}

/// What ends an operation, or runs it.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    Try,
    Timer,
    /// The index of the kept signal.
    Signal(usize),
    Answer,
    Cancellation,
}

/// An entry of the agenda.
pub(super) struct Due {
    pub id: u32,
    pub at: SystemTime,
    arrived_at: SystemTime,
    pub cause: Cause,
}

impl Record {
    pub fn new(event_type: &'static str, message: Message, now: SystemTime) -> Self {
        Self {
            event_type,
            session: message.session_id.clone(),
            phase: None,
            generation: 0,
            message,
            started_at: now,
            clock: now,
            journal: Journal::default(),
            open: BTreeMap::new(),
            signals: Vec::new(),
            cancellation: None,
            committed: None,
            status: None,
            output: None,
            problem: None,
            failed_call: None,
        }
    }

    pub fn is_running(&self) -> bool {
        self.phase == Some(Phase::Running)
    }

    pub fn progress(&self) -> Option<Progress> {
        let is_suspended = self.is_running() && self.problem.is_some();
        Some(Progress {
            phase: if is_suspended { Phase::Failed } else { self.phase? },
            status: self.status.clone(),
            output: self.output.clone(),
            problem: self.problem.clone(),
            waiting_for: self.open.values().map(|open| name_of(&open.operation)).collect(),
        })
    }

    /// The earliest operation, which may be in the future.
    pub fn next_due(&self) -> Option<Due> {
        if !self.is_running() || self.problem.is_some() {
            return None;
        }
        let agenda = self.open.iter().filter_map(|(id, open)| self.due(*id, open));
        agenda.min_by_key(|due| (due.at, due.arrived_at, due.id))
    }

    pub fn end(&mut self, phase: Phase, problem: Option<Problem>) {
        self.phase = Some(phase);
        self.problem = problem;
        self.open.clear();
        self.signals.clear();
    }

    pub fn raise_cancellation(&mut self) {
        let Some(cancellation) = self.cancellation.as_mut().filter(|it| !it.is_raised) else { return };
        cancellation.is_raised = true;
        for open in self.open.values_mut() {
            open.is_cancelled |= open.is_interruptible();
        }
    }

    /// Checks the function's response to the outcome of the operation `finished`, or to its start.
    pub fn check(&self, commands: &[Command], finished: Option<u32>) -> Result<(), Failure> {
        let mut open = self.open.len() - usize::from(finished.is_some());
        let mut operations = self.journal.operations;
        for command in commands {
            match command {
                Command::Open(opening) => {
                    check_operation(&opening.operation)?;
                    open += 1;
                    operations += 1;
                }
                Command::Abandon(id) => open -= usize::from(Some(*id) != finished),
                Command::SetStatus(Some(status)) if status.body.len() > MAX_STATUS => {
                    return Err(limit(format!(
                        "the status has {} bytes; the limit is {MAX_STATUS}",
                        status.body.len()
                    )));
                }
                Command::SetStatus(_) => {}
                Command::End(_) => return Ok(()),
            }
        }
        if open == 0 {
            return Err(invalid("the function waits for something that is not a step, a sleep, a receive or a call"));
        }
        if open > MAX_OPEN {
            return Err(limit(format!("at most {MAX_OPEN} operations can be open at a time; start them in groups")));
        }
        if operations > MAX_OPERATIONS {
            return Err(limit(format!("a journal holds at most {MAX_OPERATIONS} operations; restart the workflow")));
        }
        Ok(())
    }

    fn due(&self, id: u32, open: &OpenOperation) -> Option<Due> {
        let after = |delay| (open.opened_at + Duration::from_millis(delay), Cause::Timer);
        // The first of equal times wins, so a signal precedes a timeout, and a result precedes a cancellation.
        let mut causes = Vec::new();
        match &open.operation {
            Operation::Step(_) => {
                causes.push((open.retry.as_ref().map_or(open.opened_at, |retry| retry.next_try_at), Cause::Try));
            }
            Operation::Sleep(delay) => causes.push(after(*delay)),
            Operation::Receive(receive) => {
                let oldest = self.signals.iter().position(|(it, _)| receive.event_types.contains(&it.event_type));
                causes.extend(oldest.map(|index| (self.signals[index].1, Cause::Signal(index))));
                causes.extend(receive.timeout.map(after));
            }
            Operation::Call(_) => causes.extend(open.answer.as_ref().map(|(_, at)| (*at, Cause::Answer))),
        }
        let cancellation = self.cancellation.as_ref().filter(|it| open.is_cancelled || !it.is_raised);
        if open.is_interruptible() {
            causes.extend(cancellation.map(|cancellation| (cancellation.at, Cause::Cancellation)));
        }
        let (arrived_at, cause) = causes.into_iter().min_by_key(|(at, _)| *at)?;
        Some(Due { id, at: arrived_at.max(open.opened_at), arrived_at, cause })
    }
}

impl OpenOperation {
    pub fn new(operation: Operation, opened_at: SystemTime) -> Self {
        Self { operation, opened_at, is_cancelled: false, retry: None, call: None, answer: None }
    }

    /// Whether a cancellation ends the operation at once.
    fn is_interruptible(&self) -> bool {
        match &self.operation {
            Operation::Step(step) => step.cancellable && self.retry.is_some(),
            Operation::Sleep(_) | Operation::Receive(_) => true,
            Operation::Call(_) => self.call.is_none(),
        }
    }
}

fn check_operation(operation: &Operation) -> Result<(), Failure> {
    let name = name_of(operation);
    if name.len() > MAX_NAME || name.contains(char::is_control) {
        return Err(invalid(format!("the name {name:?} has control characters, or more than {MAX_NAME} bytes")));
    }
    let delay = match operation {
        Operation::Step(step) => step.give_up_after,
        Operation::Sleep(delay) => Some(*delay),
        Operation::Receive(receive) => receive.timeout,
        Operation::Call(_) => None,
    };
    if delay.is_some_and(|delay| delay > MAX_MILLIS) {
        return Err(invalid(format!("`{name}` cannot wait for more than 3650 days")));
    }
    Ok(())
}

fn invalid(text: impl Into<String>) -> Failure {
    Failure::failed("workflow-invalid", text)
}

fn limit(text: String) -> Failure {
    Failure::failed("workflow-limit", text)
}
