//! Reads a record.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use sprag_connector::{REPLY_SESSION_HEADER, TOO_LARGE, check_size, is_reserved_header};
use sprag_core::{
    format::{
        self, Format, Selector,
        kafka::{KEY, KEY_SESSION},
        scalar_text,
    },
    message::{Body, Message, Value, property},
    reserved_ids::mark_unverified,
};
use sprag_engine::{Inbound, Rejection};

use super::{
    CONTENT_TYPE_HEADER, CORRELATION_HEADER, ID_HEADER, PREFIX, REPLY_TO_HEADER, TYPE_HEADER, copied_type,
    headers::{HeaderEncoding, text_or_binary},
    identifier, key,
    schemas::{Schemas, split_id},
    value,
};
use crate::{
    client::{Header, Partition, Record},
    error::Error,
    json::Members,
    naming::{KeyFormat, Naming},
    options::SourceOptions,
    registry::RecordPart,
};

pub(crate) const KEY_JSON: &str = "kafka.key_json";
/// No queue accepts more, so a dead letter keeps no larger value.
const MAX_VALUE_BYTES: usize = 100 << 20;

/// A dead letter's reason, and what is wrong.
type Fault = (&'static str, String);

/// Converts one batch of records.
pub(crate) struct Decoder<'a> {
    options: &'a SourceOptions,
    pub(crate) schemas: Schemas,
    key_format: KeyFormat,
    /// Must be stored with the batch.
    pub(crate) naming: Naming,
    /// Whether a record has kept a session that a new endpoint might not give it.
    pub(crate) has_kept_session: bool,
}

impl<'a> Decoder<'a> {
    /// Fails if the records must wait: for their schemas, or for a setting that keeps their sessions.
    pub(crate) async fn new(records: &[Record], mut naming: Naming, options: &'a SourceOptions) -> Result<Self, Error> {
        let is_implied = options.is_from_kafka_connect() || options.decodes_values();
        let is_key_session = options.session_from.is_none();
        if is_key_session && options.key_format.is_none() && key::are_unframed_binary(records) {
            naming.decodes_keys.get_or_insert(false);
        }
        let key_format = match options.key_format {
            Some(format) => format,
            None if is_key_session && naming.decodes_keys == Some(false) => KeyFormat::Raw,
            None if is_implied || options.key_field().is_some() => KeyFormat::Decoded,
            None => KeyFormat::Raw,
        };
        let mut has_kept_session = false;
        if key_format == KeyFormat::Raw && is_key_session && records.iter().any(key::is_encoded) {
            if options.key_format.is_none() && naming.decodes_keys == Some(true) {
                return Err(Error::Refused(format!(
                    "the keys of {:?} were decoded until now, and would move to other sessions, so reading has \
                     stopped; restore `format`, `key_format` or `schema_registry`, or set `key_format = \"raw\"`",
                    options.topic
                )));
            }
            naming.decodes_keys = Some(false);
            has_kept_session = options.key_format.is_none() && is_implied;
        }
        naming.decodes_session_headers |= options.key_format == Some(KeyFormat::Decoded);
        let mut parts = Vec::from_iter(options.decodes_values().then_some(RecordPart::Value));
        parts.extend((key_format == KeyFormat::Decoded).then_some(RecordPart::Key));
        let schemas = Schemas::load(records, &parts, options).await?;
        Ok(Self { options, schemas, key_format, naming, has_kept_session })
    }

    /// A record that cannot be processed is returned with a rejection. `partitioner` returns the
    /// partition to which a key is published.
    pub(crate) fn convert(
        &mut self,
        record: &Record,
        generation: u32,
        partitioner: &dyn Fn(&[u8]) -> Partition,
    ) -> Inbound {
        let Record { partition, offset, timestamp, .. } = *record;
        let options = self.options;
        let topic = &options.topic;
        let mut record_id = format!("{topic}-{partition}@{offset}");
        if generation > 0 {
            record_id += &format!(".{generation}");
        }
        let mut message = Message { first_stored_at: timestamp, ..Message::default() };
        let headers = record.headers.as_deref().unwrap_or_default();
        let expects_amqp = options.formats.format == Some(Format::EventHubs) && record.key.is_none();
        let encoding = HeaderEncoding::detect(headers, expects_amqp, |name| must_be_text(name, options));
        self.add_headers(&mut message, headers, &encoding);
        read_standard_headers(&mut message, &record_id);
        message.set_property("kafka.topic", Value::string(topic.as_str()));
        message.set_property("kafka.partition", Value::Int(partition));
        message.set_property("kafka.offset", Value::Long(offset));
        message.properties.extend(timestamp.map(|at| ("kafka.timestamp".into(), Value::Long(at.0))));
        let value_fault = self.set_value(&mut message, record).err();
        copied_type::remove_copies(&mut message, &record_id, &options.formats);
        mark_unverified(&mut message);
        let decoded_key = self.set_key(&mut message, record);
        let session = match &decoded_key {
            Ok(Some(key)) if key.json != "null" => identifier::from_bytes(key.session.as_bytes()),
            _ => self.raw_session(&message, record, &record_id, &encoding, partitioner),
        };
        let key_fault = decoded_key.err();
        let session_fault = set_session(&mut message, &session, options).err();
        if key_fault.is_some() {
            // Replaying the dead letter must not run it in the wrong session.
            message.session_id = None;
        }
        self.note_key_session(&mut message, record, &session);

        let fault = record.headers.is_none().then(|| ("UnreadableHeader", "its headers cannot be parsed".to_owned()));
        let size_fault = || check_size(&message, options.max_message_size).err().map(|problem| (TOO_LARGE, problem));
        let fault = fault.or(value_fault).or(key_fault).or_else(size_fault);
        let fault = fault.or_else(|| check_readable(&message, options).err()).or(session_fault);
        let rejection = fault.map(|(reason, problem)| Rejection {
            reason: reason.to_owned(),
            description: format!("topic {topic}, partition {partition}, offset {offset}: {problem}"),
        });
        Inbound { message: message.into(), rejection }
    }

    /// Lets the messages that stay in the key's `session` be published with that key.
    fn note_key_session(&mut self, message: &mut Message, record: &Record, session: &str) {
        let Some(selected) = &message.session_id else { return };
        let decoded = message.text_property(KEY_JSON).filter(|json| *json != "null");
        let is_of_key = selected.as_str() == session && decoded.is_none_or(|json| selects_key(json, self.options));
        if self.key_format != KeyFormat::Raw {
            self.naming.has_decoded_sessions =
                self.naming.has_decoded_sessions.max(Some(is_of_key && decoded.is_some()));
        }
        let differs = || record.key.as_ref().is_some_and(|key| *key != identifier::to_bytes(session));
        if is_of_key && (self.options.may_decode_keys() || differs()) {
            message.set_property(KEY_SESSION, Value::string(session));
        }
    }

    /// The last of repeated headers is the property, as in Java's `lastHeader`. Another property lists them all.
    fn add_headers(&mut self, message: &mut Message, headers: &[Header], encoding: &HeaderEncoding) {
        let mut by_name: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
        for (name, value) in headers {
            let value = value.as_ref().map_or(Value::Null, |bytes| self.header_value(name, bytes, encoding));
            by_name.entry(name).or_default().push(value);
        }
        for (name, values) in by_name {
            let last = values.last().cloned().expect("a name has at least one value");
            if values.len() > 1 {
                message.set_property(&format!("{PREFIX}headers.{name}"), Value::List(values));
            }
            if is_reserved_header(name, &last) || name.starts_with(PREFIX) {
                message.set_property(&format!("{PREFIX}header.{name}"), last);
            } else {
                message.set_property(name, last);
            }
        }
    }

    /// A header stays encoded if the topic's sessions or ids were taken from that form.
    fn header_value(&mut self, name: &str, bytes: &Bytes, encoding: &HeaderEncoding) -> Value {
        let raw = text_or_binary(bytes);
        let Some(decoded) = encoding.decode(name, bytes) else { return raw };
        let selects = |selector: Option<&Selector>| {
            raw.as_str().is_some() && selector.is_some_and(|selector| reads_header(selector, name))
        };
        if !self.naming.decodes_session_headers && selects(self.options.session_from.as_ref()) {
            self.has_kept_session |= self.options.key_format.is_none();
            return raw;
        }
        let is_cloud_event_id = raw.as_str().is_some() && ["ce_id", "ce_source"].contains(&name);
        let is_id = name == ID_HEADER || is_cloud_event_id || selects(self.options.formats.id_from.as_ref());
        if is_id && !self.naming.decodes_id_headers { raw } else { decoded }
    }

    fn set_value(&self, message: &mut Message, record: &Record) -> Result<(), Fault> {
        if let Some(value) = record.value.as_ref().filter(|value| value.len() > MAX_VALUE_BYTES) {
            message.body = Body::Data(Bytes::new());
            return Err((TOO_LARGE, format!("its value has {} bytes, and is only in Kafka", value.len())));
        }
        value::read(message, record, &self.schemas, self.options).map_err(|problem| ("UnreadableRecord", problem))
    }

    /// A key that cannot be decoded is a fault only if the session depends on it.
    fn set_key(&mut self, message: &mut Message, record: &Record) -> Result<Option<key::DecodedKey>, Fault> {
        message.properties.extend(record.key.as_ref().map(|key| (KEY.into(), text_or_binary(key))));
        let is_key_session = self.options.session_from.is_none();
        match key::decode(record, self.key_format, &self.schemas) {
            Ok(Some(key)) => {
                message.set_property(KEY_JSON, Value::string(key.json.as_str()));
                if is_key_session {
                    self.naming.decodes_keys = Some(true);
                }
                Ok(Some(key))
            }
            Err(problem) if is_key_session || self.options.key_field().is_some() => {
                Err(("UnreadableRecord", format!("cannot decode its key: {problem}")))
            }
            Ok(None) | Err(_) => Ok(None),
        }
    }

    /// The session for a key that is not decoded, or is missing or null.
    fn raw_session(
        &mut self,
        message: &Message,
        record: &Record,
        record_id: &str,
        encoding: &HeaderEncoding,
        partitioner: &dyn Fn(&[u8]) -> Partition,
    ) -> String {
        let options = self.options;
        let session = match (message.text_property(KEY_JSON), &record.key) {
            (None, Some(key)) => identifier::from_bytes(key),
            _ if self.orders_by_partition(encoding) => {
                identifier::from_bytes(format!("{}-{}", options.topic, record.partition).as_bytes())
            }
            // It has a session of its own, so it waits for no other record.
            _ => identifier::from_bytes(record_id.as_bytes()),
        };
        if options.partitions.is_some() && record.key.as_ref() != Some(&identifier::to_bytes(&session)) {
            return name_for_cell(&session, |key| partitioner(key) == record.partition);
        }
        session
    }

    /// Whether records without a key still have an order: Event Hubs hides an AMQP producer's partition key, and a
    /// connector can read a table without a primary key.
    fn orders_by_partition(&mut self, encoding: &HeaderEncoding) -> bool {
        let options = self.options;
        if options.formats.format.is_some_and(Format::needs_kafka) {
            return true;
        }
        if encoding.is_amqp && !self.naming.decodes_session_headers {
            self.has_kept_session |= options.session_from.is_none() && options.key_format.is_none();
            return false;
        }
        encoding.is_amqp
    }
}

fn must_be_text(header: &str, options: &SourceOptions) -> bool {
    let mut selectors = options.session_from.iter().chain(&options.formats.type_from);
    header == TYPE_HEADER || selectors.any(|selector| reads_header(selector, header))
}

/// A selector can also name the message's field or the CloudEvents attribute that the header becomes.
fn reads_header(selector: &Selector, header: &str) -> bool {
    let text = selector.to_string();
    match text.trim().to_ascii_lowercase().replace('_', "").as_str() {
        "sys.subject" | "sys.label" => header == TYPE_HEADER,
        "sys.correlationid" => header == CORRELATION_HEADER,
        "sys.contenttype" => header == CONTENT_TYPE_HEADER,
        _ => text == header || header.strip_prefix("ce_").is_some_and(|name| name.eq_ignore_ascii_case(&text)),
    }
}

fn read_standard_headers(message: &mut Message, record_id: &str) {
    let text = |name: &str| message.property(name).and_then(scalar_text).map(Arc::<str>::from);
    let id = match message.property(ID_HEADER) {
        Some(Value::String(text)) if !text.trim().is_empty() => Some(identifier::from_bytes(text.as_bytes())),
        Some(Value::Binary(bytes)) => Some(identifier::from_bytes(bytes)),
        other => other.and_then(scalar_text),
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

/// Numbers a session that Sprag has named, so that replies and other messages for it are published to this cell.
fn name_for_cell(session: &str, is_in_partition: impl Fn(&[u8]) -> bool) -> String {
    let mut names = (0_u64..).map(|number| identifier::from_bytes(format!("{session}#{number}").as_bytes()));
    names.find(|name| is_in_partition(&identifier::to_bytes(name))).expect("every partition gets some keys")
}

fn set_session(message: &mut Message, key_session: &str, options: &SourceOptions) -> Result<(), Fault> {
    // A dead letter has it too, so that erasing the session finds it.
    message.session_id = Some(key_session.into());
    let Some(selector) = &options.session_from else { return Ok(()) };
    let selected = selector.find(message, &options.formats);
    match selected.or_else(|problem| select_in_decoded(selector, message, options).ok_or(problem)) {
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

/// Whether sessions come from this decoded key, as they must in a cell. Another field can equal it by chance, as when
/// order 1 belongs to customer 1.
fn selects_key(json: &str, options: &SourceOptions) -> bool {
    let Some(selector) = options.session_from.as_ref().filter(|_| options.partitions.is_none()) else { return true };
    let path = selector.to_string();
    let prefixes = ["kafka.key.", "$.", "payload.", "after."];
    let field = prefixes.into_iter().fold(path.as_str(), |rest, prefix| rest.strip_prefix(prefix).unwrap_or(rest));
    Members::parse(json.as_bytes()).is_some_and(|key| key.text(field).is_some())
}

/// Looks for a selected column where deletes and tombstones have it: in the key, or in the old row.
fn select_in_decoded(selector: &Selector, message: &Message, options: &SourceOptions) -> Option<String> {
    let key = message.text_property(KEY_JSON).and_then(|key| Members::parse(key.as_bytes())).unwrap_or_default();
    if let Some(field) = options.key_field() {
        return key.text(&field);
    }
    let path = selector.to_string();
    let path = path.strip_prefix("$.")?;
    if !options.is_from_kafka_connect() {
        return key.text(path);
    }
    let find = |path: &str| format!("$.{path}").parse::<Selector>().ok()?.find(message, &options.formats).ok();
    // The path may have been written for the converter's envelope.
    let path = path.strip_prefix("payload.").unwrap_or(path);
    let column = path.strip_prefix("after.").unwrap_or(path);
    // Debezium writes 0 for a required number that the database has not logged.
    let in_old_row = || find(&format!("before.{}", path.strip_prefix("after.")?)).filter(|value| value != "0");
    find(path).or_else(|| key.text(column)).or_else(in_old_row)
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
    let (schema_id, _) = split_id(value)?;
    Some(format!("its value is Avro or Protobuf of Schema Registry's schema {schema_id}; set `schema_registry`"))
}
