//! Reads a delivery.

use std::{sync::Arc, time::Duration};

use lapin::{BasicProperties, types::ShortString};
use sprag_connector::{REPLY_SESSION_HEADER, is_reserved_header};
use sprag_core::{
    format::{self, Format, FormatConfig, Selector},
    ids::{MessageId, SessionId},
    message::{Body, Message, Rare, Value, property::BAREWIRE_TYPE},
    reserved_ids::mark_unverified,
    time::Timestamp,
};
use sprag_engine::{Inbound, Rejection};

use super::{
    PREFIX, ROUTING_HEADERS,
    values::{self, MAX_DEPTH},
};

/// These differ between deliveries of one message.
const DELIVERY_COUNTS: [&str; 2] = ["x-delivery-count", "x-acquired-count"];

/// Converts a delivery. One that cannot be processed is returned with a rejection.
pub fn inbound(
    exchange: &str,
    routing_key: &str,
    properties: &BasicProperties,
    body: Vec<u8>,
    session_from: Option<&Selector>,
    formats: &FormatConfig,
) -> Inbound {
    let mut message = read_properties(properties, body);
    let mut rejection = None;
    for (name, value) in properties.headers().iter().flatten() {
        if let Some(value) = values::read(value, MAX_DEPTH) {
            add_header(&mut message, name.as_str(), value);
        } else {
            let description = format!("header {:?} has more than {MAX_DEPTH} levels and was removed", name.as_str());
            rejection = Some(Rejection { reason: "UnreadableHeader".into(), description });
        }
    }
    let app_id = non_empty(properties.app_id());
    let user_id = non_empty(properties.user_id());
    for (name, value) in
        [("exchange", Some(exchange)), ("routing_key", Some(routing_key)), ("app_id", app_id), ("user_id", user_id)]
    {
        message.properties.extend(value.map(|value| (format!("{PREFIX}{name}").into(), Value::string(value))));
    }
    message.reply_to_session_id = message.text_property(REPLY_SESSION_HEADER).map(Arc::from);
    restore_barewire_headers(&mut message, properties, formats);
    mark_unverified(&mut message);
    message.first_stored_at = published_at(&message);
    match session_from.map(|selector| find_session(&message, selector, formats)).transpose() {
        Ok(session) => message.session_id = session,
        Err(description) => rejection = rejection.or(Some(Rejection { reason: "NoSessionId".into(), description })),
    }
    Inbound { message: message.into(), rejection }
}

/// RabbitMQ's timestamp interceptor sets the property, in whole seconds, and the header `timestamp_in_ms`. A header
/// that disagrees with the property was copied from another message.
fn published_at(message: &Message) -> Option<Timestamp> {
    let second = message.rare.as_ref()?.creation_time?;
    let exact = message.property("timestamp_in_ms").and_then(Value::as_i64);
    Some(exact.filter(|millis| millis / 1_000 == second.0 / 1_000).map_or(second, Timestamp))
}

fn non_empty(text: &Option<ShortString>) -> Option<&str> {
    text.as_ref().map(ShortString::as_str).filter(|text| !text.is_empty())
}

fn read_properties(properties: &BasicProperties, body: Vec<u8>) -> Message {
    let rare = Rare {
        content_encoding: non_empty(properties.content_encoding()).map(Arc::from),
        creation_time: properties.timestamp().and_then(values::read_time),
        priority: *properties.priority(),
        ..Rare::default()
    };
    // An expiration of 0 asks for immediate delivery, which has happened.
    let expiration = non_empty(properties.expiration()).and_then(|text| text.parse().ok()).filter(|time| *time > 0);
    Message {
        message_id: non_empty(properties.message_id()).map(MessageId::from),
        subject: non_empty(properties.kind()).map(Arc::from),
        content_type: non_empty(properties.content_type()).map(Arc::from),
        correlation_id: non_empty(properties.correlation_id()).map(Arc::from),
        reply_to: non_empty(properties.reply_to()).map(Arc::from),
        time_to_live: expiration.map(Duration::from_millis),
        body: Body::Data(body.into()),
        rare: (rare != Rare::default()).then(|| Box::new(rare)),
        ..Message::default()
    }
}

fn add_header(message: &mut Message, name: &str, value: Value) {
    let is_reserved = is_reserved_header(name, &value) || ROUTING_HEADERS.contains(&name) || name.starts_with(PREFIX);
    if is_reserved {
        message.set_property(&format!("{PREFIX}header.{name}"), value);
    } else if !DELIVERY_COUNTS.contains(&name) {
        message.set_property(name, value);
    }
}

/// BareWire moves these headers into AMQP properties. They must override its envelope, whose id changes each time the
/// message is published again. Without an envelope, its messages are plain ones.
fn restore_barewire_headers(message: &mut Message, properties: &BasicProperties, formats: &FormatConfig) {
    if formats.format.map_or_else(|| has_barewire_envelope(message), |format| format == Format::BareWire) {
        for (name, value) in [("message-id", properties.message_id()), (BAREWIRE_TYPE, properties.kind())] {
            if let Some(value) = non_empty(value) {
                message.properties.entry(name.into()).or_insert_with(|| Value::string(value));
            }
        }
    }
}

/// BareWire can also write MassTransit's envelope. MassTransit sets no `type` property, and it and the other writers of
/// that envelope repeat its id in `message_id`.
fn has_barewire_envelope(message: &Message) -> bool {
    let content_type = message.content_type.as_deref().unwrap_or_default();
    let has_other_id = |id: &MessageId| {
        let normalize = |id: &MessageId| id.as_str().replace('-', "").to_ascii_lowercase();
        let in_envelope = format::decode(message, &FormatConfig::default()).deduplication_id;
        in_envelope.is_some_and(|other| normalize(&other) != normalize(id))
    };
    content_type.starts_with("application/vnd.barewire")
        || (content_type.starts_with("application/vnd.masstransit")
            && message.subject.is_some()
            && message.message_id.as_ref().is_some_and(has_other_id))
}

fn find_session(message: &Message, selector: &Selector, formats: &FormatConfig) -> Result<SessionId, String> {
    let id = selector.find(message, formats);
    id.map(SessionId::from).map_err(|problem| format!("cannot read `session_from` ({selector}): {problem}"))
}
