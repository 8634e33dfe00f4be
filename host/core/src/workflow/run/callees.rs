//! Passes the answers of calls to the function, without letting it act on a failure that can still be repaired.

use std::collections::BTreeMap;

use super::{
    actions::{Trigger, TurnContext},
    state::{Offer, RepeatedCall, Stage, TurnRun},
};
use crate::{
    call,
    ids::EntityName,
    workflow::{
        agenda::Due,
        calls::CallRoutes,
        protocol::{Operation, OperationId, Resolution},
    },
};

impl TurnRun {
    pub(super) fn take_answer(&self, due: Due) -> Stage {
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
        let first_call = self.turn.workflow.call(id).and_then(|call| call.first_call());
        let repeat = RepeatedCall { id, call: call.clone(), first_call };
        (!self.has_callee_begun(id)).then(|| Stage::RepeatCalls(vec![repeat]))
    }

    pub(super) fn repeat_calls(
        &mut self,
        calls: &[RepeatedCall],
        destinations: BTreeMap<OperationId, Result<EntityName, String>>,
        context: &dyn TurnContext,
    ) -> Stage {
        let routes = CallRoutes { seal: context.seal(), destinations };
        for RepeatedCall { id, call, first_call } in calls {
            self.turn.repeat_call(*id, call, first_call.clone(), &routes);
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
}
