//! Reads a record.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use serde::de::IgnoredAny;
use sprag_connector::{REPLY_SESSION_HEADER, is_reserved_header};
use sprag_core::{
    format::{self, scalar_text},
    limits,
    message::{Body, Message, Value, property},
    reserved_ids::mark_unverified,
};
use sprag_engine::{Inbound, Rejection};

use super::{
    CONTENT_TYPE_HEADER, CORRELATION_HEADER, ID_HEADER, PREFIX, REPLY_TO_HEADER, TOMBSTONE, TYPE_HEADER, identifier,
};
use crate::{
    client::{Header, Partition, Record},
    options::SourceOptions,
};

/// The type of a tombstone that has no other.
const TOMBSTONE_TYPE: &str = "Tombstone";
/// The reason that the engines give.
const TOO_LARGE: &str = "MessageSizeExceeded";
const SCHEMA_ID: &str = "kafka.schema_id";
/// No queue accepts more, so a dead letter keeps no larger value.
const MAX_VALUE_BYTES: usize = 100 << 20;
/// Covers the encoding of a message's fields, so that this check comes before the queue's own.
const SIZE_MARGIN: usize = 128;

/// A dead letter's reason, and what is wrong.
type Fault = (&'static str, String);

/// Converts a record. One that cannot be processed is returned with the reason for dead-lettering it.
/// `partitioner` returns the partition to which a key is published.
pub(crate) fn inbound(
    record: Record,
    generation: u32,
    options: &SourceOptions,
    partitioner: &dyn Fn(&[u8]) -> Partition,
) -> Inbound {
    let Record { partition, offset, timestamp, key, value, headers, .. } = record;
    let topic = &options.topic;
    let mut record_id = format!("{topic}-{partition}@{offset}");
    if generation > 0 {
        record_id += &format!(".{generation}");
    }
    let mut message = Message { first_stored_at: timestamp, ..Message::default() };
    let header_fault = add_headers(&mut message, headers).err();
    read_standard_headers(&mut message, &record_id);
    message.set_property("kafka.topic", Value::string(topic.as_str()));
    message.set_property("kafka.partition", Value::Int(partition));
    message.set_property("kafka.offset", Value::Long(offset));
    message.properties.extend(timestamp.map(|at| ("kafka.timestamp".into(), Value::Long(at.0))));
    let value_fault = set_value(&mut message, value).err();
    mark_unverified(&mut message);
    // A record without a key has a session of its own, so it waits for no other record.
    let mut session = identifier::from_bytes(key.as_deref().unwrap_or(record_id.as_bytes()));
    if options.partitions.is_some() && key.as_ref() != Some(&identifier::to_bytes(&session)) {
        session = name_for_cell(&session, |key| partitioner(key) == partition);
    }
    message.properties.extend(key.map(|key| ("kafka.key".into(), text_or_binary(key))));
    let session_fault = set_session(&mut message, session, options).err();

    let fault = header_fault.or(value_fault).or_else(|| check_size(&message, options).err());
    let fault = fault.or_else(|| check_readable(&message, options).err()).or(session_fault);
    let rejection = fault.map(|(reason, problem)| Rejection {
        reason: reason.to_owned(),
        description: format!("topic {topic}, partition {partition}, offset {offset}: {problem}"),
    });
    Inbound { message: message.into(), rejection }
}

fn text_or_binary(bytes: Bytes) -> Value {
    match str::from_utf8(&bytes) {
        Ok(text) => Value::string(text),
        Err(_) => Value::Binary(bytes),
    }
}

/// The last of repeated headers is the property, as in Java's `lastHeader`. Another property lists them all.
fn add_headers(message: &mut Message, headers: Option<Vec<Header>>) -> Result<(), Fault> {
    let headers = headers.ok_or(("UnreadableHeader", "its headers cannot be parsed".to_owned()))?;
    let mut by_name: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for (name, value) in headers {
        by_name.entry(name).or_default().push(value.map_or(Value::Null, text_or_binary));
    }
    for (name, values) in by_name {
        let last = values.last().cloned().expect("a name has at least one value");
        if values.len() > 1 {
            message.set_property(&format!("{PREFIX}headers.{name}"), Value::List(values));
        }
        if is_reserved_header(&name, &last) || name.starts_with(PREFIX) {
            message.set_property(&format!("{PREFIX}header.{name}"), last);
        } else {
            message.set_property(&name, last);
        }
    }
    Ok(())
}

fn read_standard_headers(message: &mut Message, record_id: &str) {
    let text = |name: &str| message.property(name).and_then(scalar_text).map(Arc::<str>::from);
    let id = match message.property(ID_HEADER) {
        Some(Value::String(text)) if !text.trim().is_empty() => Some(identifier::from_bytes(text.as_bytes())),
        Some(Value::Binary(bytes)) => Some(identifier::from_bytes(bytes)),
        _ => None,
    };
    let subject = text(TYPE_HEADER);
    let correlation_id = text(CORRELATION_HEADER);
    // A handler's type outranks the envelope headers that it has copied, as it does in a queue.
    if let Some(event_type) = subject.as_deref().filter(|_| message.property(property::HOP_COUNT).is_some()) {
        message.properties.entry(property::EVENT_TYPE_ID.into()).or_insert(Value::string(event_type));
    }
    // With `id_from = "kafka.id"`, an endpoint ignores a header `id` that does not identify its record.
    message.properties.extend(id.is_some().then(|| ("kafka.id".into(), Value::string(record_id))));
    message.message_id = Some(id.as_deref().unwrap_or(record_id).into());
    message.subject = subject;
    message.correlation_id = correlation_id;
    message.content_type = take_text(message, CONTENT_TYPE_HEADER);
    message.reply_to = take_text(message, REPLY_TO_HEADER);
    message.reply_to_session_id = take_text(message, REPLY_SESSION_HEADER);
}

/// Removes the property, so that a handler that copies its properties does not apply it to another message.
fn take_text(message: &mut Message, name: &str) -> Option<Arc<str>> {
    let text = message.property(name).and_then(scalar_text)?;
    message.properties.remove(name);
    Some(text.into())
}

fn set_value(message: &mut Message, value: Option<Bytes>) -> Result<(), Fault> {
    message.body = Body::Data(Bytes::new());
    let Some(mut value) = value else {
        message.set_property(TOMBSTONE, Value::Bool(true));
        if message.subject.is_none() && message.property("ce_type").is_none() {
            message.subject = Some(TOMBSTONE_TYPE.into());
        }
        return Ok(());
    };
    if value.len() > MAX_VALUE_BYTES {
        return Err((TOO_LARGE, format!("its value has {} bytes, and is only in Kafka", value.len())));
    }
    if let Some((schema_id, payload)) = schema_registry_frame(&value) {
        message.set_property(SCHEMA_ID, Value::Int(schema_id));
        // Other values that begin with a zero byte, such as Java's integers, must stay whole.
        if is_json_document(payload) {
            value = value.slice_ref(payload);
        }
    }
    message.body = Body::Data(value);
    Ok(())
}

/// Schema Registry's serializers write a zero byte and the schema's id, which is positive, before the payload.
fn schema_registry_frame(value: &[u8]) -> Option<(i32, &[u8])> {
    let (id, payload) = value.strip_prefix(&[0])?.split_first_chunk()?;
    let id = i32::from_be_bytes(*id);
    (id > 0).then_some((id, payload))
}

fn is_json_document(bytes: &[u8]) -> bool {
    matches!(bytes.trim_ascii_start().first(), Some(b'{' | b'[')) && serde_json::from_slice::<IgnoredAny>(bytes).is_ok()
}

/// Numbers a session that Sprag has named, so that replies and other messages for it are published to this cell.
fn name_for_cell(session: &str, is_in_partition: impl Fn(&[u8]) -> bool) -> String {
    let mut names = (0_u64..).map(|number| identifier::from_bytes(format!("{session}#{number}").as_bytes()));
    names.find(|name| is_in_partition(&identifier::to_bytes(name))).expect("every partition gets some keys")
}

fn set_session(message: &mut Message, key_session: String, options: &SourceOptions) -> Result<(), Fault> {
    // A dead letter has it too, so that erasing the session finds it.
    message.session_id = Some(key_session.into());
    let Some(selector) = &options.session_from else { return Ok(()) };
    match selector.find(message, &options.formats) {
        Ok(session) => {
            message.session_id = Some(identifier::from_bytes(session.as_bytes()).into());
            Ok(())
        }
        Err(problem) => {
            // Replaying the dead letter must not run it in the wrong session.
            message.session_id = None;
            let problem = undecodable_schema(message).unwrap_or(problem);
            Err(("NoSessionId", format!("cannot read `session_from` ({selector}): {problem}")))
        }
    }
}

fn check_size(message: &Message, options: &SourceOptions) -> Result<(), Fault> {
    let properties = message.properties.iter().map(|(name, value)| name.len() + Body::Value(value.clone()).len() + 8);
    let texts = [
        &message.subject,
        &message.content_type,
        &message.correlation_id,
        &message.reply_to,
        &message.reply_to_session_id,
    ];
    let ids = message.message_id.iter().map(|id| id.as_str()).chain(message.session_id.iter().map(|id| id.as_str()));
    let fields: usize = texts.into_iter().flatten().map(|text| &**text).chain(ids).map(str::len).sum();
    let metadata = properties.sum::<usize>() + fields + SIZE_MARGIN;
    limits::check_metadata(metadata).map_err(|problem| (TOO_LARGE, problem))?;
    let size = metadata + message.body.len();
    let limit = options.max_message_size;
    if size as u64 > limit {
        return Err((TOO_LARGE, format!("it has about {size} bytes; `max_message_size` is {limit}")));
    }
    Ok(())
}

/// A record without a type is readable unless `type_from` promises one, because a handler can claim all types.
fn check_readable(message: &Message, options: &SourceOptions) -> Result<(), Fault> {
    let decoded = format::decode(message, &options.formats);
    if let Some(problem) = decoded.malformed {
        return Err(("UnreadableRecord", problem));
    }
    if decoded.event_types.first().is_some_and(|name| !name.as_str().is_empty()) {
        return Ok(());
    }
    if let Some(problem) = undecodable_schema(message) {
        return Err(("UnreadableRecord", format!("it has no type, and {problem}")));
    }
    let Some(selector) = &options.formats.type_from else { return Ok(()) };
    let problem = selector.find(message, &options.formats).err().unwrap_or_default();
    Err(("UnreadableRecord", format!("cannot read `type_from` ({selector}): {problem}")))
}

/// Explains a value that still has Schema Registry's framing.
fn undecodable_schema(message: &Message) -> Option<String> {
    let Body::Data(value) = &message.body else { return None };
    let (schema_id, _) = schema_registry_frame(value)?;
    Some(format!("its value is Avro or Protobuf of Schema Registry's schema {schema_id}, which Sprag cannot decode"))
}
