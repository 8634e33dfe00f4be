//! Decodes a record's value, and derives a type for a record that has no header for it.

use bytes::Bytes;
use sprag_core::{
    format::{Format, kafka::TYPE_ALIAS},
    message::{Body, Message, Value},
};

use super::{
    TOMBSTONE, connect,
    schemas::{Frame, Schemas, VALUE_HEADER, split_id},
    unavailable,
};
use crate::{
    client::Record,
    json::{self, Members},
    naming::KeyFormat,
    options::SourceOptions,
    registry::RecordPart,
};

/// The type of a tombstone that has no other.
const TOMBSTONE_TYPE: &str = "Tombstone";
const SCHEMA_ID: &str = "kafka.schema_id";
/// A JSON array of the columns that a change has not modified and does not contain.
const UNCHANGED_COLUMNS: &str = "kafka.unchanged_columns";
const SPRING_TYPE: &str = "__TypeId__";

struct RecordType {
    name: String,
    alias: Option<String>,
}

impl RecordType {
    fn plain(name: &str) -> Self {
        Self { name: name.to_owned(), alias: None }
    }

    /// The alias has no package or outer class. An array, such as `[Lshop.Order;`, has none.
    fn qualified(name: &str) -> Self {
        let alias = name.rsplit_once(['.', '$']).map(|(_, short)| short.to_owned());
        Self { name: name.to_owned(), alias: alias.filter(|short| !short.is_empty() && !short.ends_with(';')) }
    }
}

/// Sets the message's body. If the value cannot be decoded, the body has its bytes.
pub(super) fn read(
    message: &mut Message,
    record: &Record,
    schemas: &Schemas,
    options: &SourceOptions,
) -> Result<(), String> {
    let Some(mut value) = record.value.clone() else {
        mark_tombstone(message);
        return Ok(());
    };
    message.body = Body::Data(value.clone());
    if let Some((schema_id, payload)) = split_id(&value) {
        message.set_property(SCHEMA_ID, Value::Int(schema_id));
        // Other values that begin with a zero byte, such as Java's integers, must stay whole.
        if json::is_document(payload) {
            value = value.slice_ref(payload);
        }
    }
    let explain = |reason| format!("cannot decode its value: {reason}");
    let mut schema_type = None;
    if let Some(frame) = Frame::of(record, RecordPart::Value).filter(|_| options.decodes_values())
        && let Some(document) = schemas.decode(&frame).map_err(explain)?
    {
        value = document.json.into();
        schema_type =
            Some(document.type_name.as_deref().map_or(RecordType::plain(&options.topic), RecordType::qualified));
        message.content_type = Some("application/json".into());
        message.properties.remove(VALUE_HEADER);
    }
    if options.is_from_kafka_connect() {
        value = unwrap_connect(value).map_err(explain)?;
        if value == "null" {
            mark_tombstone(message);
            return Ok(());
        }
    }
    message.body = Body::Data(value.clone());
    if split_id(&value).is_some() {
        return Ok(());
    }
    if options.formats.format == Some(Format::Debezium) {
        return read_change(message, &value, options);
    }
    if options.is_from_kafka_connect() {
        drop_placeholders(message, &Members::parse(&value).unwrap_or_default(), options)?;
    }
    let class = message.text_property(SPRING_TYPE).filter(|name| !name.trim().is_empty());
    let derived = class.map(RecordType::qualified).or(schema_type.filter(|_| !options.is_from_kafka_connect()));
    let is_typed_by_topic = options.formats.format.is_some_and(Format::needs_kafka)
        || options.key_format.is_some_and(|format| format != KeyFormat::Raw);
    if let Some(derived) = derived.or_else(|| is_typed_by_topic.then(|| RecordType::plain(&options.topic))) {
        set_default_type(message, derived, options);
    }
    Ok(())
}

/// Debezium can be set to write no tombstone after a delete.
pub(crate) fn deletes_row(message: &Message, options: &SourceOptions) -> bool {
    let is_delete = message.subject.as_deref().is_some_and(|name| name.ends_with(".deleted"));
    message.property(TOMBSTONE).is_some() || (is_delete && options.formats.format == Some(Format::Debezium))
}

fn has_type(message: &Message) -> bool {
    message.subject.is_some() || message.property("ce_type").is_some()
}

fn mark_tombstone(message: &mut Message) {
    message.body = Body::Data(Bytes::new());
    message.set_property(TOMBSTONE, Value::Bool(true));
    if !has_type(message) {
        message.subject = Some(TOMBSTONE_TYPE.into());
    }
}

fn set_default_type(message: &mut Message, derived: RecordType, options: &SourceOptions) {
    let is_configured = options.formats.type_from.is_some() || options.formats.default_type.is_some();
    if !has_type(message) && message.event_type().as_str().is_empty() && !is_configured {
        message.subject = Some(derived.name.into());
        message.properties.extend(derived.alias.map(|alias| (TYPE_ALIAS.into(), Value::string(alias))));
    }
}

/// Debezium's outbox router, and connectors that read documents, put their JSON into a string.
fn unwrap_connect(value: Bytes) -> Result<Bytes, String> {
    let payload = connect::payload(&value).transpose()?.map_or(value, Bytes::from);
    let text = serde_json::from_slice::<String>(&payload).ok();
    Ok(text.filter(|text| json::is_document(text.as_bytes())).map_or(payload, Bytes::from))
}

fn source_of<'a>(event: &Members<'a>) -> Members<'a> {
    event.get("source").and_then(|source| Members::parse(source.as_bytes())).unwrap_or_default()
}

fn is_envelope(event: &Members<'_>) -> bool {
    event.get("op").is_some() && event.get("after").or_else(|| source_of(event).get("connector")).is_some()
}

fn drop_placeholders(message: &mut Message, event: &Members<'_>, options: &SourceOptions) -> Result<(), String> {
    if let Body::Data(whole) = &message.body
        && str::from_utf8(whole).is_ok_and(unavailable::is_placeholder)
    {
        return Err("its value is Debezium's placeholder; set the table's REPLICA IDENTITY to FULL".to_owned());
    }
    let Some(cleaned) = unavailable::remove_placeholders(event, is_envelope(event))? else { return Ok(()) };
    message.body = Body::Data(cleaned.json.into());
    if !cleaned.columns.is_empty() {
        let table = source_of(event).text("table").unwrap_or_default();
        unavailable::warn_once(&options.topic, &table, &cleaned.columns);
        message.set_property(UNCHANGED_COLUMNS, Value::string(serde_json::Value::from(cleaned.columns).to_string()));
    }
    Ok(())
}

/// Reads a change event, a flattened row, or an event of the outbox router.
fn read_change(message: &mut Message, value: &[u8], options: &SourceOptions) -> Result<(), String> {
    let members = Members::parse(value).unwrap_or_default();
    drop_placeholders(message, &members, options)?;
    let added_field = |name| members.text(name).or_else(|| message.text_property(name).map(str::to_owned));
    let source = source_of(&members);
    let (table, operation) = if is_envelope(&members) {
        (source.text("table").or_else(|| source.text("collection")), members.text("op"))
    } else if members.text("__deleted").as_deref() == Some("true") {
        (added_field("__table"), Some("d".to_owned()))
    } else {
        (added_field("__table"), added_field("__op"))
    };
    let table = table.filter(|table| !table.is_empty());
    let table = table.as_deref().or(options.topic.rsplit('.').next()).unwrap_or_default();
    let change = |verb| RecordType { name: format!("{table}.{verb}"), alias: Some(table.to_owned()) };
    let derived = match operation.as_deref() {
        Some("c" | "r") => change("created"),
        Some("u") => change("updated"),
        Some("d") => change("deleted"),
        Some("t") => change("truncated"),
        _ => RecordType::plain(message.text_property("eventType").unwrap_or(table)),
    };
    set_default_type(message, derived, options);
    if operation.as_deref() == Some("t") && options.session_from.is_none() {
        return Err(
            "it truncates the table, and could overtake changes to its rows. To process truncations in order, \
                    use one partition and set `session_from = \"kafka.topic\"`"
                .to_owned(),
        );
    }
    Ok(())
}
