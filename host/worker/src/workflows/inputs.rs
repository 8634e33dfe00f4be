//! Stores start messages and signals, and turns them back into a function's input.

use std::sync::Arc;

use bytes::Bytes;
use sprag_core::{
    format::{self, FormatConfig},
    ids::{EventType, MessageId},
    machine::without_delivery_fields,
    message::{Body, Message, property},
    workflow::{
        Blob, Document, StoredMessage,
        control::{Control, RejectedSignal},
    },
};
use sprag_runtime::RunInput;
use sprag_store::codec;

/// The delivery's message as its sender gave it, whichever retry or resubmission has brought it.
pub(super) fn store(delivery: &RunInput, event_type: &EventType) -> Result<StoredMessage, codec::Error> {
    let first_id = delivery.message.text_property(property::INBOX_MESSAGE_ID).map(MessageId::from);
    let message = without_delivery_fields(Message::clone(&delivery.message));
    let (header, body) = codec::encode(&message)?;
    let (event_id, message_id) = match RejectedSignal::of(&message) {
        Some(original) => (original.event_id, original.message_id),
        None => (delivery.event_id.clone(), first_id.or_else(|| delivery.message_id.clone())),
    };
    Ok(StoredMessage {
        event_type: event_type.clone(),
        event_id,
        message_id,
        enqueued_at: delivery.enqueued_at,
        header: Blob(header.into()),
        body: Blob(Bytes::copy_from_slice(&body)),
    })
}

/// The input of a function for a stored message. Nothing in it depends on the delivery that replays it, except the
/// services that only a step can use.
pub(super) fn restore(
    stored: &StoredMessage,
    delivery: &RunInput,
    formats: &FormatConfig,
) -> Result<RunInput, codec::Error> {
    let message = decode(stored, delivery)?;
    let base = RunInput {
        decoded: Arc::new(format::decode(&message, formats)),
        message: Arc::new(message),
        message_id: stored.message_id.clone(),
        event_id: stored.event_id.clone(),
        event_type: stored.event_type.clone(),
        source: stored.event_id.to_string(),
        enqueued_at: stored.enqueued_at,
        ..RunInput::default()
    };
    Ok(for_delivery(&base, delivery))
}

/// A stored message's input, with the services of this delivery.
pub(super) fn for_delivery(stored: &RunInput, delivery: &RunInput) -> RunInput {
    RunInput {
        message: Arc::clone(&stored.message),
        decoded: Arc::clone(&stored.decoded),
        message_id: stored.message_id.clone(),
        event_id: stored.event_id.clone(),
        event_type: stored.event_type.clone(),
        source: stored.source.clone(),
        enqueued_at: stored.enqueued_at,
        attempt: 1,
        delivery_count: 1,
        trace: None,
        ..delivery.clone()
    }
}

pub(super) fn decode(stored: &StoredMessage, delivery: &RunInput) -> Result<Message, codec::Error> {
    codec::decode(&stored.header.0, &stored.body.0, delivery.session.as_ref().map(|session| session.as_str()))
}

/// The mark keeps the endpoint's format from looking for an envelope.
pub(super) fn with_payload(
    stored: &StoredMessage,
    delivery: &RunInput,
    payload: Document,
    mark: &Control,
) -> Result<StoredMessage, codec::Error> {
    let mut message = Message {
        content_type: payload.content_type.map(Into::into),
        body: Body::Data(payload.body.0),
        ..decode(stored, delivery)?
    };
    mark.mark(&mut message);
    let (header, body) = codec::encode(&message)?;
    Ok(StoredMessage { header: Blob(header.into()), body: Blob(Bytes::copy_from_slice(&body)), ..stored.clone() })
}

/// The body of a message that the host has sent.
pub(super) fn data_of(message: &Message) -> Option<Document> {
    let Body::Data(body) = &message.body else { return None };
    Some(Document { content_type: message.content_type.as_deref().map(str::to_owned), body: Blob(body.clone()) })
}

/// A signal without its envelope.
pub(super) fn payload(signal: &RunInput) -> Document {
    let content_type = signal.decoded.payload_content_type.as_ref().or(signal.message.content_type.as_ref());
    let body = match (&signal.decoded.payload, &signal.message.body) {
        (Some(bytes), _) | (None, Body::Data(bytes)) => bytes.clone(),
        (None, _) => sprag_runtime::body_bytes(signal).into(),
    };
    Document { content_type: content_type.map(|text| text.to_string()), body: Blob(body) }
}
