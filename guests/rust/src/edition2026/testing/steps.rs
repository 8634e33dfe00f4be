//! Tries the steps of the [`TestHost`]'s workflows. Steps begin together, and their tries end in the agenda's order.
//!
//! The host also defers a step that a failure leaves open but unawaited. This SDK abandons such a step instead.

use std::time::Duration;

use super::agenda::{Due, steps_beginning_with};
use super::failures::problem_of;
use super::record::{Beginning, Delivery, OpenOperation, Retry, name_of};
use super::replay::Directive;
use crate::Failure;
use crate::bindings::sprag::handler::workflow::{self as wit, Command, Operation, Outcome, StepResult};
use crate::testing::run::Run;
use crate::testing::{MAX_MILLIS, RunResult, StepTry, TestHost};
use crate::workflow::{Document, Error, Problem};

impl TestHost {
    /// Delivers a kept outcome, or ends the next try. Due steps begin first, unless an outcome is waiting.
    pub(super) fn advance_steps(&mut self, index: usize, due: &Due, output: &mut RunResult) -> Result<(), Failure> {
        let at = self.time();
        let record = &mut self.records[index];
        let has_kept_outcome = !record.begun.successes.is_empty() || !record.begun.failures.is_empty();
        if !has_kept_outcome {
            let outcomes = record.journal.outcomes.len();
            let ids = steps_beginning_with(record, due, at);
            record.begun.untried.extend(ids.into_iter().map(|id| Beginning { id, at, outcomes }));
        }
        if record.begun.successes.is_empty() {
            if let Some(beginning) = record.begun.untried.pop_front() {
                self.try_step(index, beginning, output)?;
            }
        }
        let record = &mut self.records[index];
        record.committed = record.begun.successes.pop_front();
        if record.committed.is_some() {
            return Ok(());
        }
        if !record.begun.untried.is_empty() {
            if !has_kept_outcome {
                self.offer_failure_early(index, output);
            }
            return Ok(());
        }
        let Some(failure) = record.begun.failures.pop_front() else { return Ok(()) };
        self.respond(index, Some(failure), None, output)
    }

    /// Records a failure before the other tries have ended, if the function keeps waiting for those. The SDK abandons
    /// every step that it does not wait for.
    fn offer_failure_early(&mut self, index: usize, output: &mut RunResult) {
        let record = &self.records[index];
        let Some(failure) = record.begun.failures.front().cloned() else { return };
        let stops_waiting = |command: &Command| match command {
            Command::Abandon(id) => *id != failure.id && record.begun.contains(*id) && !record.open[id].is_abandoned,
            Command::End(_) => true,
            Command::Open(_) | Command::SetStatus(_) => false,
        };
        let logged = output.logs.len();
        match self.offer(index, failure.clone(), output) {
            Ok(replay) if !replay.commands.iter().any(stops_waiting) => {
                self.records[index].begun.failures.pop_front();
                self.accept(index, Some(failure), None, replay);
            }
            // The function gets the failure again after those tries.
            _ => output.logs.truncate(logged),
        }
    }

    /// Precedes the workflow's failure. The steps that have failed are tried again after a resubmission.
    pub(super) fn finish_tries(&mut self, index: usize, output: &mut RunResult) -> Result<(), Failure> {
        for beginning in std::mem::take(&mut self.records[index].begun.untried) {
            self.try_step(index, beginning, output)?;
        }
        let record = &mut self.records[index];
        for failure in std::mem::take(&mut record.begun.failures) {
            record.open.retain(|id, open| *id != failure.id || !open.is_abandoned);
        }
        Ok(())
    }

    /// Precedes the workflow's end. The function has abandoned all of its steps, so the cancellable ones are aborted.
    pub(super) fn finish_protected_tries(&mut self, index: usize, output: &mut RunResult) -> Result<(), Failure> {
        let record = &mut self.records[index];
        record.begun.untried.retain(|beginning| !record.open[&beginning.id].is_cancellable());
        self.finish_tries(index, output)
    }

    fn try_step(&mut self, index: usize, beginning: Beginning, output: &mut RunResult) -> Result<(), Failure> {
        let Beginning { id, at: now, outcomes } = beginning;
        let record = &self.records[index];
        let open = record.open[&id].clone();
        let Operation::Step(step) = &open.operation else { unreachable!("only steps are tried") };
        let number = open.retry.as_ref().map_or(1, |retry| retry.tries + 1);
        let key = format!("step-{}-{id}", record.generation);
        let directive = Some(Directive::RunStep { step: wit::StepTry { id, key: key.clone() }, at: now, outcomes });
        if self.crash_in_steps && number == 1 {
            self.run_function(index, directive.clone(), number, output);
        }
        let (run, replay) = self.run_function(index, directive, number, output);
        let result = match (run.output.result.clone(), replay.step_result) {
            (Err(failure), _) if !replay.is_in_step => return Err(failure),
            (Err(failure), _) if run.is_refused => Err(failure),
            // A panic.
            (Err(failure), _) => Err(Failure::transient(Error::Failure(failure).to_string())),
            (Ok(_), Some(StepResult::Failed(failure))) => Err(failure),
            (Ok(_), Some(StepResult::Returned(document))) => Ok(document),
            (Ok(_), None) => unreachable!("the executor ends every step that it starts"),
        };
        let progress = replay.progress.into_iter().map(|value| Document(Some(value))).collect();
        let failure = result.clone().err();
        self.tries.push(StepTry { name: step.name.clone(), key, number, at: now, failure, progress });
        let first_try_at = open.retry.as_ref().map_or(now, |retry| retry.first_try_at);
        let deadline = step.give_up_after.map(|limit| first_try_at + Duration::from_millis(limit));
        let may_retry = deadline.is_none_or(|it| now < it) && open.max_attempts.is_none_or(|limit| number < limit);
        let problem = match result {
            Ok(document) => {
                self.commit_step(run, output);
                let success = Delivery { id, outcome: Outcome::Returned(document), data: None, at: now };
                self.records[index].begun.successes.push_back(success);
                return Ok(());
            }
            Err(Failure::Transient(_)) if may_retry && open.is_abandoned => {
                self.records[index].open.remove(&id);
                return Ok(());
            }
            Err(Failure::Transient(transient)) if may_retry => {
                let backoff = 2u64.saturating_pow(number - 1).min(30) * 1000;
                let at = now + Duration::from_millis(transient.retry_after.unwrap_or(0).clamp(backoff, MAX_MILLIS));
                let next_try_at = deadline.map_or(at, |deadline| deadline.min(at));
                let retry = Some(Retry { tries: number, first_try_at, next_try_at });
                self.records[index].open.insert(id, OpenOperation { retry, ..open });
                return Ok(());
            }
            Err(Failure::Transient(transient)) => {
                let text = format!("{}: gave up at try {number}: {}", name_of(&open.operation), transient.text);
                Problem { kind: "gave-up".to_owned(), text }
            }
            Err(failure) => problem_of(&failure),
        };
        let data = replay.raised.and_then(|details| details.data);
        let failure = Delivery { id, outcome: Outcome::Failed(problem), data, at: now };
        self.records[index].begun.failures.push_back(failure);
        Ok(())
    }

    fn commit_step(&mut self, run: Run, output: &mut RunResult) {
        self.state = run.host.state;
        self.timers = run.host.timers;
        self.expiries = run.host.expiries;
        output.published.extend(run.output.published);
        #[cfg(feature = "sql")]
        output.statements.extend(run.output.statements);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt as _;
    use futures_util::stream::FuturesUnordered;

    use super::*;
    use crate::workflow::{Context, Phase, Workflow};
    use crate::{Handler, Message, context};

    async fn process(w: &Context, tries: u32) -> Result<(), Error> {
        w.step("slow", |_| if context::attempt() < tries { Err(Failure::transient("down")) } else { Ok(()) }).await?;
        w.step("log", |_| Ok(())).await
    }

    async fn process_all(w: Context, _: Message) -> Result<usize, Error> {
        Ok(FuturesUnordered::from_iter((1..=6).map(|tries| process(&w, tries))).count().await)
    }

    struct Flows;

    impl Handler for Flows {
        const WORKFLOWS: &[Workflow] = &[Workflow::new("Flow", &process_all)];
    }

    #[test]
    fn a_set_that_stays_polled_opens_each_step_once() {
        let mut host = TestHost::new::<Flows>();
        host.deliver(Message::new("Flow", ""));
        host.advance(Duration::from_secs(60));
        assert_eq!(host.workflow("Flow").phase, Phase::Completed);
        assert_eq!(host.records[0].journal.operations, 12);
    }
}
