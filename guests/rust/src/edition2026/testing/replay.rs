//! The fake of the `workflow` interface.
//!
//! Each run replays the whole journal, follows at most one new instruction and stops, as if the host crashed after
//! every outcome. `turn` chooses that instruction and applies its result.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::SystemTime;

use super::record::{Delivery, Journal, name_of};
use crate::bindings::sprag::handler::workflow::{
    Attention, Command, Document, ErrorDetails, Instruction, Note, Progress, Resumption, StepResult, StepTry,
};
use crate::testing::run::Run;
use crate::{Failure, Success};

pub fn report(commands: &[Command], notes: &[Note]) -> Instruction {
    Run::with(|run| {
        let replay = run.replay.as_mut().expect("only a workflow's run calls `report`");
        let Some((instruction, at)) = replay.next(commands, notes) else {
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

pub fn describe_error(details: &ErrorDetails) {
    Run::with(|run| {
        let replay = run.replay.as_mut().expect("only a workflow's run calls `describe-error`");
        replay.raised = Some(details.clone());
    });
}

pub fn error_data() -> Option<String> {
    Run::with(|run| run.replay.as_ref()?.error_data.clone())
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

pub fn report_progress(value: &Document) {
    Run::with(|run| run.replay.as_mut().expect("only a step reports progress").progress.push(value.clone()));
}

/// An instruction, with the time at which the function gets it.
#[derive(Clone)]
pub(in crate::testing) enum Directive {
    Resume(Box<Delivery>),
    /// The replay ends after this many outcomes, where the step began. The function may have dropped it since.
    RunStep {
        step: StepTry,
        at: SystemTime,
        outcomes: usize,
    },
}

/// One run of a workflow's function.
pub(in crate::testing) struct Replay {
    /// The recorded responses that the function has yet to repeat.
    expected: VecDeque<Rc<[String]>>,
    directives: VecDeque<Directive>,
    /// Of the last outcome.
    error_data: Option<String>,
    pub is_in_step: bool,
    pub is_stopped: bool,
    /// The response to the new instruction.
    pub commands: Vec<Command>,
    pub notes: Vec<Note>,
    /// The latest note of each operation that has one.
    pub attention: BTreeMap<u32, Attention>,
    /// Set if the function or the step has returned an error.
    pub raised: Option<ErrorDetails>,
    pub step_result: Option<StepResult>,
    pub progress: Vec<Document>,
    /// Fails the run, whatever the function returns.
    pub violation: Option<Failure>,
}

impl Replay {
    /// Replays the journal, and then follows `directive`.
    pub fn new(journal: &Journal, directive: Option<Directive>) -> Self {
        let count = match &directive {
            Some(Directive::RunStep { outcomes, .. }) => *outcomes,
            _ => journal.outcomes.len(),
        };
        let recorded =
            journal.outcomes[..count].iter().map(|(delivery, _)| Directive::Resume(Box::new(delivery.clone())));
        Self {
            expected: journal.responses.iter().take(count + 1).cloned().collect(),
            directives: recorded.chain(directive).collect(),
            error_data: None,
            is_in_step: false,
            is_stopped: false,
            commands: Vec::new(),
            notes: Vec::new(),
            attention: BTreeMap::new(),
            raised: None,
            step_result: None,
            progress: Vec::new(),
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

    fn next(&mut self, commands: &[Command], notes: &[Note]) -> Option<(Instruction, SystemTime)> {
        if self.violation.is_some() {
            return None;
        }
        for command in commands {
            if let Command::Open(opening) = command {
                self.attention.remove(&opening.id);
            }
        }
        for note in notes {
            if let Note::Attention((id, attention)) = note {
                self.attention.insert(*id, *attention);
            }
        }
        let Some(expected) = self.expected.pop_front() else {
            self.commands = commands.to_vec();
            self.notes = notes.to_vec();
            return None;
        };
        let actual = summarize(commands, notes);
        if actual != expected {
            self.violation = Some(misfit(&expected, &format!("gave {actual:?}")));
            return None;
        }
        Some(match self.directives.pop_front()? {
            Directive::Resume(delivery) => {
                let Delivery { id, outcome, data, at } = *delivery;
                self.error_data = data;
                (Instruction::Resume(Resumption { id, outcome }), at)
            }
            Directive::RunStep { step, at, .. } => (Instruction::RunStep(step), at),
        })
    }
}

fn misfit(expected: &[String], actual: &str) -> Failure {
    Failure::failed("nondeterministic", format!("the journal has {expected:?}, but the replay {actual}"))
}

/// The parts of a response that a replay must repeat.
pub(super) fn summarize(commands: &[Command], notes: &[Note]) -> Rc<[String]> {
    let entries = commands.iter().filter_map(|command| match command {
        Command::Open(opening) => Some(format!("open {}: {}", opening.id, name_of(&opening.operation))),
        Command::Abandon(id) => Some(format!("abandon {id}")),
        Command::End(_) => Some("end".to_owned()),
        Command::SetStatus(_) => None,
    });
    let inputs = notes.iter().filter_map(|note| match note {
        Note::Arguments((id, arguments)) => Some(format!("arguments of {id}: {}", String::from_utf8_lossy(arguments))),
        Note::Key((id, key)) => Some(format!("key of {id}: {}", parse_key(key))),
        Note::Attention(_) | Note::Limits(_) => None,
    });
    entries.chain(inputs).collect()
}

pub(super) fn parse_key(key: &str) -> serde_json::Value {
    serde_json::from_str(key).expect("the SDK writes a key as JSON")
}
