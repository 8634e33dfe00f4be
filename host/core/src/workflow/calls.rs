//! A workflow's calls to other handlers and workflows.
//!
//! A function acts only on a failure that nobody can repair any more. Otherwise it could refund an order whose shipment
//! an operator then resubmits. So a repairable failure is only offered to the function. If the function would handle
//! it, the callee's event is dismissed first. While the function does not await the call, the event stays repairable.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    control::{self, CallFailure, Control, FailedEvent, ReturnAddress},
    journal::SentCall,
    keys,
    protocol::{CANCEL_TYPE, Call, Document, OperationId, Resolution, kind},
    record::{CallWait, OpenOperation, Wait},
    turn::Turn,
};
use crate::{
    call::{self, Ticket},
    ids::EntityName,
    message::{Message, MessageType, Value, property},
    outcome::{Failure, clip},
    seal::Seal,
    time::Timestamp,
};

/// As for published messages, so that endless recursion is stopped.
const MAX_HOPS: i64 = 32;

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

impl Turn {
    pub(super) fn call_mut(&mut self, id: OperationId) -> Option<&mut CallWait> {
        match &mut self.workflow.operations.get_mut(&id)?.wait {
            Wait::Call(call) => Some(call),
            _ => None,
        }
    }

    /// Sends an open call under a new id, or fails it. During a cancellation, a cancellable call raises that instead.
    pub fn send_call(&mut self, id: OperationId, call: &Call, routes: &CallRoutes<'_>) {
        let destination = match routes.destinations.get(&id) {
            _ if self.workflow.hops >= MAX_HOPS => {
                Err(format!("the message has passed through {MAX_HOPS} handlers, which indicates a loop"))
            }
            Some(destination) => destination.clone(),
            None => Err("it has no destination".to_owned()),
        };
        let mut wait = CallWait { is_cancellable: call.is_cancellable, ..CallWait::default() };
        match destination {
            _ if call.is_cancellable && self.workflow.pending_cancellation().is_some() => {}
            Ok(entity) => wait.sent = Some(self.send_to(entity, call, routes.seal)),
            Err(text) => {
                wait.answered_at = Some(self.workflow.clock);
                wait.failure = Some(CallFailure { failure: Failure::new(kind::CALL_REFUSED, text), repairable: None });
            }
        }
        if let Some(call) = self.call_mut(id) {
            *call = wait;
        }
    }

    fn send_to(&mut self, entity: EntityName, call: &Call, seal: &Seal) -> SentCall {
        let token = self.workflow.next_id();
        let id = control::call_id(&token);
        let workflow = &self.workflow;
        let session = call.session.as_ref().unwrap_or(&workflow.session).clone();
        let source = self.stored.source.clone();
        let event_type = workflow.event_type.clone();
        let address =
            ReturnAddress::new(seal, source, workflow.session.clone(), event_type, token, workflow.return_address());
        let mut message =
            Control::Call(address).message(id.clone(), &session, call.event_type.as_str(), call.input.as_ref());
        Ticket::attach(&mut message, &id, id.as_str());
        self.send(entity.clone(), message, 1);
        SentCall { id, entity, session, event_type: call.event_type.clone() }
    }

    /// Keeps an answer until the function receives it. It replaces an earlier one, which a repair has outdated.
    pub fn keep_answer(&mut self, id: OperationId, result: Result<Option<Document>, CallFailure>, at: Timestamp) {
        let at = at.min(self.now);
        let key = self.workflow.data_keys().answer(id);
        let Some(OpenOperation { name, is_cancelled, wait: Wait::Call(call), .. }) =
            self.workflow.operations.get_mut(&id)
        else {
            return;
        };
        let mut note = format!("the answer to `{name}` has arrived");
        let was_dismissing = std::mem::take(&mut call.is_dismissing);
        call.answered_at = Some(at);
        call.ignored_at = None;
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
                call.failure = Some(CallFailure { failure: original.unwrap_or(answer.failure), ..answer });
            }
        }
        self.note(note);
    }

    /// Forgets a call's repairable failure, because its callee continues.
    pub fn withdraw_answer(&mut self, id: OperationId) {
        let Some(call) = self.call_mut(id).filter(|call| call.is_repairable()) else { return };
        call.answered_at = None;
        call.failure = None;
        self.note("a failed callee has been repaired, and continues".to_owned());
    }

    /// How an answered call ends, or else the key of its [`CallAnswer`].
    pub fn call_resolution(&self, id: OperationId) -> Result<Resolution, String> {
        match self.workflow.operations.get(&id) {
            Some(OpenOperation { is_cancelled: true, wait: Wait::Call(CallWait { failure: Some(_), .. }), .. }) => {
                Ok(Resolution::Cancelled(self.cancellation_reason()))
            }
            Some(OpenOperation { name, wait: Wait::Call(CallWait { failure: Some(answer), .. }), .. }) => {
                let Failure { kind, text } = &answer.failure;
                Ok(Resolution::Failed(Failure::new(kind, clip(&format!("{name}: {text}")))))
            }
            _ => Err(self.workflow.data_keys().answer(id)),
        }
    }

    /// Whether a call has failed, and an operator can still repair its callee.
    pub fn is_repairable(&self, id: OperationId) -> bool {
        let Some(OpenOperation { wait: Wait::Call(call), .. }) = self.workflow.operations.get(&id) else {
            return false;
        };
        call.is_repairable()
    }

    /// Keeps a repairable failure that the function does not await, until the function has continued.
    pub fn postpone(&mut self, id: OperationId) {
        let entries = self.workflow.journal.entries;
        if let Some(call) = self.call_mut(id) {
            call.ignored_at = Some(entries);
        }
    }

    /// Withdraws a repairable failure, and waits for the call's next answer.
    pub fn await_repair(&mut self, id: OperationId) {
        let now = self.now;
        if let Some(call) = self.call_mut(id) {
            call.answered_at = None;
            call.resubmitted_at = Some(now);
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
        call.answered_at = None;
        call.is_dismissing = true;
        let call = call.clone();
        self.send_dismissal(&call, seal);
    }

    /// Dismisses the failed plain handlers among the cancelled calls. A failed workflow waits for its repair instead,
    /// because it may have to compensate.
    pub fn dismiss_cancelled(&mut self, seal: &Seal) {
        let mut failed = Vec::new();
        for (id, operation) in self.workflow.operations.iter().filter(|(_, operation)| operation.is_cancelled) {
            if let Wait::Call(CallWait { failure: Some(failure), is_dismissing: false, .. }) = &operation.wait
                && failure.repairable.as_ref().is_some_and(|event| keys::slot_in(event.event_id.as_str()).is_none())
            {
                failed.push(*id);
            }
        }
        for id in failed {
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
        let Some(CallFailure { repairable: Some(FailedEvent { event_id, attempts }), .. }) = &call.failure else {
            return;
        };
        let mut message = Message {
            message_id: Some(format!("dismiss-{}", self.workflow.next_id()).into()),
            session_id: Some(sent.session.clone()),
            ..Message::default()
        };
        message.set_property(property::MESSAGE_TYPE, Value::string(MessageType::Skip.name()));
        message.set_property(property::EVENT_ID, Value::string(event_id.as_str()));
        message.set_property(property::INBOX_MESSAGE_ID, Value::string(sent.id.as_str()));
        // The attempt that must not have happened. Zero would mean that the message has no such property.
        message.set_property(property::RETRY_COUNT, Value::Long(i64::from(*attempts) + 1));
        Control::Dismiss.mark(&mut message);
        seal.sign(&mut message);
        self.note(format!("dismissing the failed event {event_id} of {}", sent.entity));
        self.send(sent.entity.clone(), message, 1);
    }

    /// Passes the cancellation on to the callees that have not answered, or that a repair could still continue.
    pub(super) fn cancel_calls(&mut self) {
        let mut callees = Vec::new();
        for operation in self.workflow.operations.values_mut() {
            let Wait::Call(call) = &mut operation.wait else { continue };
            let may_continue = call.answered_at.is_none() || call.is_repairable();
            if let Some(sent) = &call.sent
                && may_continue
                && call.is_cancellable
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
