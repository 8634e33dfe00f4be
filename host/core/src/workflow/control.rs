//! The messages that the host sends for workflows. They go straight to an endpoint's source, as timers do.

use serde::{Deserialize, Serialize};

use super::{keys, protocol::Document};
use crate::{
    identity,
    ids::{EntityName, EventId, EventType, MessageId, SessionId},
    message::{Body, Message, Value, property},
    outcome::Failure,
    run::Outgoing,
    seal::Seal,
};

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
    /// A kept signal that the function has refused. It becomes a dead letter.
    Rejected(Failure),
    /// The start message of a restarted workflow. It is only stored.
    Restarted,
}

impl Control {
    /// `None` for an ordinary message, also if its sender has set the property to anything else.
    pub fn of(message: &Message) -> Option<Self> {
        serde_json::from_str(message.text_property(property::WORKFLOW)?).ok()
    }

    /// Whether its message is for the one workflow that its id names.
    pub fn is_for_slot(&self) -> bool {
        matches!(self, Self::Wake { .. } | Self::Answer { .. } | Self::Withdrawal)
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
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedEvent {
    pub event_id: EventId,
    pub attempts: u32,
}

/// The workflow that waits for a call's answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReturnAddress {
    source: EntityName,
    session: SessionId,
    event_type: EventType,
    /// The callee sees the call's id, which is a hash of this. An answer's id has the token itself.
    token: String,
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
    ) -> Self {
        let mut address = Self { source, session, event_type, token, signature: "".into() };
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
        let Self { source, session, event_type, token, .. } = self;
        let parts = ["return", source.as_str(), session.as_str(), event_type.as_str(), token];
        seal.sign_address(&identity::derived(&parts))
    }
}

pub(super) fn call_id(token: &str) -> MessageId {
    format!("call-{}", &identity::derived(&["call", token]).as_str()[..24]).into()
}
