//! Advances the [`TestHost`]'s workflows: takes due operations, and follows the function's commands.

use std::time::SystemTime;

use super::agenda::{Cause, Due, next_due};
use super::failures::problem_of;
use super::host::not_received;
use super::record::{Answer, BegunSteps, Delivery, Journal, OpenOperation};
use super::replay::{Directive, Replay, parse_key, summarize};
use crate::bindings::sprag::handler::workflow::{self as wit, Attention, Command, Ending, Note, Operation, Outcome};
use crate::outcome::unix_millis;
use crate::testing::run::Run;
use crate::testing::wire::to_signal;
use crate::testing::{RunResult, TestHost};
use crate::workflow::{Document, Phase, Problem};
use crate::{Failure, Message};

impl TestHost {
    /// When the next operation of any workflow is ready.
    pub(in crate::testing) fn next_wake(&self) -> Option<SystemTime> {
        self.records.iter().filter_map(next_due).map(|due| due.at).min()
    }

    /// Takes operations until none is due, and adds their effects to `output`.
    pub(in crate::testing) fn continue_workflows(&mut self, mut output: RunResult) -> RunResult {
        for _ in 0..100_000 {
            let agenda = self.records.iter().enumerate().filter_map(|(index, it)| Some((index, next_due(it)?)));
            let earliest = agenda.min_by_key(|(_, due)| due.at).filter(|(_, due)| due.at <= self.time());
            let Some((index, due)) = earliest else { return output };
            if let Err(failure) = self.take(index, &due, &mut output) {
                self.suspend(index, failure, &mut output);
            }
            self.catch_up(index, &mut output);
        }
        panic!("100000 operations ended without any time passing; does a workflow restart without a wait?");
    }

    /// Runs the function after a restart or a committed step, which precede the agenda.
    pub(super) fn catch_up(&mut self, index: usize, output: &mut RunResult) {
        for _ in 0..100_000 {
            let record = &self.records[index];
            let is_behind = record.journal.responses.is_empty() || record.committed.is_some();
            if !is_behind || !record.is_running() || record.problem.is_some() {
                return;
            }
            if let Err(failure) = self.respond(index, record.committed.clone(), None, output) {
                self.suspend(index, failure, output);
            }
        }
        panic!("a workflow restarted 100000 times without an operation");
    }

    fn take(&mut self, index: usize, due: &Due, output: &mut RunResult) -> Result<(), Failure> {
        let record = &self.records[index];
        let open = &record.open[&due.id];
        let reason = record.cancellation.as_ref().map(|cancellation| cancellation.reason.clone());
        let mut kept = None;
        let outcome = match (due.cause, &open.answer) {
            (Cause::Try, _) => return self.advance_steps(index, due, output),
            (Cause::Timer, _) => Outcome::Elapsed,
            (Cause::Signal(position), _) => {
                kept = Some(position);
                Outcome::Received(to_signal(Message::clone(&record.signals[position].0)))
            }
            (Cause::Answer, Some(Answer { outcome: reply @ Outcome::Returned(_), .. })) => reply.clone(),
            (Cause::Answer, Some(answer)) if !open.is_cancelled => answer.outcome.clone(),
            (Cause::Answer | Cause::Cancellation, _) => Outcome::Cancelled(reason.unwrap_or_default()),
        };
        let data = open.answer.as_ref().and_then(|answer| answer.data.clone());
        let delivery = Delivery { id: due.id, outcome, data, at: record.clock.max(due.at) };
        if let Some(refusal) = self.check_interruption(index, &delivery) {
            self.records[index].problem = Some(problem_of(&refusal));
            output.result = Err(refusal);
            return Ok(());
        }
        self.respond(index, Some(delivery), kept, output)
    }

    /// Replays the function, and gives it one instruction. Only its logs and HTTP requests reach `output`.
    pub(super) fn run_function(
        &self,
        index: usize,
        directive: Option<Directive>,
        try_number: u32,
        output: &mut RunResult,
    ) -> (Run, Replay) {
        let record = &self.records[index];
        let host =
            Self { now: Some(record.started_at), attempt: try_number, delivery_count: try_number, ..self.clone() };
        let replay = Some(Replay::new(&record.journal, directive));
        let mut run = Run { replay, ..Run::new(host, record.message.clone()) }.execute();
        output.logs.append(&mut run.output.logs);
        #[cfg(feature = "http")]
        output.requests.append(&mut run.output.requests);
        let replay = run.replay.take().expect("the run keeps its replay");
        (run, replay)
    }

    /// Gives the function an outcome, or starts it, and follows its commands. `kept` is the index of a signal.
    pub(super) fn respond(
        &mut self,
        index: usize,
        delivery: Option<Delivery>,
        kept: Option<usize>,
        output: &mut RunResult,
    ) -> Result<(), Failure> {
        let id = delivery.as_ref().map(|delivery| delivery.id);
        let (run, replay) = self.run_function(index, delivery.clone().map(Box::new).map(Directive::Resume), 1, output);
        let Err(failure) = run.output.result.and_then(|_| self.records[index].check(&replay.commands, id)) else {
            if matches!(replay.commands.last(), Some(Command::End(_))) {
                self.finish_protected_tries(index, output)?;
            }
            self.accept(index, delivery, kept, replay);
            return Ok(());
        };
        let named = replay.raised.and_then(|details| details.signal);
        let record = &mut self.records[index];
        let rejected = match (&failure, named) {
            (Failure::DeadLetter(_), Some(named)) if Some(named) != id => self.retract_signal(index, named, output),
            (Failure::DeadLetter(_), None) if record.journal.holds_signal() => None,
            (Failure::DeadLetter(_), _) => kept.map(|kept| Message::clone(&record.signals.remove(kept).0)),
            _ => None,
        };
        let Some(signal) = rejected else {
            self.records[index].failed_on = delivery;
            return Err(failure);
        };
        self.dead_letter(index, &signal, &failure);
        output.result = Err(failure);
        Ok(())
    }

    pub(super) fn accept(&mut self, index: usize, delivery: Option<Delivery>, kept: Option<usize>, replay: Replay) {
        let record = &mut self.records[index];
        if let Some(position) = kept {
            record.signals.remove(position);
        }
        let response = summarize(&replay.commands, &replay.notes);
        if let Some(delivery) = delivery {
            let open = record.open.remove(&delivery.id).expect("only an open operation has an outcome");
            let is_observed = open.attention == Attention::Awaited || !response.is_empty();
            if is_observed && matches!(delivery.outcome, Outcome::Cancelled(_)) {
                record.raise_cancellation();
            }
            record.committed = None;
            record.clock = delivery.at;
            record.journal.outcomes.push((delivery, open));
        }
        record.journal.responses.push(response);
        for command in replay.commands {
            self.follow(index, command);
        }
        let record = &mut self.records[index];
        record.set_attention(&replay.attention);
        for note in replay.notes {
            match note {
                Note::Key((id, key)) => _ = record.open.entry(id).and_modify(|open| open.key = Some(parse_key(&key))),
                Note::Arguments((id, bytes)) => {
                    record.open.entry(id).and_modify(|open| open.arguments = Some(bytes.into()));
                }
                Note::Limits((id, limits)) => {
                    record.open.entry(id).and_modify(|open| open.max_attempts = limits.max_attempts);
                }
                Note::Attention(_) => {}
            }
        }
    }

    pub(super) fn follow(&mut self, index: usize, command: Command) {
        let record = &mut self.records[index];
        match command {
            Command::Open(wit::Opening { id, operation }) => {
                record.journal.operations += 1;
                let is_protected = matches!(&operation, Operation::Call(call) if !call.cancellable);
                record.open.entry(id).or_insert(OpenOperation::new(operation, record.clock)).is_abandoned = false;
                if is_protected || record.cancellation.as_ref().is_none_or(|cancellation| cancellation.is_raised) {
                    self.send_call(index, id);
                }
            }
            Command::Abandon(id) if record.begun.contains(id) => {
                record.open.entry(id).and_modify(|open| open.is_abandoned = true);
            }
            Command::Abandon(id) => _ = record.open.remove(&id),
            Command::SetStatus(status) => record.status = status,
            Command::End(Ending::Restarted(input)) => self.restart(index, Document(input)),
            Command::End(Ending::Returned(output)) => {
                record.output = output;
                self.end(index, Phase::Completed, None);
            }
            Command::End(Ending::Discarded(text)) => {
                self.end(index, Phase::Failed, Some(Problem { kind: "discarded".to_owned(), text }));
            }
            Command::End(Ending::Cancelled) => {
                let text = record.cancellation.take().map(|cancellation| cancellation.reason).unwrap_or_default();
                self.end(index, Phase::Cancelled, Some(Problem { kind: "cancelled".to_owned(), text }));
            }
        }
    }

    pub(super) fn end(&mut self, index: usize, phase: Phase, problem: Option<Problem>) {
        let record = &mut self.records[index];
        record.phase = Some(phase);
        record.problem = problem;
        record.open.clear();
        record.begun = BegunSteps::default();
        for (signal, _) in std::mem::take(&mut record.signals) {
            self.dead_letter(index, &signal, &not_received());
        }
        if phase != Phase::Completed {
            self.cancel_calls(index);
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
        record.begun = BegunSteps::default();
        record.cancellation.take_if(|cancellation| cancellation.is_raised);
        record.message = Message {
            session_id: record.session.clone(),
            content_type: input.content_type().map(str::to_owned),
            enqueued_at: unix_millis(now),
            ..Message::new(record.event_type, input.bytes())
        };
    }
}
