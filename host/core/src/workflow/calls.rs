//! A workflow's calls to other handlers and workflows.
//!
//! A function acts only on a failure that nobody can repair any more. Otherwise it could refund an order whose shipment
//! an operator then resubmits. So a repairable failure is only offered to the function. If the function would handle
//! it, the callee's event is dismissed first.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    control::{self, CallFailure, Control, ReturnAddress},
    journal::SentCall,
    protocol::{CANCEL_TYPE, Call, Document, OperationId, Resolution, kind},
    record::{CallWait, OpenOperation, Wait, Workflow},
    turn::Turn,
};
use crate::{
    call::{self, Ticket},
    identity::derived,
    ids::{EntityName, MessageId},
    message::{MAX_HOPS, MessageType},
    outcome::{self, Failure},
    problem::Problem,
    seal::Seal,
    time::Timestamp,
};

/// They say nothing about the callee's work, so they are no answer.
const HOST_FAILURES: [&str; 3] = [outcome::kind::HOST_ENDED, outcome::kind::STORE_ERROR, call::kind::OUTCOME_UNKNOWN];

/// The note of an answer that changes nothing.
pub const ALREADY_ANSWERED: &str = "the call has its final answer already";

/// Where the calls among a function's commands go.
pub struct CallRoutes<'a> {
    pub seal: &'a Seal,
    /// The queue or subscription of each call, or why it cannot be sent.
    pub destinations: BTreeMap<OperationId, Result<EntityName, String>>,
}

/// The reply of a call that has succeeded, until the function receives it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallAnswer {
    pub reply: Option<Document>,
}

impl Workflow {
    pub(super) fn calls(&self) -> impl Iterator<Item = (OperationId, &CallWait)> {
        self.operations.iter().filter_map(|(id, operation)| match &operation.wait {
            Wait::Call(call) => Some((*id, call)),
            _ => None,
        })
    }

    pub(super) fn call(&self, id: OperationId) -> Option<&CallWait> {
        match &self.operations.get(&id)?.wait {
            Wait::Call(call) => Some(call),
            _ => None,
        }
    }

    fn has_final_answer(&self, id: OperationId) -> bool {
        self.call(id).is_some_and(|call| call.answered_at.is_some() && !call.is_repairable())
    }

    /// Whether the event answers an open call whose answer nothing can replace any more.
    pub fn has_final_answer_to(&self, event_id: &str) -> bool {
        self.call_answered_by(event_id).is_some_and(|id| self.has_final_answer(id))
    }
}

impl CallWait {
    fn shares_session(&self, other: &Self) -> bool {
        let both = self.sent.as_ref().zip(other.sent.as_ref());
        both.is_some_and(|(one, other)| one.entity == other.entity && one.session == other.session)
    }

    /// The call whose key a repeat of this one keeps.
    pub(super) fn first_call(&self) -> Option<MessageId> {
        self.sent.as_ref()?.first_call_after(&self.failure.as_ref()?.failure.kind)
    }

    /// Its job may have taken effect, which only an operator can find out.
    fn is_in_doubt(&self) -> bool {
        self.failure.as_ref().is_some_and(|answer| answer.failure.kind == call::kind::OUTCOME_UNKNOWN)
    }

    pub(super) fn failed_wake(&self) -> Option<&control::FailedEvent> {
        self.failure.as_ref()?.failed_wake()
    }
}

impl Turn {
    pub(super) fn call_mut(&mut self, id: OperationId) -> Option<&mut CallWait> {
        match &mut self.workflow.operations.get_mut(&id)?.wait {
            Wait::Call(call) => Some(call),
            _ => None,
        }
    }

    /// Sends an open call once more, under a new id that a restore does not change.
    pub(super) fn repeat_call(
        &mut self,
        id: OperationId,
        call: &Call,
        first_call: Option<MessageId>,
        routes: &CallRoutes<'_>,
    ) {
        let workflow = &self.workflow;
        let previous = workflow.call(id).and_then(|call| call.sent.as_ref()).map_or("", |sent| sent.id.as_str());
        let occasion = format!("{id} {} {previous}", workflow.journal.retracted.len());
        let token = derived(&["repeat", &workflow.secret, &occasion]).as_str()[..24].to_owned();
        self.send_call(id, call, token, first_call, routes);
    }

    /// Sends an open call, or fails it. A call that is cancelled is not sent.
    pub(super) fn send_call(
        &mut self,
        id: OperationId,
        call: &Call,
        token: String,
        first_call: Option<MessageId>,
        routes: &CallRoutes<'_>,
    ) {
        let destination = match routes.destinations.get(&id) {
            _ if self.workflow.hops >= MAX_HOPS => {
                Err(format!("the message has passed through {MAX_HOPS} handlers, which indicates a loop"))
            }
            Some(destination) => destination.clone(),
            None => Err("it has no destination".to_owned()),
        };
        let workflow = &self.workflow;
        let Some(operation) = workflow.operations.get(&id) else { return };
        let mut wait = CallWait { is_cancellable: !workflow.is_shielded(operation), ..CallWait::default() };
        let is_cancelled = workflow.cancellation_of(operation).is_some() || workflow.is_overtaken(operation);
        match destination {
            _ if is_cancelled => {}
            Ok(entity) => wait.sent = Some(self.send_to(entity, call, token, first_call, routes.seal)),
            Err(text) => {
                wait.answered_at = Some(self.workflow.clock);
                wait.position = self.workflow.next_position();
                wait.failure = Some(CallFailure::new(Failure::new(kind::CALL_REFUSED, text), None));
            }
        }
        if let Some(call) = self.call_mut(id) {
            *call = wait;
        }
    }

    fn send_to(
        &mut self,
        entity: EntityName,
        call: &Call,
        token: String,
        first_call: Option<MessageId>,
        seal: &Seal,
    ) -> SentCall {
        let nonce = self.workflow.next_id();
        let id = control::call_id(&token);
        let workflow = &self.workflow;
        let session = call.session.as_ref().unwrap_or(&workflow.session).clone();
        let source = self.stored.source.clone();
        let event_type = workflow.event_type.clone();
        let caller = workflow.return_address();
        let address =
            ReturnAddress::new(seal, source, workflow.session.clone(), event_type, token, caller, first_call.clone());
        let mut message =
            Control::Call(address).message(id.clone(), &session, call.event_type.as_str(), call.input.as_ref());
        Ticket::attach(&mut message, &id, &nonce);
        self.send(entity.clone(), message, 1);
        SentCall { id, entity, session, event_type: call.event_type.clone(), has_begun: false, first_call }
    }

    /// Keeps an answer until the function receives it. It replaces an earlier one, which a repair has outdated.
    pub fn keep_answer(&mut self, id: OperationId, result: Result<Option<Document>, CallFailure>, at: Timestamp) {
        if self.workflow.has_final_answer(id) {
            return self.note(ALREADY_ANSWERED.to_owned());
        }
        let at = at.min(self.now);
        let key = self.workflow.data_keys().answer(id);
        let position = self.workflow.next_position();
        let is_final_failure = result.as_ref().is_err_and(|answer| answer.repairable.is_none());
        let Some(OpenOperation { name, is_cancelled, wait: Wait::Call(call), .. }) =
            self.workflow.operations.get_mut(&id)
        else {
            return;
        };
        let mut note = format!("the answer to `{name}` has arrived");
        let was_dismissing = std::mem::take(&mut call.is_dismissing);
        // A dismissed failure keeps its place among the workflow's messages.
        call.answered_at = call.failed_at.take().filter(|_| is_final_failure);
        if call.answered_at.is_none() {
            call.answered_at = Some(at);
            call.position = position;
        }
        match result {
            Ok(reply) => {
                call.failure = None;
                self.put(key, &CallAnswer { reply });
            }
            Err(answer) => {
                let is_dismissal = was_dismissing && answer.failure.kind == call::kind::SKIPPED;
                let original = call.failure.take().filter(|_| is_dismissal).map(|earlier| earlier.failure);
                // It can still be repaired, so the function must not compensate yet.
                if *is_cancelled && answer.repairable.is_some() {
                    call.answered_at = None;
                    note = format!("`{name}` has failed during the cancellation");
                }
                if answer.repairable.is_some() && HOST_FAILURES.contains(&answer.failure.kind.as_str()) {
                    call.answered_at = None;
                    note = format!("`{name}` has failed as {}, and waits for its repair", answer.failure.kind);
                }
                if let Some(sent) = &mut call.sent {
                    sent.has_begun |= answer.has_begun || answer.failed_wake().is_some();
                }
                call.failure = Some(CallFailure { failure: original.unwrap_or(answer.failure), ..answer });
            }
        }
        self.note(note);
    }

    /// Forgets a call's repairable failure, because its callee continues.
    pub fn withdraw_answer(&mut self, id: OperationId) {
        let Some(call) = self.call_mut(id).filter(|call| call.is_repairable()) else { return };
        call.answered_at = None;
        call.failed_at = None;
        call.failure = None;
        self.note("a failed callee has been repaired, and continues".to_owned());
    }

    /// How an answered call ends, or else the key of its [`CallAnswer`].
    pub fn call_resolution(&self, id: OperationId) -> Result<Resolution, String> {
        let operation = self.workflow.operations.get(&id);
        let has_failed = self.workflow.call(id).is_some_and(|call| call.failure.is_some());
        if has_failed && let Some(reason) = operation.and_then(|operation| self.workflow.cancellation_of(operation)) {
            return Ok(Resolution::Cancelled(reason.to_owned()));
        }
        match operation {
            Some(OpenOperation { is_cancelled: true, wait: Wait::Call(CallWait { failure: Some(_), .. }), .. }) => {
                Ok(Resolution::Cancelled(self.cancellation_reason()))
            }
            Some(OpenOperation { wait: Wait::Call(CallWait { failure: Some(answer), .. }), .. }) => {
                Ok(Resolution::Failed(Problem { data: answer.data.clone(), ..answer.failure.clone().into() }))
            }
            _ => {
                let key = self.workflow.data_keys().answer(id);
                // The store does not have a result that this turn has kept.
                self.written::<CallAnswer>(&key).map(|answer| Resolution::Returned(answer.reply)).ok_or(key)
            }
        }
    }

    /// Whether a call has failed, and an operator can still repair its callee.
    pub fn is_repairable(&self, id: OperationId) -> bool {
        self.workflow.call(id).is_some_and(CallWait::is_repairable)
    }

    /// Withdraws a repairable failure, and waits for the call's next answer. A called workflow is retried.
    pub(super) fn await_repair(&mut self, id: OperationId, seal: &Seal) {
        let Some(call) = self.call_mut(id) else { return };
        call.answered_at = None;
        let Some((sent, event)) = call.sent.clone().zip(call.failed_wake().cloned()) else { return };
        let id = format!("retry-{}", self.workflow.next_id()).into();
        let mark = Control::Wake { has_caller: true, limit_key: None, repair: None, is_requested: true, crashes: None };
        let mut message = mark.message(id, &sent.session, &format!("{}.continue", sent.event_type), None);
        event.sign(&mut message, MessageType::Retry, event.event_id.as_str(), event.attempts, seal);
        self.note(format!("retrying the failed event {} of {}", event.event_id, sent.entity));
        self.send(sent.entity, message, 1);
    }

    /// The resubmission also applies to the answers that are parked behind it.
    pub(super) fn note_resubmission(&mut self) {
        for operation in self.workflow.operations.values_mut() {
            if let Wait::Call(call) = &mut operation.wait {
                call.resubmitted_at = Some(self.now);
            }
        }
    }

    /// Whether a call's answer was parked behind the failed workflow when an operator resubmitted that.
    pub fn is_answered_before_resubmission(&self, id: OperationId) -> bool {
        matches!(
            self.workflow.operations.get(&id).map(|operation| &operation.wait),
            Some(Wait::Call(CallWait { answered_at: Some(answered), resubmitted_at: Some(resubmitted), .. }))
                if answered < resubmitted
        )
    }

    /// Asks the callee's endpoint to skip its failed event. The call's next answer tells whether a repair came first.
    pub fn dismiss(&mut self, id: OperationId, seal: &Seal) {
        let Some(call) = self.call_mut(id) else { return };
        call.failed_at = call.answered_at.take();
        call.is_dismissing = true;
        let call = call.clone();
        self.send_dismissal(&call, seal);
    }

    /// Dismisses the failed callees that a cancellation or another dismissal would wait for forever. A failed workflow
    /// gets the cancellation instead, unless it has had one. A job that may have taken effect is left to an operator.
    pub fn dismiss_obstacles(&mut self, seal: &Seal) {
        let workflow = &self.workflow;
        let dismissed = Vec::from_iter(workflow.calls().filter(|(_, call)| call.is_dismissing));
        let mut obstacles = Vec::new();
        let can_be_dismissed = |call: &CallWait| call.is_repairable() && !call.is_dismissing && !call.is_in_doubt();
        for (id, call) in workflow.calls().filter(|(_, call)| can_be_dismissed(call)) {
            let has_had_cancellation = call.failure.as_ref().is_some_and(|failure| failure.follows_cancellation);
            let blocks_cancellation =
                workflow.operations[&id].is_cancelled && (call.failed_wake().is_none() || has_had_cancellation);
            let blocks_dismissal = call.answered_at.is_some()
                && dismissed.iter().any(|(_, other)| other.failed_wake().is_some() && other.shares_session(call));
            if blocks_cancellation || blocks_dismissal {
                obstacles.push(id);
            }
        }
        for id in obstacles {
            self.dismiss(id, seal);
        }
    }

    /// Passes a dismissal on to the called workflows that have failed. A cancellation could let them succeed after all.
    pub(super) fn dismiss_failed_workflows(&mut self, seal: &Seal) {
        let has_failed = |call: &CallWait| call.failed_wake().is_some() && call.is_cancellable && !call.is_dismissing;
        for id in Vec::from_iter(self.workflow.calls().filter(|(_, call)| has_failed(call)).map(|(id, _)| id)) {
            if let Some(OpenOperation { is_cancelled, wait: Wait::Call(call), .. }) =
                self.workflow.operations.get_mut(&id)
            {
                *is_cancelled = true;
                call.answered_at = None;
            }
            self.dismiss(id, seal);
        }
    }

    /// Dismisses the failed callees of a workflow that will never continue.
    pub(crate) fn dismiss_all(&mut self, seal: &Seal) {
        for operation in self.workflow.operations.clone().into_values() {
            if let Wait::Call(call) = &operation.wait
                && !operation.is_cancelled
            {
                self.send_dismissal(call, seal);
            }
        }
    }

    fn send_dismissal(&mut self, call: &CallWait, seal: &Seal) {
        let Some(sent) = &call.sent else { return };
        let Some(CallFailure { repairable: Some(event), .. }) = &call.failure else { return };
        let id = format!("dismiss-{}", self.workflow.next_id()).into();
        let message = event.skip(&Control::Dismiss, id, &sent.session, sent.id.as_str(), seal);
        self.note(format!("dismissing the failed event {} of {}", event.event_id, sent.entity));
        self.send(sent.entity.clone(), message, 1);
    }

    /// Passes the cancellation on to the callees that have not answered, or that a repair could still continue.
    pub(super) fn cancel_calls(&mut self) {
        self.send_cancellations(|_, call| call.is_cancellable);
    }

    pub(super) fn send_cancellations(&mut self, selects: impl Fn(OperationId, &CallWait) -> bool) {
        let mut callees = Vec::new();
        for (id, operation) in &mut self.workflow.operations {
            let Wait::Call(call) = &mut operation.wait else { continue };
            if let Some(sent) = &call.sent
                && call.may_continue()
                && selects(*id, call)
                && !operation.is_cancelled
            {
                callees.push(sent.clone());
                call.answered_at = None;
                operation.is_cancelled = true;
            }
        }
        for SentCall { id: call, entity, session, .. } in callees {
            let id = format!("cancel-{}", self.workflow.next_id()).into();
            self.send(entity, Control::Cancel { call }.message(id, &session, CANCEL_TYPE, None), 1);
        }
    }

    /// Forgets the open operations of a function that has ended.
    pub(super) fn close_operations(&mut self, cancels_callees: bool) {
        if cancels_callees {
            self.cancel_calls();
        }
        self.record_undelivered_steps();
        let keys = self.workflow.data_keys();
        for (id, operation) in std::mem::take(&mut self.workflow.operations) {
            match operation.wait {
                Wait::Call(call) if call.answered_at.is_some() => self.delete(keys.answer(id)),
                Wait::Step(_) => self.note(format!("{} was not awaited, and has not finished", operation.name)),
                _ => {}
            }
        }
    }
}
