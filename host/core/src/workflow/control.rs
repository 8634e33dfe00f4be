//! The messages that the host sends for workflows. They go straight to an endpoint's source, as timers do.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use super::{keys, protocol::Document};
use crate::{
    identity,
    ids::{EntityName, EventId, EventType, MessageId, SessionId},
    message::{Body, Message, MessageType, Value, property},
    outcome::Failure,
    run::Outgoing,
    seal::Seal,
    time::Timestamp,
};

const CALL_PREFIX: &str = "call-";
const CALL_HASH_LENGTH: usize = 24;

/// The value of the property `SpragWorkflow`. It needs no signature where the receiver compares an unpredictable id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Control {
    /// Continues a workflow.
    Wake {
        /// A failure of this event is the answer to a call.
        has_caller: bool,
        /// The key under which the endpoint's per-key limits count it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        limit_key: Option<String>,
        /// Counts only in an operator's resubmission.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        repair: Option<WakeRepair>,
        /// Its caller has been resubmitted. Counts only in a signed retry.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_requested: bool,
        /// The host crashes that have counted against the message whose place it takes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        crashes: Option<NonZeroU32>,
    },
    /// A call whose answer is sent to a workflow.
    Call(ReturnAddress),
    /// Its body, if it has one, is the callee's reply.
    Answer { call: MessageId, failure: Option<CallFailure> },
    /// The callee's repairable failure no longer holds, and another answer will follow.
    Withdrawal,
    /// Cancels the workflow that this call has started.
    Cancel { call: MessageId },
    /// A signed skip of a failed call, whose caller is about to handle the failure.
    Dismiss,
    /// A signed skip of a failed wake, behind which its workflow's cancellation is parked.
    Interrupt,
    /// A signal that its workflow has refused or has not received. It becomes a dead letter.
    Rejected(Rejection),
    /// An operator's request to try the failed steps now. It counts only while the workflow still has this wake.
    RetryNow { wake: MessageId },
    /// An operator's signal or cancellation. It reaches only the workflow that the operator has selected.
    Operator { workflow: EventType, started_at: Timestamp },
    /// The start message of a restarted workflow. It is only stored.
    Restarted,
    /// A signal whose payload an operator has replaced. It is only stored.
    Corrected,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    #[serde(flatten)]
    pub failure: Failure,
    /// `None` in a message that was queued before this field existed.
    #[serde(default)]
    pub original: Option<RejectedSignal>,
}

/// What a resubmission needs to deliver a signal as it was.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejectedSignal {
    /// Its only recipient.
    pub workflow: EventType,
    pub event_type: EventType,
    pub event_id: EventId,
    pub message_id: Option<MessageId>,
    /// The endpoint's format applies to it.
    pub may_have_envelope: bool,
}

impl RejectedSignal {
    pub fn of(message: &Message) -> Option<Self> {
        let Control::Rejected(rejection) = Control::of(message)? else { return None };
        rejection.original
    }
}

/// What an operator's resubmission of a failed wake changes in the journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum WakeRepair {
    Signal(SignalRepair),
    /// The failed operations to try again, by their names or their numbers in the timeline.
    Steps {
        steps: Vec<String>,
    },
}

/// Selects the signal that the resubmission of a failed wake changes. The wake's body is the new payload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignalRepair {
    pub event_id: EventId,
    pub is_dropped: bool,
}

impl WakeRepair {
    /// Leaves a message unchanged that is not a wake.
    pub fn mark(&self, wake: &mut Message) {
        set_repair(wake, Some(self.clone()));
    }

    /// Restores a wake, so that its next resubmission does not repeat a repair that was refused.
    pub(crate) fn remove(message: &mut Message) {
        if set_repair(message, None) {
            message.body = Body::None;
        }
    }
}

/// Returns whether the message is a wake.
fn set_repair(message: &mut Message, repair: Option<WakeRepair>) -> bool {
    let Some(Control::Wake { has_caller, limit_key, .. }) = Control::of(message) else { return false };
    Control::Wake { has_caller, limit_key, repair, is_requested: false, crashes: None }.mark(message);
    true
}

impl Control {
    /// `None` for an ordinary message, also if its sender has set the property to anything else.
    pub fn of(message: &Message) -> Option<Self> {
        serde_json::from_str(message.text_property(property::WORKFLOW)?).ok()
    }

    /// Whether its message is for the one workflow that its id names.
    pub fn is_for_slot(&self) -> bool {
        matches!(self, Self::Wake { .. } | Self::Answer { .. } | Self::Withdrawal | Self::RetryNow { .. })
    }

    pub fn mark(&self, message: &mut Message) {
        let text = serde_json::to_string(self).expect("texts and numbers are JSON");
        message.set_property(property::WORKFLOW, Value::string(text));
    }

    /// A message with this mark, and with `content` as its body.
    pub fn message(&self, id: MessageId, session: &SessionId, event_type: &str, content: Option<&Document>) -> Message {
        let mut message = unmarked_message(id, session, event_type, content);
        self.mark(&mut message);
        message
    }
}

/// The message that ends the delay before the next tries of a workflow's steps. `nonce` makes its id unique.
pub fn retry_message(session: &SessionId, workflow: &EventType, wake: MessageId, nonce: &str) -> Message {
    let id = keys::event_id(&keys::slot(workflow), &format!("retry-{nonce}"));
    Control::RetryNow { wake }.message(id.into(), session, &format!("{workflow}.retry"), None)
}

/// What subscription filters see of a call.
pub fn unmarked_message(id: MessageId, session: &SessionId, event_type: &str, content: Option<&Document>) -> Message {
    let mut message = Message {
        message_id: Some(id),
        session_id: Some(session.clone()),
        subject: Some(event_type.into()),
        content_type: content.and_then(|content| content.content_type.as_deref()).map(Into::into),
        body: content.map_or(Body::None, |content| Body::Data(content.body.0.clone())),
        ..Message::default()
    };
    message.set_property(property::EVENT_TYPE_ID, Value::string(event_type));
    message
}

impl Message {
    /// Whether the host sends this message straight to an endpoint's source, even to a subscription. It then has no
    /// envelope, and does not expire.
    pub fn is_direct(&self) -> bool {
        self.is_timer() || self.is_for_workflow()
    }

    pub fn is_for_workflow(&self) -> bool {
        self.property(property::WORKFLOW).is_some()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallFailure {
    pub failure: Failure,
    /// Set while an operator can still repair the callee.
    pub repairable: Option<FailedEvent>,
    /// The callee is a workflow that has started.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_begun: bool,
    /// That workflow has failed after its cancellation, so only a dismissal ends it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows_cancellation: bool,
    /// As [`super::Problem::data`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<String>,
}

impl CallFailure {
    /// Of a call that has started no workflow.
    pub fn new(failure: Failure, repairable: Option<FailedEvent>) -> Self {
        Self { failure, repairable, has_begun: false, follows_cancellation: false, data: None }
    }

    /// The failed wake of a called workflow.
    pub(super) fn failed_wake(&self) -> Option<&FailedEvent> {
        self.repairable.as_ref().filter(|event| keys::slot_in(event.event_id.as_str()).is_some())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedEvent {
    pub event_id: EventId,
    pub attempts: u32,
}

impl FailedEvent {
    /// The signed message that skips this event. `mark` is [`Control::Dismiss`] or [`Control::Interrupt`], and `source`
    /// is the id of the call or the wake.
    pub fn skip(&self, mark: &Control, id: MessageId, session: &SessionId, source: &str, seal: &Seal) -> Message {
        let mut message = Message { message_id: Some(id), session_id: Some(session.clone()), ..Message::default() };
        mark.mark(&mut message);
        // The attempt that must not have happened. Zero would mean that the message has no such property.
        self.sign(&mut message, MessageType::Skip, source, self.attempts.saturating_add(1), seal);
        message
    }

    pub fn sign(&self, message: &mut Message, kind: MessageType, source: &str, attempt: u32, seal: &Seal) {
        message.set_property(property::MESSAGE_TYPE, Value::string(kind.name()));
        message.set_property(property::EVENT_ID, Value::string(self.event_id.as_str()));
        message.set_property(property::INBOX_MESSAGE_ID, Value::string(source));
        message.set_property(property::RETRY_COUNT, Value::Long(attempt.into()));
        seal.sign(message);
    }
}

/// The workflow that waits for a call's answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReturnAddress {
    source: EntityName,
    session: SessionId,
    event_type: EventType,
    /// The callee sees the call's id, which is a hash of this. An answer's id has the token itself.
    token: String,
    /// The sessions of the workflows that have called this one, directly or not. The first has no caller.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ancestors: Vec<SessionId>,
    /// The earlier call that this one repeats.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    first_call: Option<MessageId>,
    /// Without it, a sender could make the callee's endpoint send to any entity.
    signature: MessageId,
}

impl ReturnAddress {
    pub(super) fn new(
        seal: &Seal,
        source: EntityName,
        session: SessionId,
        event_type: EventType,
        token: String,
        caller: Option<&Self>,
        first_call: Option<MessageId>,
    ) -> Self {
        let ancestors = caller.into_iter().flat_map(Self::calling_sessions).cloned().collect();
        let mut address = Self { source, session, event_type, token, ancestors, first_call, signature: "".into() };
        address.signature = address.sign(seal);
        address
    }

    /// `None` unless the message is a workflow's call with a valid signature.
    pub fn of(message: &Message, seal: &Seal) -> Option<Self> {
        let Control::Call(address) = Control::of(message)? else { return None };
        // Comparing hashes reveals nothing about the signature through timing.
        let hash = |signature: &MessageId| identity::derived(&[signature.as_str()]);
        (hash(&address.signature) == hash(&address.sign(seal))).then_some(address)
    }

    pub fn call(&self) -> MessageId {
        call_id(&self.token)
    }

    pub(crate) fn first_call(&self) -> Option<&MessageId> {
        self.first_call.as_ref()
    }

    /// The source, session and type of the workflow that waits.
    pub fn workflow(&self) -> (&EntityName, &SessionId, &EventType) {
        (&self.source, &self.session, &self.event_type)
    }

    /// The session of the workflow that waits, after those of its own callers.
    pub fn calling_sessions(&self) -> impl Iterator<Item = &SessionId> {
        self.ancestors.iter().chain([&self.session])
    }

    /// A repaired call has several answers. `occasion` must differ between them.
    pub fn answer(&self, result: Result<Option<Document>, CallFailure>, occasion: &str) -> Outgoing {
        let (reply, failure) = match result {
            Ok(reply) => (reply, None),
            Err(failure) => (None, Some(failure)),
        };
        self.send(&Control::Answer { call: self.call(), failure }, reply.as_ref(), occasion)
    }

    pub(crate) fn withdraw_answer(&self, occasion: &str) -> Outgoing {
        self.send(&Control::Withdrawal, None, occasion)
    }

    fn send(&self, control: &Control, reply: Option<&Document>, occasion: &str) -> Outgoing {
        let nonce = identity::derived(&["answer", &self.token, occasion]);
        let id = keys::event_id(&keys::slot(&self.event_type), &format!("{}-{}", self.token, &nonce.as_str()[..8]));
        let event_type = format!("{}.answer", self.event_type);
        let message = control.message(id.into(), &self.session, &event_type, reply);
        Outgoing { entity: self.source.clone(), message }
    }

    fn sign(&self, seal: &Seal) -> MessageId {
        let Self { source, session, event_type, token, ancestors, first_call, .. } = self;
        let mut parts = first_call.as_ref().map_or_else(|| vec!["return"], |first| vec!["repeat", first.as_str()]);
        parts.extend([source.as_str(), session.as_str(), event_type.as_str(), token.as_str()]);
        parts.extend(ancestors.iter().map(SessionId::as_str));
        seal.sign_address(&identity::derived(&parts))
    }
}

pub(super) fn call_id(token: &str) -> MessageId {
    format!("{CALL_PREFIX}{}", &identity::derived(&["call", token]).as_str()[..CALL_HASH_LENGTH]).into()
}

/// Whether an id has the form of a workflow's call.
pub fn is_call_id(id: &MessageId) -> bool {
    let is_hash = |hash: &str| hash.len() == CALL_HASH_LENGTH && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    id.as_str().strip_prefix(CALL_PREFIX).is_some_and(is_hash)
}
