//! Decodes a record's key, and names its session.

use super::{
    connect,
    schemas::{Frame, Schemas},
};
use crate::{
    client::Record,
    json::{self, Members},
    naming::KeyFormat,
    registry::RecordPart,
};

/// How Kafka Connect's string converter begins a struct.
const STRUCT: &str = "Struct{";

/// Whether a `key_format` could give the record another session than its key's bytes do.
pub(super) fn is_encoded(record: &Record) -> bool {
    let Some(key) = &record.key else { return false };
    matches!(key.first(), Some(b'{' | b'"'))
        || key.starts_with(STRUCT.as_bytes())
        || (matches!(key.len(), 2 | 4 | 8) && is_binary(key))
        || Frame::of(record, RecordPart::Key).is_some()
}

/// Whether most keys are binary and have no schema. Some such keys, like Java's longs from 2^24, only resemble a frame.
pub(super) fn are_unframed_binary(records: &[Record]) -> bool {
    let is_unframed =
        |record: &&Record| record.key.as_deref().is_some_and(is_binary) && Frame::of(record, RecordPart::Key).is_none();
    records.iter().filter(is_unframed).count() * 2 > records.len()
}

fn is_binary(key: &[u8]) -> bool {
    key.contains(&0) || str::from_utf8(key).is_err()
}

pub(super) struct DecodedKey {
    pub(super) json: String,
    pub(super) session: String,
}

impl DecodedKey {
    fn new(json: String) -> Self {
        Self { session: session(&json), json }
    }
}

/// `None` if the key is used as it is.
pub(super) fn decode(record: &Record, format: KeyFormat, schemas: &Schemas) -> Result<Option<DecodedKey>, String> {
    let Some(key) = &record.key else { return Ok(None) };
    let json = match format {
        KeyFormat::Raw => return Ok(None),
        KeyFormat::Decoded => return decode_document(record, key, schemas),
        KeyFormat::Short => i16::from_be_bytes(fixed(key)?).to_string(),
        KeyFormat::Integer => i32::from_be_bytes(fixed(key)?).to_string(),
        KeyFormat::Long => i64::from_be_bytes(fixed(key)?).to_string(),
        KeyFormat::Float => json::float(f32::from_be_bytes(fixed(key)?)),
        KeyFormat::Double => json::float(f64::from_be_bytes(fixed(key)?)),
    };
    Ok(Some(DecodedKey::new(json)))
}

/// The key that a numeric format decodes to `session`, if there is one.
pub fn numeric_key(session: &str, format: KeyFormat) -> Option<Vec<u8>> {
    let (json, key) = match format {
        KeyFormat::Raw | KeyFormat::Decoded => return None,
        KeyFormat::Short => session.parse().map(|it: i16| (it.to_string(), it.to_be_bytes().to_vec())).ok()?,
        KeyFormat::Integer => session.parse().map(|it: i32| (it.to_string(), it.to_be_bytes().to_vec())).ok()?,
        KeyFormat::Long => session.parse().map(|it: i64| (it.to_string(), it.to_be_bytes().to_vec())).ok()?,
        KeyFormat::Float => session.parse().map(|it: f32| (json::float(it), it.to_be_bytes().to_vec())).ok()?,
        KeyFormat::Double => session.parse().map(|it: f64| (json::float(it), it.to_be_bytes().to_vec())).ok()?,
    };
    (json::unquote(&json) == session).then_some(key)
}

fn fixed<const N: usize>(key: &[u8]) -> Result<[u8; N], String> {
    key.as_array().copied().ok_or_else(|| format!("it has {} bytes, but `key_format` needs {N}", key.len()))
}

fn decode_document(record: &Record, key: &[u8], schemas: &Schemas) -> Result<Option<DecodedKey>, String> {
    if let Some(frame) = Frame::of(record, RecordPart::Key) {
        let advise = |reason| format!("{reason}. If the topic's keys have no schema, set the source's `key_format`");
        if let Some(document) = schemas.decode(&frame).map_err(advise)? {
            let session = session(document.session_json.as_ref().unwrap_or(&document.json));
            return Ok(Some(DecodedKey { json: document.json, session }));
        }
        // Avro's small integers are also valid JSON digits.
        return match json::parse(&frame.payload).filter(|json| json.starts_with('{')) {
            Some(json) => Ok(Some(DecodedKey::new(json.to_owned()))),
            None => Err(advise(format!("it needs schema {}, so set `schema_registry`", frame.id))),
        };
    }
    let json = if matches!(key.first(), Some(b'{' | b'"')) {
        connect::payload(key).transpose()?.or_else(|| json::parse(key).map(str::to_owned))
    } else {
        struct_field(key).map(|(name, value)| json::object::<String>([(name, Ok(json::string(value)))])).transpose()?
    };
    Ok(json.map(DecodedKey::new))
}

/// Reads `Struct{id=1001}`. The converter escapes nothing, so several fields cannot be told apart.
fn struct_field(key: &[u8]) -> Option<(&str, &str)> {
    let fields = str::from_utf8(key).ok()?.strip_prefix(STRUCT)?.strip_suffix('}')?;
    fields.split_once('=').filter(|_| !fields.contains(','))
}

/// The value of a key with one field, or `NAME=VALUE,...` sorted by name. Null fields are left out, so that adding an
/// optional field to the schema changes no session.
fn session(key: &str) -> String {
    let Some(Members(all)) = Members::parse(key.as_bytes()) else { return json::unquote(key) };
    let mut fields = Vec::from_iter(all.iter().filter(|(_, value)| *value != "null"));
    // Only the first field goes without its name, or (1, null) and (null, 1) would be one session.
    if let [(name, value)] = fields[..]
        && *name == all[0].0
    {
        return json::unquote(value);
    }
    fields.sort();
    let escape = |text: &str| text.replace('%', "%25").replace(',', "%2C");
    let pairs = fields.iter().map(|(name, value)| format!("{}={}", escape(name), escape(&json::unquote(value))));
    Vec::from_iter(pairs).join(",")
}
