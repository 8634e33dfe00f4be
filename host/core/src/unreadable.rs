//! Messages that stand in a session for one that a connector could not read, or that its queue refuses.

use crate::{
    identity,
    ids::MessageId,
    limits::{self, MAX_METADATA_BYTES},
    message::{Body, Message, Value, property},
    outcome::clip,
};

/// Covers the encoding of a message and of each property, so that an estimate is never below the queue's own count.
const MESSAGE_MARGIN: usize = 128;
const PROPERTY_MARGIN: usize = 8;

/// Holds the place of a refused message in its session. It has no body, and only the properties that fit. Its id is
/// its own, so that the real message is no duplicate if it is sent again.
pub fn placeholder(message: &Message, reason: &str, description: &str, max_size: u64) -> Message {
    let bare = Message {
        message_id: message.message_id.as_ref().map(placeholder_id),
        session_id: message.session_id.clone(),
        first_stored_at: message.first_stored_at,
        ..Message::default()
    };
    let bare = mark(bare, reason, description);
    let with_fields = Message {
        subject: message.subject.clone(),
        content_type: message.content_type.clone(),
        correlation_id: message.correlation_id.clone(),
        reply_to: message.reply_to.clone(),
        reply_to_session_id: message.reply_to_session_id.clone(),
        ..bare.clone()
    };
    let mut placeholder = if check_size(&with_fields, max_size).is_ok() { with_fields } else { bare };

    let limit = MAX_METADATA_BYTES.min(usize::try_from(max_size).unwrap_or(usize::MAX));
    let mut size = metadata_size(&placeholder);
    let mut properties = Vec::from_iter(&message.properties);
    properties.retain(|(name, _)| ![property::EVENT_ID, property::UNREADABLE].contains(&name.as_ref()));
    properties.sort_by_cached_key(|(name, value)| property_size(name, value));
    for (name, value) in properties {
        size += property_size(name, value);
        if size > limit {
            break;
        }
        placeholder.set_property(name, value.clone());
    }
    placeholder
}

/// An id that may be the cause of the refusal is replaced by its hash.
fn placeholder_id(id: &MessageId) -> MessageId {
    let is_valid = id.as_str().len() <= identity::MAX_MESSAGE_ID && !id.as_str().contains(char::is_control);
    let id = if is_valid { id.clone() } else { identity::derived(&["placeholder", id.as_str()]) };
    format!("{id}:placeholder").into()
}

/// Says why a queue with this `max_message_size` might refuse the message.
pub fn check_size(message: &Message, max_size: u64) -> Result<(), String> {
    let metadata = metadata_size(message);
    limits::check_metadata(metadata)?;
    let size = metadata + message.body.len();
    if size as u64 > max_size {
        return Err(format!("it has about {size} bytes; `max_message_size` is {max_size}"));
    }
    Ok(())
}

/// Makes the message fail as `bad-body` in its turn.
pub fn mark(mut message: Message, reason: &str, description: &str) -> Message {
    message.set_property(property::UNREADABLE, Value::string(clip(&format!("{reason}: {description}")).as_str()));
    message
}

fn metadata_size(message: &Message) -> usize {
    let texts = [
        &message.subject,
        &message.content_type,
        &message.correlation_id,
        &message.reply_to,
        &message.reply_to_session_id,
    ];
    let ids = message.message_id.iter().map(|id| id.as_str()).chain(message.session_id.iter().map(|id| id.as_str()));
    let fields: usize = texts.into_iter().flatten().map(|text| &**text).chain(ids).map(str::len).sum();
    let properties: usize = message.properties.iter().map(|(name, value)| property_size(name, value)).sum();
    fields + properties + MESSAGE_MARGIN
}

fn property_size(name: &str, value: &Value) -> usize {
    name.len() + Body::Value(value.clone()).len() + PROPERTY_MARGIN
}
