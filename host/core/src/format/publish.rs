//! A published message, prepared for the format writers.

use bytes::Bytes;

use super::{Decoded, ids::guid, input::scalar_text, json};
use crate::{
    ids::{EndpointName, EntityName, EventType, MessageId},
    message::{Body, Message, Value, property},
    time::Timestamp,
};

/// The name in BareWire and Wolverine.
pub(super) const CONVERSATION_ID: &str = "conversation-id";
pub(super) const NSERVICEBUS_CONVERSATION_ID: &str = "NServiceBus.ConversationId";
/// An envelope can hold a correlation id of any length; an AMQP header should not.
const MAX_CORRELATION_BYTES: usize = 128;

/// The circumstances in which a handler published a message.
#[derive(Debug, Clone, Copy)]
pub struct PublishContext<'a> {
    pub endpoint: &'a EndpointName,
    pub entity: &'a EntityName,
    pub now: Timestamp,
    /// The message that was being handled, and its decoded form.
    pub cause: &'a Message,
    pub decoded_cause: &'a Decoded,
}

/// A message being rewritten, with the id, type and payload that the handler gave it.
pub(super) struct Output<'a> {
    pub(super) message: &'a mut Message,
    pub(super) context: &'a PublishContext<'a>,
    pub(super) id: MessageId,
    pub(super) event_type: EventType,
    pub(super) payload: Bytes,
    /// The handler has called `reply`.
    pub(super) is_reply: bool,
}

impl<'a> Output<'a> {
    pub(super) fn new(
        message: &'a mut Message,
        context: &'a PublishContext<'a>,
        is_reply: bool,
    ) -> Result<Self, String> {
        let id = message.message_id.clone().ok_or("the message has no id")?;
        let event_type = message.event_type();
        if event_type.as_str().trim().is_empty() {
            return Err("the message has no event type".into());
        }
        let payload = match &message.body {
            Body::None => Bytes::new(),
            Body::Data(bytes) => bytes.clone(),
            _ => return Err("the body is not a single data section".into()),
        };
        if message.correlation_id.is_none() {
            let inherited = context.decoded_cause.correlation_id.clone().or(context.cause.correlation_id.clone());
            message.correlation_id = inherited
                .filter(|id| !id.trim().is_empty())
                .map(|id| if id.len() > MAX_CORRELATION_BYTES { guid(&id).into() } else { id });
        }
        Ok(Self { message, context, id, event_type, payload, is_reply })
    }

    /// Splits an event type that lists its base types after semicolons. The first one becomes the message's type.
    pub(super) fn split_types(&mut self) -> Result<Vec<String>, String> {
        let types = Vec::from_iter(self.event_type.as_str().split(';').map(|name| name.trim().to_owned()));
        if types.iter().any(String::is_empty) {
            return Err(format!("the list of types {:?} has an empty entry", self.event_type));
        }
        if let [first, _, ..] = &types[..] {
            self.set_type(first);
        }
        Ok(types)
    }

    pub(super) fn set_type(&mut self, name: &str) {
        self.event_type = name.into();
        self.message.subject = Some(name.into());
        self.set(property::EVENT_TYPE_ID, name);
    }

    pub(super) fn set(&mut self, name: &str, value: impl ToString) {
        self.message.set_property(name, Value::string(value.to_string()));
    }

    /// Sets a property unless the handler did.
    pub(super) fn set_default(&mut self, name: &str, value: impl ToString) {
        if self.message.property(name).is_none() {
            self.set(name, value);
        }
    }

    pub(super) fn set_envelope(&mut self, envelope: String, content_type: &str) -> Result<(), String> {
        json::check_size(envelope.as_bytes())?;
        self.message.body = Body::Data(envelope.into());
        self.message.content_type = Some(content_type.into());
        Ok(())
    }

    /// Replaces the message id with its GUID.
    pub(super) fn assign_guid(&mut self) -> String {
        let id = guid(self.id.as_str());
        self.message.message_id = Some(id.as_str().into());
        id
    }

    /// The content type, which defaults to JSON.
    pub(super) fn ensure_content_type(&mut self) -> String {
        self.message.content_type.get_or_insert_with(|| json::CONTENT_TYPE.into()).to_string()
    }

    /// The correlation id, which defaults to the conversation id.
    pub(super) fn ensure_correlation_id(&mut self) -> String {
        let conversation = self.conversation_id();
        self.message.correlation_id.get_or_insert_with(|| conversation.into()).to_string()
    }

    /// The payload for consumers that always deserialize an object. An empty body is an event without fields.
    pub(super) fn json_payload(&self) -> Result<&str, String> {
        if self.payload.is_empty() { Ok("{}") } else { json::validate(&self.payload) }
    }

    /// The id of the handled message, which is the same when a retry is handled.
    pub(super) fn cause_id(&self) -> Option<&str> {
        let PublishContext { cause, decoded_cause, .. } = self.context;
        (decoded_cause.deduplication_id.as_ref().map(MessageId::as_str))
            .or(cause.text_property(property::INBOX_MESSAGE_ID))
            .or(cause.message_id.as_ref().map(MessageId::as_str))
    }

    /// The first of these names that the handled message has as a member of its envelope or as a property.
    pub(super) fn cause_value(&self, names: &[&str]) -> Option<String> {
        let PublishContext { cause, decoded_cause, .. } = self.context;
        names.iter().find_map(|name| scalar_text(decoded_cause.attributes.get(*name).or(cause.property(name))?))
    }

    /// Continues the handled message's conversation in any framework, or starts one.
    pub(super) fn conversation_id(&self) -> String {
        self.cause_value(&[NSERVICEBUS_CONVERSATION_ID, CONVERSATION_ID, "conversationId", "ConversationId"])
            .unwrap_or_else(|| guid(self.cause_id().unwrap_or(self.id.as_str())))
    }
}

/// A property value as a member of an envelope.
pub(super) fn json_value(value: &Value) -> serde_json::Value {
    match value {
        Value::Bool(flag) => (*flag).into(),
        Value::Long(number) => (*number).into(),
        Value::Ulong(number) => (*number).into(),
        Value::Double(number) => (*number).into(),
        Value::String(text) => (**text).into(),
        Value::Timestamp(time) => time.to_string().into(),
        Value::Binary(bytes) => base64::Engine::encode(&base64::prelude::BASE64_STANDARD, bytes).into(),
        other => scalar_text(other).into(),
    }
}
