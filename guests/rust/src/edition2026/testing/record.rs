//! A stored workflow of the test host: its journal, its open operations and its mailbox.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::SystemTime;

use crate::bindings::sprag::handler::workflow::{
    Attention, Command, Document, Operation, Outcome, Phase, Problem, Progress,
};
use crate::testing::MAX_MILLIS;
use crate::{Failure, Message};

const MAX_OPEN: usize = 1_000;
const MAX_OPERATIONS: usize = 20_000;
const MAX_STATUS: usize = 64 << 10;
const MAX_NAME: usize = 500;
/// Per signal type.
const MAX_SIGNALS: usize = 20_000;
const MAX_SIGNAL_BYTES: usize = 256 << 20;
/// How many characters identify an error within another.
const QUOTED_LENGTH: usize = 200;
/// A shorter text can be part of another by chance.
const DISTINCT_LENGTH: usize = 4;

pub(in crate::testing) fn name_of(operation: &Operation) -> String {
    match operation {
        Operation::Step(step) => format!("step {}", step.name),
        Operation::Sleep(_) => "sleep".to_owned(),
        Operation::Receive(receive) => format!("receive {}", receive.event_types.join(" or ")),
        Operation::Call(call) => format!("call {} at {}", call.event_type, call.entity),
    }
}

/// The function's first response, and then each outcome with the response to it.
#[derive(Clone, Default)]
pub(in crate::testing) struct Journal {
    pub responses: Vec<Rc<[String]>>,
    pub outcomes: Vec<(Delivery, OpenOperation)>,
    pub operations: usize,
}

impl Journal {
    /// Whether the function has got a signal, and has not acted since.
    pub fn holds_signal(&self) -> bool {
        let quiet = self.responses.iter().rev().take_while(|response| response.is_empty()).count();
        self.outcomes.iter().rev().take(quiet).any(|(delivery, _)| matches!(delivery.outcome, Outcome::Received(_)))
    }
}

/// An operation's outcome, as the function gets it.
#[derive(Clone)]
pub(in crate::testing) struct Delivery {
    pub id: u32,
    pub outcome: Outcome,
    /// The data of a failure.
    pub data: Option<String>,
    pub at: SystemTime,
}

impl Delivery {
    /// Whether this is a failure that the function's error repeats.
    pub fn is_quoted_by(&self, kind: &str, text: &str) -> bool {
        let Outcome::Failed(problem) = &self.outcome else { return false };
        let beginning: String = problem.text.chars().take(QUOTED_LENGTH).collect();
        (problem.kind == kind || problem.text.len() >= DISTINCT_LENGTH) && text.contains(&beginning)
    }
}

/// The place of a signal, an answer or a cancellation in the session's order.
#[derive(Clone, Copy)]
pub(in crate::testing) struct Arrival {
    pub number: u64,
    pub at: SystemTime,
}

#[derive(Clone)]
pub(in crate::testing) struct Answer {
    pub outcome: Outcome,
    pub data: Option<String>,
    pub arrival: Arrival,
}

/// The steps that have begun together. They precede the agenda, in the order of these fields.
#[derive(Clone, Default)]
pub(in crate::testing) struct BegunSteps {
    pub successes: VecDeque<Delivery>,
    pub untried: VecDeque<Beginning>,
    pub failures: VecDeque<Delivery>,
}

#[derive(Clone, Copy)]
pub(in crate::testing) struct Beginning {
    pub id: u32,
    pub at: SystemTime,
    /// The number of outcomes in the journal at that time.
    pub outcomes: usize,
}

impl BegunSteps {
    pub fn contains(&self, id: u32) -> bool {
        self.untried.iter().any(|it| it.id == id) || self.successes.iter().chain(&self.failures).any(|it| it.id == id)
    }
}

/// The workflow of one type in one session.
#[derive(Clone)]
pub(in crate::testing) struct Record {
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
    pub begun: BegunSteps,
    /// Kept signals with their arrival, oldest first.
    pub signals: Vec<(Rc<Message>, Arrival)>,
    pub cancellation: Option<Cancellation>,
    /// A step's result, which precedes the agenda until the function accepts it.
    pub committed: Option<Delivery>,
    pub status: Option<Document>,
    pub output: Option<Document>,
    /// In a running workflow, the failure of a wake that awaits its resubmission.
    pub problem: Option<Problem>,
    /// The outcome on which the function has failed.
    pub failed_on: Option<Delivery>,
}

#[derive(Clone)]
pub(in crate::testing) struct Cancellation {
    pub arrival: Arrival,
    pub reason: String,
    pub is_raised: bool,
    /// The function has failed, so the cancellation also replaces tries and timers.
    pub is_interrupting: bool,
}

#[derive(Clone)]
pub(in crate::testing) struct OpenOperation {
    pub operation: Operation,
    pub opened_at: SystemTime,
    pub attention: Attention,
    /// Of a step.
    pub arguments: Option<Rc<[u8]>>,
    pub max_attempts: Option<u32>,
    /// The step stays open only because it has begun.
    pub is_abandoned: bool,
    /// Of a receive.
    pub key: Option<serde_json::Value>,
    /// The cancellation applies to this operation, even once another has raised it.
    pub is_cancelled: bool,
    pub retry: Option<Retry>,
    /// A sent call's index in the test host's calls.
    pub call: Option<usize>,
    pub answer: Option<Answer>,
}

#[derive(Clone)]
pub(in crate::testing) struct Retry {
    pub tries: u32,
    pub first_try_at: SystemTime,
    pub next_try_at: SystemTime,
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
            begun: BegunSteps::default(),
            signals: Vec::new(),
            cancellation: None,
            committed: None,
            status: None,
            output: None,
            problem: None,
            failed_on: None,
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
            waiting_for: self
                .open
                .values()
                .filter(|open| open.attention != Attention::Idle || matches!(open.operation, Operation::Step(_)))
                .map(|open| name_of(&open.operation))
                .collect(),
        })
    }

    pub fn keep_signal(&mut self, signal: &Message, arrival: Arrival) -> Result<(), Failure> {
        let name = &signal.event_type;
        let sizes = self.signals.iter().filter(|(kept, _)| kept.event_type == *name).map(|(kept, _)| kept.body.len());
        if sizes.clone().count() >= MAX_SIGNALS || sizes.sum::<usize>() + signal.body.len() > MAX_SIGNAL_BYTES {
            let text = format!("a workflow keeps at most {MAX_SIGNALS} signals and {MAX_SIGNAL_BYTES} bytes of {name}");
            return Err(Failure::dead_letter("workflow-limit", text));
        }
        self.signals.push((Rc::new(signal.clone()), arrival));
        Ok(())
    }

    pub fn set_attention(&mut self, notes: &BTreeMap<u32, Attention>) {
        for (id, open) in &mut self.open {
            open.attention = notes.get(id).copied().unwrap_or(Attention::Awaited);
        }
    }

    /// Whether a pending cancellation is raised when this operation gets it.
    pub fn can_raise_at(&self, open: &OpenOperation) -> bool {
        match open.attention {
            Attention::Awaited => true,
            Attention::Background => self.open.values().all(|other| other.attention != Attention::Awaited),
            Attention::Idle | Attention::Contingent => false,
        }
    }

    pub fn pending_cancellation(&self) -> Option<&Cancellation> {
        self.cancellation.as_ref().filter(|cancellation| !cancellation.is_raised)
    }

    pub fn interrupt(&mut self) {
        if let Some(cancellation) = &mut self.cancellation {
            cancellation.is_interrupting = true;
        }
    }

    pub fn raise_cancellation(&mut self) {
        let Some(cancellation) = self.cancellation.as_mut().filter(|it| !it.is_raised) else { return };
        cancellation.is_raised = true;
        for open in self.open.values_mut() {
            open.is_cancelled |= match &open.operation {
                Operation::Sleep(_) | Operation::Receive(_) => open.attention != Attention::Idle,
                Operation::Step(step) => step.cancellable,
                Operation::Call(_) => open.is_interruptible(),
            };
        }
    }

    /// Adds the name of the operation whose error the function has passed on.
    pub fn name_failure(&self, mut failure: Failure) -> Failure {
        let Failure::Failed(failed) = &mut failure else { return failure };
        let recorded = self.journal.outcomes.iter().map(|(delivery, open)| (delivery, open));
        let last = self.failed_on.iter().map(|delivery| (delivery, &self.open[&delivery.id]));
        let source = recorded.chain(last).rfind(|(delivery, _)| delivery.is_quoted_by(&failed.kind, &failed.text));
        if let Some(name) = source.map(|(_, open)| name_of(&open.operation)).filter(|it| !failed.text.contains(it)) {
            failed.text = format!("{name}: {}", failed.text);
        }
        failure
    }

    /// Checks the function's response to the outcome of the operation `finished`, or to its start.
    pub fn check(&self, commands: &[Command], finished: Option<u32>) -> Result<(), Failure> {
        let mut open = self.open.iter().filter(|(id, it)| Some(**id) != finished && !it.is_abandoned).count();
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
        // A workflow that has failed at the limit needs room for its compensation.
        let room = if self.cancellation.is_some() { 2 } else { 1 };
        if operations > MAX_OPERATIONS * room {
            return Err(limit(format!("a journal holds at most {MAX_OPERATIONS} operations; restart the workflow")));
        }
        Ok(())
    }
}

impl OpenOperation {
    pub fn new(operation: Operation, opened_at: SystemTime) -> Self {
        Self {
            operation,
            opened_at,
            attention: Attention::Awaited,
            arguments: None,
            max_attempts: None,
            is_abandoned: false,
            key: None,
            is_cancelled: false,
            retry: None,
            call: None,
            answer: None,
        }
    }

    pub fn is_awaited(&self) -> bool {
        self.attention == Attention::Awaited && !self.is_abandoned
    }

    pub fn is_cancellable(&self) -> bool {
        match &self.operation {
            Operation::Step(step) => step.cancellable,
            Operation::Call(call) => call.cancellable,
            Operation::Sleep(_) | Operation::Receive(_) => true,
        }
    }

    /// Whether a cancellation ends the operation at once.
    pub fn is_interruptible(&self) -> bool {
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
