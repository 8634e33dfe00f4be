//! What follows an error of the function: a failed wake, a cancellation in its place, or a retracted outcome.

use super::record::{Delivery, OpenOperation, Record};
use crate::bindings::sprag::handler::workflow::{Command, Ending, Outcome};
use crate::testing::{RunResult, TestHost};
use crate::workflow::{Error, Problem};
use crate::{Failure, Message};

/// The kinds of the errors that a function does not raise on purpose.
const ACCIDENTAL: &[&str] = &[
    "bad-body",
    "bad-result",
    "component-error",
    "error",
    "json",
    "needs-step",
    "nondeterministic",
    "output-limit",
    "transient",
    "trap",
    "workflow-invalid",
    "workflow-limit",
];

impl TestHost {
    /// Fails the workflow's wake, unless a cancellation replaces the failure.
    pub(super) fn suspend(&mut self, index: usize, failure: Failure, output: &mut RunResult) {
        let tried = self.finish_tries(index, output);
        let Err(failure) = tried.and_then(|()| self.cancel_instead(index, failure, output)) else {
            self.records[index].failed_on = None;
            return;
        };
        let record = &mut self.records[index];
        let failure = record.name_failure(failure);
        record.problem = Some(problem_of(&failure));
        output.result = Err(failure);
    }

    /// Raises a cancellation at the operations on which the function has failed, or returns the wake's failure.
    fn cancel_instead(&mut self, index: usize, failure: Failure, output: &mut RunResult) -> Result<(), Failure> {
        let Some(cancellation) = self.records[index].cancellation.clone() else { return Err(failure) };
        if !cancellation.is_raised && !self.retract_failures(index, &problem_of(&failure), output).is_empty() {
            self.records[index].interrupt();
            return Ok(());
        }
        let record = &self.records[index];
        match record.failed_on.clone() {
            Some(Delivery { outcome: Outcome::Cancelled(_), .. }) => {
                if !cancellation.is_interrupting || !concludes_cancellation(record, &failure) {
                    return Err(failure);
                }
            }
            _ if cancellation.is_raised => return Err(failure),
            Some(failed) => return self.substitute(index, failed, cancellation.reason, failure, output),
            // It has restarted, and has done nothing since.
            None if record.journal.operations == 0 => {}
            None => return Err(failure),
        }
        self.follow(index, Command::End(Ending::Cancelled));
        Ok(())
    }

    /// Retracts the recorded failures that the function's error quotes, and returns their operations.
    pub(super) fn retract_failures(&mut self, index: usize, error: &Problem, output: &mut RunResult) -> Vec<u32> {
        let is_cancelling = self.records[index].pending_cancellation().is_some();
        let mut reopened = Vec::new();
        for position in (0..self.records[index].journal.outcomes.len()).rev() {
            let (delivery, open) = &self.records[index].journal.outcomes[position];
            if delivery.is_quoted_by(&error.kind, &error.text) && (open.is_cancellable() || !is_cancelling) {
                reopened.extend(self.retract(index, position, output).map(|delivery| delivery.id));
            }
        }
        reopened
    }

    /// Retracts the signal that this receive has taken, unless a cancellation is about to replace the failure.
    pub(super) fn retract_signal(&mut self, index: usize, id: u32, output: &mut RunResult) -> Option<Message> {
        if self.records[index].pending_cancellation().is_some() {
            return None;
        }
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
        record.open.insert(delivery.id, OpenOperation { retry: None, call: None, answer: None, ..open });
        record.set_attention(&replay.attention);
        Some(delivery)
    }
}

/// Whether the function has turned its cancellation into an error of its own. A join can instead raise the failure of
/// an operation that no cancellation may end.
pub(super) fn concludes_cancellation(record: &Record, failure: &Failure) -> bool {
    let error = problem_of(failure);
    let mut protected = record.journal.outcomes.iter().filter(|(_, open)| !open.is_cancellable());
    is_deliberate(failure) && !protected.any(|(delivery, _)| delivery.is_quoted_by(&error.kind, &error.text))
}

pub(super) fn is_deliberate(failure: &Failure) -> bool {
    !ACCIDENTAL.contains(&problem_of(failure).kind.as_str())
}

pub(super) fn problem_of(failure: &Failure) -> Problem {
    let error = Error::Failure(failure.clone());
    Problem { kind: error.kind().to_owned(), text: error.text().to_owned() }
}
