//! Passes the answers of calls to the function, without letting it act on a failure that can still be repaired.

use std::collections::{BTreeMap, VecDeque};

use super::{
    actions::{Action, FunctionError, Trial, Trigger, TurnContext},
    state::{Next, Offer, Progress, Stage, TurnRun},
};
use crate::{
    call,
    ids::EntityName,
    outcome::Failure,
    workflow::{
        agenda::Due,
        calls::CallRoutes,
        protocol::{Call, Command, Operation, OperationId, Resolution},
    },
};

impl TurnRun {
    pub(super) fn take_answer(&mut self, due: Due) -> Stage {
        if self.turn.is_repairable(due.id) && !self.turn.workflow.has_scopes() {
            self.is_spent = true;
            let offer = |due: Due| Some(Offer { resolution: self.turn.call_resolution(due.id).ok()?, due });
            return Stage::Probe(self.turn.workflow.repairable_failures().into_iter().filter_map(offer).collect());
        }
        let resolution = match self.turn.call_resolution(due.id) {
            Ok(resolution) => resolution,
            Err(key) => return Stage::ReadAnswer(due, key),
        };
        // An earlier workflow, which a message with the same id had started, has made the same call.
        if matches!(&resolution, Resolution::Failed(error) if error.kind == call::kind::ID_USED && error.text == call::Record::REFUSAL)
            && let Some(stage) = self.call_again(due.id)
        {
            return stage;
        }
        Stage::Offer(Offer { due, resolution })
    }

    pub(super) fn has_callee_begun(&self, id: OperationId) -> bool {
        self.turn.workflow.call(id).and_then(|call| call.sent.as_ref()).is_some_and(|sent| sent.has_begun)
    }

    /// `None` if that would repeat the steps of a called workflow.
    fn call_again(&self, id: OperationId) -> Option<Stage> {
        let Operation::Call(call) = self.history.operation(id)? else { return None };
        (!self.has_callee_begun(id)).then(|| Stage::RepeatCalls(vec![(id, call.clone())]))
    }

    pub(super) fn repeat_calls(
        &mut self,
        calls: &[(OperationId, Call)],
        destinations: BTreeMap<OperationId, Result<EntityName, String>>,
        context: &dyn TurnContext,
    ) -> Stage {
        let routes = CallRoutes { seal: context.seal(), destinations };
        for (id, call) in calls {
            self.turn.repeat_call(*id, call, &routes);
        }
        self.is_spent = true;
        Stage::Close
    }

    fn is_resubmitted(&self, id: OperationId) -> bool {
        matches!(self.trigger, Trigger::Resubmission(_)) || self.turn.is_answered_before_resubmission(id)
    }

    /// After a resubmission, waits for a better answer than the failure that the function has failed on.
    pub(super) fn retry_call(&mut self, offer: &Offer, context: &dyn TurnContext) -> Option<Stage> {
        let id = offer.due.id;
        if !matches!(offer.resolution, Resolution::Failed(_)) || !self.is_resubmitted(id) {
            return None;
        }
        if !self.turn.is_repairable(id) {
            return self.call_again(id);
        }
        self.turn.await_repair(id, context.seal());
        Some(Stage::Close)
    }

    /// The function has responded to the first of `offers`.
    pub(super) fn probed(
        &mut self,
        mut offers: VecDeque<Offer>,
        response: Result<Vec<Command>, FunctionError>,
        context: &dyn TurnContext,
    ) -> Result<Stage, Failure> {
        let Some(offer) = offers.pop_front() else { return Ok(Stage::Close) };
        let id = offer.due.id;
        let mut commands = match self.check(Some(&offer), response) {
            Ok(commands) => commands,
            Err(error) => return self.function_failed(Some(offer), error, context),
        };
        if Command::take_unawaited(&mut commands, id) {
            return Ok(Stage::Probe(offers));
        }
        if commands.iter().any(Command::is_action) || !self.turn.workflow.can_leave_failed(id) {
            self.turn.dismiss(id, context.seal());
        } else if self.is_resubmitted(id) {
            self.turn.await_repair(id, context.seal());
        } else {
            self.turn.record_provisionally(&offer.due, offer.resolution);
            self.progress = self.progress.max(Progress::Repeatable);
            return Ok(Stage::Follow(commands));
        }
        Ok(Stage::Close)
    }

    /// The function awaits none of the repairable failures.
    pub(super) fn postpone_failures(&mut self) -> Stage {
        for due in self.turn.workflow.repairable_failures() {
            self.turn.postpone(due.id);
        }
        Stage::Close
    }

    /// Asks whether the function would give the same commands without the provisional failures.
    pub(super) fn verify(&mut self, commands: &[Command], context: &dyn TurnContext) -> Next {
        if matches!(commands.last(), Some(Command::End(_))) {
            return Next::Enter(self.dismiss_provisional(context));
        }
        let mut workflow = Box::new(self.turn.workflow.clone());
        for (_, position) in workflow.provisional_failures() {
            workflow.journal.retract(position);
        }
        workflow.journal.push_response(commands);
        Next::Act(Action::Trial { workflow, replacement: None })
    }

    pub(super) fn verified(&mut self, commands: Vec<Command>, trial: &Trial, context: &dyn TurnContext) -> Stage {
        match trial {
            Trial::Fits { .. } => Stage::Follow(commands),
            Trial::Differs => self.dismiss_provisional(context),
        }
    }

    /// The function's response is recorded once every callee has given its final answer.
    fn dismiss_provisional(&mut self, context: &dyn TurnContext) -> Stage {
        for (id, _) in self.turn.workflow.provisional_failures() {
            self.turn.dismiss(id, context.seal());
        }
        self.progress = self.progress.max(Progress::Repeatable);
        Stage::Close
    }

    /// A new call would be parked behind a failed callee in the same session.
    pub(super) fn dismiss_blocking_callees(&mut self, context: &dyn TurnContext) {
        for (id, _) in self.turn.workflow.provisional_failures() {
            if !self.turn.workflow.can_leave_failed(id) {
                self.turn.dismiss(id, context.seal());
            }
        }
    }
}
