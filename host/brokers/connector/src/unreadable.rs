//! Keeps a session from continuing without a message that its source could not read or store.

use std::sync::Arc;

use sprag_core::{
    limits::MAX_METADATA_BYTES,
    message::{Body, Message, Value, property},
    outcome::clip,
};
use sprag_engine::{Inbound, Rejection};

/// The reason that the engines give for a message over a queue's `max_message_size`.
pub const TOO_LARGE: &str = "MessageSizeExceeded";
/// Covers the encoding of a message and of each property, so that an estimate is never below the queue's own count.
const MESSAGE_MARGIN: usize = 128;
const PROPERTY_MARGIN: usize = 8;

/// Adds a converted message to a batch. If it was rejected and has a session, it is queued with a mark instead, so that
/// it fails in its turn and blocks the session. One that the queue would refuse stays a dead letter, and a
/// [`placeholder`] is queued for it.
pub fn push_in_order(batch: &mut Vec<Inbound>, inbound: Inbound, max_size: u64) {
    let (Some(rejection), Some(_)) = (&inbound.rejection, &inbound.message.session_id) else {
        return batch.push(inbound);
    };
    let marked = mark(Message::clone(&inbound.message), rejection);
    if rejection.reason != TOO_LARGE && check_size(&marked, max_size).is_ok() {
        batch.push(Inbound { message: Arc::new(marked), rejection: None });
    } else {
        batch.push(placeholder(&inbound.message, rejection, max_size));
        batch.push(inbound);
    }
}

/// Holds the place of an oversized message in its session. It has no body, and only the properties that fit. Its id is
/// its own, so that the real message is no duplicate if it is sent again.
pub fn placeholder(message: &Message, rejection: &Rejection, max_size: u64) -> Inbound {
    let bare = Message {
        message_id: message.message_id.as_ref().map(|id| format!("{id}:placeholder").into()),
        session_id: message.session_id.clone(),
        first_stored_at: message.first_stored_at,
        ..Message::default()
    };
    let bare = mark(bare, rejection);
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
    Inbound { message: Arc::new(placeholder), rejection: None }
}

/// Says why a queue with this `max_message_size` might refuse the message.
pub fn check_size(message: &Message, max_size: u64) -> Result<(), String> {
    let metadata = metadata_size(message);
    sprag_core::limits::check_metadata(metadata)?;
    let size = metadata + message.body.len();
    if size as u64 > max_size {
        return Err(format!("it has about {size} bytes; `max_message_size` is {max_size}"));
    }
    Ok(())
}

fn mark(mut message: Message, Rejection { reason, description }: &Rejection) -> Message {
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

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_SIZE: u64 = 1_024;

    fn pushed(reason: &str, change: impl FnOnce(&mut Message)) -> Vec<Inbound> {
        let mut message = Message {
            message_id: Some("m".into()),
            session_id: Some("s".into()),
            body: Body::Data("body".into()),
            ..Message::default()
        };
        change(&mut message);
        let rejection = Some(Rejection { reason: reason.to_owned(), description: "why".to_owned() });
        let mut batch = Vec::new();
        push_in_order(&mut batch, Inbound { message: Arc::new(message), rejection }, MAX_SIZE);
        batch
    }

    #[test]
    fn an_unreadable_message_is_queued_whole_if_its_session_is_known() {
        let [queued] = &pushed("UnreadableRecord", |_| {})[..] else { panic!("expected one message") };
        assert_eq!((&queued.rejection, queued.message.body.len()), (&None, 4));
        assert_eq!(queued.message.text_property(property::UNREADABLE), Some("UnreadableRecord: why"));

        let [letter] = &pushed("NoSessionId", |it| it.session_id = None)[..] else { panic!("expected one message") };
        assert!(letter.rejection.is_some());
    }

    #[test]
    fn a_placeholder_fits_whichever_part_is_too_large() {
        let changes: [fn(&mut Message); 3] = [
            |message| message.body = Body::Data(vec![0; 2_000].into()),
            |message| message.set_property("large", Value::string("x".repeat(2_000))),
            |message| message.subject = Some("x".repeat(2_000).into()),
        ];
        for (change, reason) in changes.into_iter().flat_map(|it| [(it, TOO_LARGE), (it, "UnreadableRecord")]) {
            let batch = pushed(reason, |message| {
                message.set_property("small", Value::Int(1));
                change(message);
            });
            let [placeholder, letter] = &batch[..] else { panic!("expected two messages: {batch:?}") };
            assert_eq!((&placeholder.rejection, check_size(&placeholder.message, MAX_SIZE)), (&None, Ok(())));
            assert_eq!(placeholder.message.message_id, Some("m:placeholder".into()));
            assert_eq!(placeholder.message.property("small"), Some(&Value::Int(1)));
            assert!(letter.rejection.is_some() && !letter.message.body.is_empty());
        }
    }
}
