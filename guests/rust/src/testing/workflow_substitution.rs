//! Raises a failed workflow's cancellation in place of the outcome that its function has failed on.
//!
//! That can hide a success from the function, so its response is followed only if it is a compensation.

use std::collections::VecDeque;

use super::workflow::{Directive, Replay, summarize};
use super::workflow_failures::{concludes_cancellation, is_deliberate, problem_of};
use super::workflow_record::{Delivery, Record, name_of};
use super::{RunResult, TestHost};
use crate::Failure;
use crate::bindings::sprag::handler::workflow::{Command, Ending, Note, Opening, Operation, Outcome, Problem};

/// An error handler with more operations than this is no retry.
const MAX_REHEARSED: usize = 16;
const REFUSAL: &str =
    "The cancellation is pending, because the function would respond to it by repeating finished work";

enum Decision {
    Follow,
    /// Nothing is left to compensate.
    End,
    Refuse,
}

/// Where a rehearsed error handler leads.
enum Verdict {
    Rethrows,
    /// To the replaced operation, or to the same error.
    Repeats,
    Unknown,
}

struct Substitution {
    index: usize,
    replaced: Delivery,
    cancellation: Delivery,
    reason: String,
    /// The function's response to `replaced`.
    failure: Failure,
}

impl TestHost {
    /// Returns the wake's failure if the function cannot be given its cancellation.
    pub(super) fn substitute(
        &mut self,
        index: usize,
        replaced: Delivery,
        reason: String,
        failure: Failure,
        output: &mut RunResult,
    ) -> Result<(), Failure> {
        let record = &self.records[index];
        let has_succeeded = matches!(replaced.outcome, Outcome::Returned(_));
        if !has_succeeded && !record.open[&replaced.id].is_cancellable() {
            return Err(failure);
        }
        let outcome = Outcome::Cancelled(reason.clone());
        let cancellation = Delivery { id: replaced.id, outcome, data: None, at: self.time() };
        let response = match self.offer(index, cancellation.clone(), output) {
            Err(failure) if concludes_cancellation(record, &failure) => {
                self.follow(index, Command::End(Ending::Cancelled));
                return Ok(());
            }
            response => response?,
        };
        let mut substitution = Substitution { index, replaced, cancellation, reason, failure };
        let decision = if has_succeeded { substitution.review(self, &response) } else { Decision::Follow };
        match decision {
            Decision::Follow => {
                self.records[index].interrupt();
                self.accept(index, Some(substitution.cancellation), None, response);
            }
            Decision::End => self.follow(index, Command::End(Ending::Cancelled)),
            Decision::Refuse => {
                if let Failure::Failed(failed) = &mut substitution.failure {
                    failed.text = format!("{}\n{REFUSAL}", failed.text);
                }
                return Err(substitution.failure);
            }
        }
        Ok(())
    }

    /// The function's response to an outcome. Nothing is recorded.
    fn offer(&self, index: usize, delivery: Delivery, output: &mut RunResult) -> Result<Replay, Failure> {
        let id = delivery.id;
        let (run, replay) = self.run_function(index, Some(Directive::Resume(Box::new(delivery))), 1, output);
        run.output.result?;
        self.records[index].check(&replay.commands, Some(id))?;
        Ok(replay)
    }
}

impl Substitution {
    fn review(&self, host: &TestHost, response: &Replay) -> Decision {
        let record = &host.records[self.index];
        let opens_nothing = openings(response).next().is_none();
        if opens_nothing && rethrows(response) {
            return Decision::End;
        }
        if !record.open[&self.replaced.id].is_cancellable() || self.is_repeated_by(record, response) {
            return Decision::Refuse;
        }
        if opens_nothing || !self.also_handles_failures(host, response) {
            return Decision::Follow;
        }
        match self.rehearse(host) {
            Verdict::Repeats | Verdict::Unknown if is_deliberate(&self.failure) => Decision::End,
            Verdict::Repeats => Decision::Refuse,
            Verdict::Rethrows | Verdict::Unknown => Decision::Follow,
        }
    }

    /// Code that only a cancellation reaches is a compensation. Other code may be a retry or an alternative.
    fn also_handles_failures(&self, host: &TestHost, response: &Replay) -> bool {
        let outcome = Outcome::Failed(Problem { kind: "gave-up".to_owned(), text: self.reason.clone() });
        let other = host.offer(self.index, Delivery { outcome, ..self.cancellation.clone() }, &mut RunResult::new());
        other.is_ok_and(|it| summarize(&it.commands, &it.notes) == summarize(&response.commands, &response.notes))
    }

    /// Continues a copy of the workflow as if its next operations succeeded, without running them.
    fn rehearse(&self, host: &TestHost) -> Verdict {
        let mut copy = TestHost { call: None, ..host.clone() };
        let mut deliveries = VecDeque::from([self.cancellation.clone()]);
        for _ in 0..=MAX_REHEARSED {
            let Some(delivery) = deliveries.pop_front() else { break };
            let response = match copy.offer(self.index, delivery.clone(), &mut RunResult::new()) {
                Err(failure) if is_same(&failure, &self.failure) => return Verdict::Repeats,
                Err(_) => break,
                Ok(response) if self.is_repeated_by(&host.records[self.index], &response) => return Verdict::Repeats,
                Ok(response) if rethrows(&response) => return Verdict::Rethrows,
                Ok(response) => response,
            };
            deliveries.extend(openings(&response).filter_map(|opening| self.imagine_outcome(opening)));
            copy.accept(self.index, Some(delivery), None, response);
            deliveries.retain(|delivery| copy.records[self.index].open.contains_key(&delivery.id));
        }
        Verdict::Unknown
    }

    /// An alternative to the replaced operation is likely to return something similar.
    fn imagine_outcome(&self, opening: &Opening) -> Option<Delivery> {
        let outcome = match &opening.operation {
            Operation::Step(_) | Operation::Call(_) => self.replaced.outcome.clone(),
            Operation::Receive(receive) if receive.timeout.is_none() => return None,
            Operation::Sleep(_) | Operation::Receive(_) => Outcome::Elapsed,
        };
        Some(Delivery { id: opening.id, outcome, data: None, at: self.cancellation.at })
    }

    /// Whether the response opens the replaced operation again, or a compensation that has already run.
    fn is_repeated_by(&self, record: &Record, response: &Replay) -> bool {
        openings(response).any(|opening| {
            name_of(&opening.operation) == name_of(&record.open[&self.replaced.id].operation)
                || has_completed_protected(record, opening, &response.notes)
        })
    }
}

fn has_completed_protected(record: &Record, opening: &Opening, notes: &[Note]) -> bool {
    let arguments = notes.iter().find_map(|note| match note {
        Note::Arguments((id, arguments)) if *id == opening.id => Some(arguments.as_slice()),
        _ => None,
    });
    let identity = |operation: &Operation| match operation {
        Operation::Call(call) => (name_of(operation), call.session_id.clone()),
        _ => (name_of(operation), None),
    };
    record.journal.outcomes.iter().any(|(delivery, earlier)| {
        matches!(delivery.outcome, Outcome::Returned(_))
            && !earlier.is_cancellable()
            && identity(&earlier.operation) == identity(&opening.operation)
            && earlier.arguments.as_deref() == arguments
    })
}

fn openings(response: &Replay) -> impl Iterator<Item = &Opening> {
    response.commands.iter().filter_map(|command| match command {
        Command::Open(opening) => Some(opening),
        _ => None,
    })
}

fn rethrows(response: &Replay) -> bool {
    matches!(response.commands.last(), Some(Command::End(Ending::Cancelled)))
}

fn is_same(one: &Failure, other: &Failure) -> bool {
    let one = problem_of(one);
    let other = problem_of(other);
    one.kind == other.kind && one.text == other.text
}
