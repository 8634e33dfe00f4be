//! Raises a failed workflow's cancellation in place of the outcome that its function has failed on.
//!
//! That can hide an outcome from the function, so its response is followed only if it is a compensation.

use std::collections::{BTreeSet, VecDeque};

use super::agenda::awaits_cancelled_callee;
use super::failures::{concludes_cancellation, is_deliberate, problem_of};
use super::record::{Delivery, Record, name_of};
use super::replay::{Directive, Replay, summarize};
use crate::Failure;
use crate::bindings::sprag::handler::workflow::{Command, Ending, Note, Opening, Operation, Outcome, Problem};
use crate::testing::{RunResult, TestHost};

/// An error handler with more operations counts as one that does not rethrow.
const MAX_REHEARSED: usize = 200;
const REFUSAL: &str =
    "The cancellation is pending, because the function may respond to it by repeating or replacing work";

enum Decision {
    Follow,
    /// Nothing is left to compensate.
    End,
    Refuse,
}

/// What an error handler does if its operations succeed.
#[derive(Default)]
struct Rehearsal {
    repeats: bool,
    rethrows: bool,
    raises_same_error: bool,
}

struct Substitution {
    index: usize,
    has_succeeded: bool,
    cancellation: Delivery,
    reason: String,
    /// The function's response to the replaced outcome.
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
        let is_failed_step = !has_succeeded && matches!(record.open[&replaced.id].operation, Operation::Step(_));
        if (is_failed_step || matches!(replaced.outcome, Outcome::Received(_))) && awaits_cancelled_callee(record) {
            self.records[index].open.entry(replaced.id).and_modify(|open| open.is_cancelled = true);
            self.records[index].interrupt();
            return Ok(());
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
        let substitution = Substitution { index, has_succeeded, cancellation, reason, failure };
        match substitution.review(self, &response) {
            Decision::Follow => {
                self.records[index].interrupt();
                self.accept(index, Some(substitution.cancellation), None, response);
            }
            Decision::End => self.follow(index, Command::End(Ending::Cancelled)),
            Decision::Refuse => return Err(substitution.into_refusal()),
        }
        Ok(())
    }

    /// Reviews a cancellation that is about to replace a failed step or call. Returns the failure if it is refused.
    pub(super) fn check_interruption(&self, index: usize, delivery: &Delivery) -> Option<Failure> {
        let record = &self.records[index];
        let is_cancellation = matches!(delivery.outcome, Outcome::Cancelled(_));
        let reason = record.pending_cancellation().filter(|it| it.is_interrupting && is_cancellation)?.reason.clone();
        // The delivery that follows reports an error of the function.
        let response = self.offer(index, delivery.clone(), &mut RunResult::new()).ok()?;
        let name = name_of(&record.open[&delivery.id].operation);
        let failure = Failure::failed("repair-refused", format!("`{name}` had failed"));
        let substitution =
            Substitution { index, has_succeeded: false, cancellation: delivery.clone(), reason, failure };
        matches!(substitution.review(self, &response), Decision::Refuse).then(|| substitution.into_refusal())
    }

    /// The function's response to an outcome. Nothing is recorded.
    pub(super) fn offer(&self, index: usize, delivery: Delivery, output: &mut RunResult) -> Result<Replay, Failure> {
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
        let replaced = &record.open[&self.cancellation.id];
        if self.has_succeeded && opens_nothing && rethrows(response) {
            return Decision::End;
        }
        if self.has_succeeded && !replaced.is_cancellable() {
            return Decision::Refuse;
        }
        if opens_nothing || !has_effects(&replaced.operation) {
            return Decision::Follow;
        }
        let handles_failures = self.also_handles_failures(host, response);
        let begins_with_repeat = self.has_succeeded && self.is_repeated_by(record, response);
        if !handles_failures && !begins_with_repeat {
            return Decision::Follow;
        }
        let Rehearsal { repeats, rethrows, raises_same_error } = self.rehearse(host);
        let is_safe = if self.has_succeeded { rethrows && !repeats } else { rethrows || !repeats };
        if is_safe {
            Decision::Follow
        } else if handles_failures && raises_same_error && is_deliberate(&self.failure) {
            Decision::End
        } else {
            Decision::Refuse
        }
    }

    fn into_refusal(mut self) -> Failure {
        if let Failure::Failed(failed) = &mut self.failure {
            failed.text = format!("{}\n{REFUSAL}", failed.text);
        }
        self.failure
    }

    /// Code that only a cancellation reaches is a compensation. Other code may be a retry or an alternative.
    fn also_handles_failures(&self, host: &TestHost, response: &Replay) -> bool {
        let outcome = Outcome::Failed(Problem { kind: "unspecified".to_owned(), text: self.reason.clone() });
        let other = host.offer(self.index, Delivery { outcome, ..self.cancellation.clone() }, &mut RunResult::new());
        other.is_ok_and(|it| summarize(&it.commands, &it.notes) == summarize(&response.commands, &response.notes))
    }

    /// Continues a copy of the workflow as if its next operations succeeded, without running them.
    fn rehearse(&self, host: &TestHost) -> Rehearsal {
        let mut rehearsal = Rehearsal::default();
        let mut copy = TestHost { call: None, ..host.clone() };
        let mut deliveries = VecDeque::from([self.cancellation.clone()]);
        for _ in 0..=MAX_REHEARSED {
            let Some(delivery) = deliveries.pop_front() else { break };
            let response = match copy.offer(self.index, delivery.clone(), &mut RunResult::new()) {
                Err(failure) => return Rehearsal { raises_same_error: is_same(&failure, &self.failure), ..rehearsal },
                Ok(response) if rethrows(&response) => return Rehearsal { rethrows: true, ..rehearsal },
                Ok(response) => response,
            };
            rehearsal.repeats |= self.is_repeated_by(&host.records[self.index], &response);
            deliveries.extend(openings(&response).filter_map(|opening| self.imagine_outcome(opening)));
            copy.accept(self.index, Some(delivery), None, response);
            deliveries.retain(|delivery| copy.records[self.index].open.contains_key(&delivery.id));
        }
        rehearsal
    }

    fn imagine_outcome(&self, opening: &Opening) -> Option<Delivery> {
        let outcome = match &opening.operation {
            Operation::Step(_) | Operation::Call(_) => Outcome::Returned(None),
            Operation::Receive(receive) if receive.timeout.is_none() => return None,
            Operation::Sleep(_) | Operation::Receive(_) => Outcome::Elapsed,
        };
        Some(Delivery { id: opening.id, outcome, data: None, at: self.cancellation.at })
    }

    /// Whether the response opens the replaced operation again, or a compensation that has already run.
    fn is_repeated_by(&self, record: &Record, response: &Replay) -> bool {
        openings(response).any(|opening| {
            name_of(&opening.operation) == name_of(&record.open[&self.cancellation.id].operation)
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
    let ended = record.journal.outcomes.iter().map(|(it, open)| (open, matches!(it.outcome, Outcome::Returned(_))));
    let mut names = BTreeSet::new();
    let mut has_completed = false;
    for (earlier, has_succeeded) in ended.chain(record.open.values().map(|open| (open, false))) {
        let name = identity(&earlier.operation);
        if has_succeeded && !earlier.is_cancellable() {
            has_completed |= name == identity(&opening.operation) && earlier.arguments.as_deref() == arguments;
        }
        if !names.insert(name) && earlier.is_cancellable() && has_effects(&earlier.operation) {
            // The next round of a loop needs its own compensation.
            has_completed = false;
        }
    }
    has_completed
}

fn has_effects(operation: &Operation) -> bool {
    matches!(operation, Operation::Step(_) | Operation::Call(_))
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
