//! Replacements for a workflow's wake or answer that has been removed from its queue.

use super::{
    control::{self, CallFailure, Control},
    journal::SentCall,
    keys,
    record::Workflow,
};
use crate::{
    call::{Progress, Record},
    effect::AnswerCause,
    ids::{EntityName, MessageId},
    message::{Value, property},
    outcome::Outcome,
    run::Outgoing,
    time::Timestamp,
};

/// The kind of a call's failure if its message or its callee has been removed.
pub const CALL_REMOVED: &str = "call-removed";

/// The call that a callee's answer with this id belongs to.
pub fn answered_call(id: &MessageId) -> Option<MessageId> {
    keys::slot_in(id.as_str())?;
    id.as_str().split('-').nth(2).map(control::call_id)
}

impl Workflow {
    /// The calls that have been sent and have no final answer.
    pub fn unanswered_calls(&self) -> Vec<&SentCall> {
        let unanswered = self.calls().filter(|(_, call)| call.answered_at.is_none() || call.is_repairable());
        unanswered.filter_map(|(_, call)| call.sent.as_ref()).collect()
    }

    /// The answer to a call whose return address has been removed with it. `source` is the workflow's queue.
    pub fn substitute_answer(
        &self,
        call: &MessageId,
        source: &EntityName,
        failure: CallFailure,
        now: Timestamp,
    ) -> Outgoing {
        let id = keys::event_id(&keys::slot(&self.event_type), &format!("{}-{:x}", self.substitute_token(call), now.0));
        self.message_to_self(
            source,
            &Control::Answer { call: call.clone(), failure: Some(failure) },
            id.into(),
            "answer",
        )
    }

    /// The valid wake, for delivery at once.
    pub fn copy_of_wake(&self, source: &EntityName) -> Option<Outgoing> {
        let has_caller = self.caller.is_some();
        let control = Control::Wake {
            has_caller,
            limit_key: self.limit_key.clone(),
            repair: None,
            is_requested: false,
            crashes: None,
        };
        Some(self.message_to_self(source, &control, self.wake.as_ref()?.id.clone(), "continue"))
    }

    fn message_to_self(&self, source: &EntityName, control: &Control, id: MessageId, suffix: &str) -> Outgoing {
        let mut message = control.message(id, &self.session, &format!("{}.{suffix}", self.event_type), None);
        message.set_property(property::HOP_COUNT, Value::Long(self.hops));
        message.correlation_id = self.correlation_id.as_deref().map(Into::into);
        Outgoing { entity: source.clone(), message }
    }
}

impl Record {
    /// Whether the call has an answer that no repair can change.
    pub fn is_final(&self) -> bool {
        matches!(self.progress, Progress::Completed | Progress::Failed { outcome: Outcome::Skipped, .. })
    }

    /// A new message with that answer, if the caller is a workflow.
    pub fn final_answer(&self, now: Timestamp) -> Option<Outgoing> {
        let cause = AnswerCause { event_id: self.event_id.clone(), attempts: 0, at: now };
        self.answer_for_workflow(&cause).filter(|_| self.is_final())
    }
}
