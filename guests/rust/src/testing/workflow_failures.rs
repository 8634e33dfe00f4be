//! What follows an error of the function: a failed wake, a cancellation in its place, or a retracted outcome.

use super::workflow::Directive;
use super::workflow_record::{Delivery, Record};
use super::{RunResult, TestHost};
use crate::bindings::sprag::handler::workflow::{Command, Ending, Outcome};
use crate::workflow::{Error, Problem};
use crate::{Failure, Message};

/// The kinds of the errors that a function does not raise on purpose.
const ACCIDENTAL: &[&str] = &[
    "bad-result",
    "component-error",
    "error",
    "json",
    "needs-step",
    "nondeterministic",
    "output-limit",
    "trap",
    "workflow-invalid",
    "workflow-limit",
];

impl TestHost {
    /// Fails the workflow's wake, unless a cancellation replaces the failure.
    pub(super) fn suspend(&mut self, index: usize, failure: Failure, output: &mut RunResult) {
        let problem = problem_of(&failure);
        if has_compensated(&self.records[index]) && !ACCIDENTAL.contains(&problem.kind.as_str()) {
            return self.follow(index, Command::End(Ending::Cancelled));
        }
        if self.interrupt(index, &problem, output) {
            return;
        }
        let record = &mut self.records[index];
        let failure = record.name_failure(failure);
        record.problem = Some(problem_of(&failure));
        output.result = Err(failure);
    }

    /// Throws a pending cancellation at the operations on which the function has failed. Returns whether it could.
    pub(super) fn interrupt(&mut self, index: usize, error: &Problem, output: &mut RunResult) -> bool {
        let pending = self.records[index].cancellation.clone().filter(|cancellation| !cancellation.is_raised);
        let Some(mut cancellation) = pending else { return false };
        let reopened = self.retract_failures(index, error, output);
        if reopened.is_empty() {
            let Some(failed) = self.records[index].failed_on.clone() else { return false };
            let substitute = Delivery { outcome: Outcome::Cancelled(cancellation.reason.clone()), ..failed };
            if !self.can_substitute(index, &substitute) {
                return false;
            }
            self.records[index].committed = Some(substitute);
        }
        let record = &mut self.records[index];
        for (_, open) in record.open.iter_mut().filter(|(id, _)| reopened.contains(id)) {
            open.is_cancelled = true;
        }
        cancellation.is_substituted = true;
        record.cancellation = Some(cancellation);
        record.failed_on = None;
        record.raise_cancellation();
        true
    }

    /// An operation that is not cancellable may be a compensation, which must be neither skipped nor repeated.
    fn can_substitute(&self, index: usize, substitute: &Delivery) -> bool {
        let record = &self.records[index];
        if record.open[&substitute.id].is_cancellable() {
            return true;
        }
        let directive = Directive::Resume(Box::new(substitute.clone()));
        let (_, trial) = self.run_function(index, Some(directive), 1, &mut RunResult::new());
        record.committed.is_some() && matches!(trial.commands.last(), Some(Command::End(Ending::Cancelled)))
    }

    /// Retracts the recorded failures that the function's error quotes, and returns their operations.
    pub(super) fn retract_failures(&mut self, index: usize, error: &Problem, output: &mut RunResult) -> Vec<u32> {
        let is_cancelling = self.records[index].cancellation.as_ref().is_some_and(|it| !it.is_raised);
        let mut reopened = Vec::new();
        for position in (0..self.records[index].journal.outcomes.len()).rev() {
            let (delivery, open) = &self.records[index].journal.outcomes[position];
            if delivery.is_quoted_by(&error.kind, &error.text) && (open.is_cancellable() || !is_cancelling) {
                reopened.extend(self.retract(index, position, output).map(|delivery| delivery.id));
            }
        }
        reopened
    }

    /// Retracts the signal that this receive has taken.
    pub(super) fn retract_signal(&mut self, index: usize, id: u32, output: &mut RunResult) -> Option<Message> {
        let position = self.records[index].journal.outcomes.iter().position(|(delivery, _)| delivery.id == id)?;
        let Outcome::Received(signal) = self.retract(index, position, output)?.outcome else {
            unreachable!("the SDK names only a receive that has taken a signal");
        };
        Some(Message::from_raw(signal.message, signal.payload))
    }

    /// Removes an outcome from the journal and opens its operation again, if the journal fits without it.
    fn retract(&mut self, index: usize, position: usize, output: &mut RunResult) -> Option<Delivery> {
        let mut journal = self.records[index].journal.clone();
        let (delivery, open) = journal.outcomes.remove(position);
        if !journal.responses.remove(position + 1).is_empty() {
            return None;
        }
        let complete = std::mem::replace(&mut self.records[index].journal, journal);
        let (run, replay) = self.run_function(index, None, 1, output);
        let record = &mut self.records[index];
        if run.output.result.is_err() {
            record.journal = complete;
            return None;
        }
        record.open.insert(delivery.id, open);
        record.set_attention(&replay.attention);
        Some(delivery)
    }
}

/// Whether a failed function has had its cancellation, and no operation has failed since.
fn has_compensated(record: &Record) -> bool {
    let deliveries = record.journal.outcomes.iter().map(|(delivery, _)| delivery).chain(&record.failed_on);
    let mut since = deliveries.skip_while(|delivery| !matches!(delivery.outcome, Outcome::Cancelled(_)));
    record.cancellation.as_ref().is_some_and(|cancellation| cancellation.is_substituted)
        && since.all(|delivery| !matches!(delivery.outcome, Outcome::Failed(_)))
}

pub(super) fn problem_of(failure: &Failure) -> Problem {
    let error = Error::Failure(failure.clone());
    Problem { kind: error.kind().to_owned(), text: error.text().to_owned() }
}
