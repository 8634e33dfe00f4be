//! Checks what each caller has read: only its own call's answer, which changes only by an operator's action.

use sprag_core::outcome::Outcome;

use super::{
    Requests,
    effects::EventEnd,
    handler::{FAILURE_KIND, label},
    plan::{Action, Request},
    record::{ActionEffect, Reading, Response},
};

pub(super) const OCCURRENCES: [&str; 5] = ["200", "202", "409", "422", "answer changed by an action"];

pub(super) fn check(scenario: &Requests, end: &EventEnd<'_>) -> Vec<String> {
    let mut violations = Vec::new();
    for (name, readings) in &end.record.readings {
        let caller = Caller { scenario, end, request: scenario.plan.request(name) };
        let result = readings
            .iter()
            .try_for_each(|reading| caller.check_ownership(&reading.response))
            .and_then(|()| caller.check_changes(readings))
            .and_then(|()| readings.last().map_or(Ok(()), |last| caller.check_last(&last.response)));
        violations.extend(result.err().map(|text| format!("answers: the caller of {name} {text}")));
    }
    violations
}

struct Caller<'a> {
    scenario: &'a Requests,
    end: &'a EventEnd<'a>,
    request: &'a Request,
}

impl Caller<'_> {
    /// Whether the run got this call's message, or that of a true repeat.
    fn owns(&self, run: usize) -> bool {
        self.request.is_same_call(self.scenario.plan.request(&self.end.run(run).request))
    }

    fn is_own_label(&self, run: usize, text: &str) -> bool {
        self.owns(run) && label(&self.end.run(run).request, run) == text
    }

    fn check_ownership(&self, response: &Response) -> Result<(), String> {
        let EventEnd { event, record, committed, .. } = self.end;
        let (status, is_own) = match response {
            Response::Waiting => ("202", true),
            Response::Completed(reply) => ("200", committed.last().is_some_and(|run| self.is_own_label(*run, reply))),
            Response::Failed { kind, text } => {
                ("422", kind != FAILURE_KIND || (1..=record.runs.len()).any(|run| self.is_own_label(run, text)))
            }
            Response::Conflict => {
                let has_rival = self.scenario.plan.requests_of(event).any(|other| !self.request.is_same_call(other));
                ("409", has_rival && !committed.iter().any(|run| self.owns(*run)))
            }
        };
        self.scenario.trace.count(status);
        if is_own { Ok(()) } else { Err(format!("got {response:?}, which is not the answer to its call")) }
    }

    /// Two reads of one caller can overlap, and then have no order.
    fn check_changes(&self, readings: &[Reading]) -> Result<(), String> {
        for pair in readings.windows(2) {
            let [earlier, later] = pair else { unreachable!("the windows have two items") };
            if earlier.response == later.response
                || earlier.response == Response::Waiting
                || later.began < earlier.ended
            {
                continue;
            }
            let is_by_operator = self.end.record.effective_actions().any(|action| {
                action.requested <= later.ended
                    && !matches!(action.effect, ActionEffect::Applied(step) if step < earlier.began)
            });
            // A resubmission that is parked reopens the call, even if its session is then skipped.
            let is_reopened = later.response == Response::Waiting
                && self.end.record.actions.iter().any(|it| {
                    it.action == Action::Resubmit && it.effect == ActionEffect::Overtaken && it.requested <= later.ended
                });
            if !(is_by_operator || is_reopened) || !matches!(earlier.response, Response::Failed { .. }) {
                return Err(format!(
                    "got {:?} and then {:?}, which no action explains",
                    earlier.response, later.response
                ));
            }
            self.scenario.trace.count("answer changed by an action");
        }
        Ok(())
    }

    fn check_last(&self, response: &Response) -> Result<(), String> {
        let outcome = self.end.outcome;
        let agrees = match response {
            Response::Waiting => false,
            Response::Completed(_) => outcome == Some(Outcome::Completed),
            // A send with the call's id may still complete the event after the call has failed.
            Response::Failed { .. } => {
                outcome != Some(Outcome::Completed) || self.end.committed.last().is_some_and(|run| !self.owns(*run))
            }
            Response::Conflict => true,
        };
        if agrees { Ok(()) } else { Err(format!("gets {response:?} in the end, and its event is {outcome:?}")) }
    }
}
