//! Advances the [`TestHost`]'s workflows: takes due operations, tries steps, and follows the function's commands.

use std::time::{Duration, SystemTime};

use super::run::Run;
use super::workflow::{Cause, Due, Journal, OpenOperation, Record, Replay, Retry, name_of, summarize};
use super::{MAX_MILLIS, RunResult, StepTry, TestHost};
use crate::bindings::sprag::handler::workflow::{
    self as wit, Command, Ending, Instruction, Operation, Outcome, Resumption, StepResult,
};
use crate::outcome::unix_millis;
use crate::workflow::{Document, Error, Phase, Problem};
use crate::{Failure, Message};

impl TestHost {
    /// When the next operation of any workflow is ready.
    pub(super) fn next_wake(&self) -> Option<SystemTime> {
        self.records.iter().filter_map(Record::next_due).map(|due| due.at).min()
    }

    /// Takes operations until none is due, and adds their effects to `output`.
    pub(super) fn continue_workflows(&mut self, mut output: RunResult) -> RunResult {
        for _ in 0..100_000 {
            let agenda = self.records.iter().enumerate().filter_map(|(index, it)| Some((index, it.next_due()?)));
            let earliest = agenda.min_by_key(|(_, due)| due.at).filter(|(_, due)| due.at <= self.time());
            let Some((index, due)) = earliest else { return output };
            if let Err(failure) = self.take(index, &due, &mut output) {
                self.suspend(index, failure, &mut output);
            }
            self.catch_up(index, &mut output);
        }
        panic!("100000 operations ended without any time passing; does a workflow restart without a wait?");
    }

    fn suspend(&mut self, index: usize, failure: Failure, output: &mut RunResult) {
        self.records[index].problem = Some(problem_of(&failure));
        output.result = Err(failure);
    }

    /// Runs the function after a restart or a committed step, which precede the agenda.
    pub(super) fn catch_up(&mut self, index: usize, output: &mut RunResult) {
        for _ in 0..100_000 {
            let record = &self.records[index];
            let is_behind = record.journal.responses.is_empty() || record.committed.is_some();
            if !is_behind || !record.is_running() || record.problem.is_some() {
                return;
            }
            if let Err(failure) = self.respond(index, record.committed.clone(), output) {
                self.suspend(index, failure, output);
            }
        }
        panic!("a workflow restarted 100000 times without an operation");
    }

    fn take(&mut self, index: usize, due: &Due, output: &mut RunResult) -> Result<(), Failure> {
        let record = &self.records[index];
        let open = &record.open[&due.id];
        let reason = record.cancellation.as_ref().map(|cancellation| cancellation.reason.clone());
        let outcome = match (due.cause, &open.answer) {
            (Cause::Try, _) => return self.try_step(index, due.id, output),
            (Cause::Timer, _) => Outcome::Elapsed,
            (Cause::Signal(position), _) => Outcome::Received(to_signal(record.signals[position].0.clone())),
            (Cause::Answer, Some((Outcome::Failed(problem), _))) if !open.is_cancelled => {
                Outcome::Failed(named(&open.operation, problem))
            }
            (Cause::Answer, Some((reply @ Outcome::Returned(_), _))) => reply.clone(),
            (Cause::Answer | Cause::Cancellation, _) => Outcome::Cancelled(reason.unwrap_or_default()),
        };
        let is_failure = matches!(outcome, Outcome::Failed(_));
        let at = record.clock.max(due.at);
        let result = self.respond(index, Some((Resumption { id: due.id, outcome }, at)), output);
        let record = &mut self.records[index];
        match (due.cause, &result) {
            (Cause::Signal(position), Ok(()) | Err(Failure::DeadLetter(_))) => {
                // A workflow that has just ended has no signals.
                if record.is_running() {
                    record.signals.remove(position);
                }
                if let Err(dead_letter) = result {
                    output.result = Err(dead_letter);
                }
                return Ok(());
            }
            (Cause::Answer, Err(_)) if is_failure => record.failed_call = Some(due.id),
            _ => {}
        }
        result
    }

    fn try_step(&mut self, index: usize, id: u32, output: &mut RunResult) -> Result<(), Failure> {
        let now = self.time();
        let record = &self.records[index];
        let open = record.open[&id].clone();
        let Operation::Step(step) = &open.operation else { unreachable!("only steps are tried") };
        let number = open.retry.as_ref().map_or(1, |retry| retry.tries + 1);
        let key = format!("step-{}-{id}", record.generation);
        let instruction = Some((Instruction::RunStep(wit::StepTry { id, key: key.clone() }), now));
        if self.crash_in_steps && number == 1 {
            self.run_function(index, instruction.clone(), number, output);
        }
        let (run, replay) = self.run_function(index, instruction, number, output);
        let result = match (run.output.result.clone(), replay.step_result) {
            (Err(failure), _) if !replay.is_in_step => return Err(failure),
            // A panic or an exceeded limit.
            (Err(failure), _) => Err(Failure::transient(Error::Failure(failure).to_string())),
            (Ok(_), Some(StepResult::Failed(failure))) => Err(failure),
            (Ok(_), Some(StepResult::Returned(document))) => Ok(document),
            (Ok(_), None) => unreachable!("the executor ends every step that it starts"),
        };
        self.tries.push(StepTry { name: step.name.clone(), key, number, at: now, failure: result.clone().err() });
        let first_try_at = open.retry.as_ref().map_or(now, |retry| retry.first_try_at);
        let deadline = step.give_up_after.map(|limit| first_try_at + Duration::from_millis(limit));
        let problem = match result {
            Ok(document) => {
                self.commit_step(run, output);
                self.records[index].committed = Some((Resumption { id, outcome: Outcome::Returned(document) }, now));
                return Ok(());
            }
            Err(Failure::Transient(transient)) if deadline.is_none_or(|deadline| now < deadline) => {
                let backoff = 2u64.saturating_pow(number - 1).min(30) * 1000;
                let at = now + Duration::from_millis(transient.retry_after.unwrap_or(0).clamp(backoff, MAX_MILLIS));
                let next_try_at = deadline.map_or(at, |deadline| deadline.min(at));
                let retry = Some(Retry { tries: number, first_try_at, next_try_at });
                self.records[index].open.insert(id, OpenOperation { retry, ..open });
                return Ok(());
            }
            Err(Failure::Transient(transient)) => {
                Problem { kind: "gave-up".to_owned(), text: format!("gave up at try {number}: {}", transient.text) }
            }
            Err(failure) => problem_of(&failure),
        };
        let outcome = Outcome::Failed(named(&open.operation, &problem));
        self.respond(index, Some((Resumption { id, outcome }, now)), output)
    }

    fn commit_step(&mut self, run: Run, output: &mut RunResult) {
        self.state = run.host.state;
        self.timers = run.host.timers;
        self.expiries = run.host.expiries;
        output.published.extend(run.output.published);
        #[cfg(feature = "sql")]
        output.statements.extend(run.output.statements);
    }

    /// Replays the function, and gives it one instruction. Only its logs and HTTP requests reach `output`.
    fn run_function(
        &self,
        index: usize,
        instruction: Option<(Instruction, SystemTime)>,
        try_number: u32,
        output: &mut RunResult,
    ) -> (Run, Replay) {
        let record = &self.records[index];
        let host =
            Self { now: Some(record.started_at), attempt: try_number, delivery_count: try_number, ..self.clone() };
        let mut run = Run::execute(host, record.message.clone(), Some(Replay::new(&record.journal, instruction)));
        output.logs.append(&mut run.output.logs);
        #[cfg(feature = "http")]
        output.requests.append(&mut run.output.requests);
        let replay = run.replay.take().expect("the run keeps its replay");
        (run, replay)
    }

    /// Gives the function an outcome, or starts it, and follows its commands. A failure changes nothing.
    pub(super) fn respond(
        &mut self,
        index: usize,
        outcome: Option<(Resumption, SystemTime)>,
        output: &mut RunResult,
    ) -> Result<(), Failure> {
        let instruction = outcome.clone().map(|(resumption, at)| (Instruction::Resume(resumption), at));
        let (run, replay) = self.run_function(index, instruction, 1, output);
        run.output.result?;
        let record = &mut self.records[index];
        record.check(&replay.commands, outcome.as_ref().map(|(resumption, _)| resumption.id))?;
        if let Some((resumption, at)) = outcome {
            record.open.remove(&resumption.id);
            if matches!(resumption.outcome, Outcome::Cancelled(_)) {
                record.raise_cancellation();
            }
            record.committed = None;
            record.clock = at;
            record.journal.outcomes.push((resumption, at));
        }
        record.journal.responses.push(summarize(&replay.commands));
        for command in replay.commands {
            self.follow(index, command);
        }
        Ok(())
    }

    fn follow(&mut self, index: usize, command: Command) {
        let record = &mut self.records[index];
        match command {
            Command::Open(wit::Opening { id, operation }) => {
                record.journal.operations += 1;
                let is_protected = matches!(&operation, Operation::Call(call) if !call.cancellable);
                record.open.insert(id, OpenOperation::new(operation, record.clock));
                if is_protected || record.cancellation.as_ref().is_none_or(|cancellation| cancellation.is_raised) {
                    self.send_call(index, id);
                }
            }
            Command::Abandon(id) => _ = record.open.remove(&id),
            Command::SetStatus(status) => record.status = status,
            Command::End(Ending::Restarted(input)) => self.restart(index, Document(input)),
            Command::End(Ending::Returned(output)) => {
                record.output = output;
                record.end(Phase::Completed, None);
            }
            Command::End(Ending::Discarded(text)) => {
                record.end(Phase::Failed, Some(Problem { kind: "discarded".to_owned(), text }));
                self.cancel_calls(index);
            }
            Command::End(Ending::Cancelled) => {
                let text = record.cancellation.take().map(|cancellation| cancellation.reason).unwrap_or_default();
                record.end(Phase::Cancelled, Some(Problem { kind: "cancelled".to_owned(), text }));
                self.cancel_calls(index);
            }
        }
    }

    fn restart(&mut self, index: usize, input: Document) {
        let now = self.time();
        self.generation += 1;
        let record = &mut self.records[index];
        record.generation = self.generation;
        record.started_at = now;
        record.clock = now;
        record.journal = Journal::default();
        record.open.clear();
        record.message = Message {
            session_id: record.session.clone(),
            content_type: input.content_type().map(str::to_owned),
            enqueued_at: unix_millis(now),
            ..Message::new(record.event_type, input.bytes())
        };
    }
}

fn problem_of(failure: &Failure) -> Problem {
    let error = Error::Failure(failure.clone());
    Problem { kind: error.kind().to_owned(), text: error.text().to_owned() }
}

fn named(operation: &Operation, problem: &Problem) -> Problem {
    Problem { kind: problem.kind.clone(), text: format!("{}: {}", name_of(operation), problem.text) }
}

fn to_signal(message: Message) -> wit::Signal {
    let raw = crate::bindings::Message {
        message_id: message.message_id,
        event_id: message.event_id,
        event_type: message.event_type,
        session_id: message.session_id,
        correlation_id: message.correlation_id,
        content_type: message.content_type,
        subject: message.subject,
        reply_to: message.reply_to,
        enqueued_at: message.enqueued_at,
        properties: message.properties,
        body: message.body,
        body_kind: message.body_kind,
    };
    wit::Signal { message: raw, payload: message.unwrapped }
}
