//! Converts a CloudEvent in the JSON format to a message in the AMQP binding's binary mode.

use std::collections::BTreeMap;

use serde_json::{Value, value::RawValue};
use sprag_api::{headers::read_header, view::base64};
use sprag_core::{input::json, limits::MAX_METADATA_BYTES, message::property};

use super::{NewMessage, error::ParseError};

/// Members whose names match in any case. Other extensions keep their spelling.
const KNOWN: [&str; 13] = [
    "specversion",
    "id",
    "source",
    "type",
    "subject",
    "time",
    "dataschema",
    "datacontenttype",
    "data",
    "data_base64",
    "sessionid",
    property::TRACEPARENT,
    property::TRACESTATE,
];

/// Attributes become `cloudEvents:` headers. The type also becomes the event type, so that subscription filters see
/// it. The session is the `sessionid` extension, or else the subject.
pub(super) fn read(event: &RawValue) -> Result<NewMessage, ParseError> {
    let (mut message, data) = split(event).map_err(ParseError::InvalidMember)?;
    let required = |name| attribute(&message.headers, name)?.ok_or(ParseError::MissingAttribute(name));
    let version = required("specversion")?;
    if version != "1.0" {
        return Err(ParseError::UnsupportedVersion(version));
    }
    message.id = Some(required("id")?);
    message.event_type = Some(required("type")?);
    required("source")?;
    message.session = message.session.or(attribute(&message.headers, "subject")?);
    if let Some(data) = data {
        // With a JSON content type, the quotes of a string are part of the data.
        let keeps_quotes = is_json(message.content_type.get_or_insert_with(|| "application/json".to_owned()));
        if keeps_quotes && data.get().starts_with('"') && message.body_base64.is_none() {
            // Escaping the string again could double its size.
            message.body_base64 = Some(base64(data.get().as_bytes()));
        } else {
            message.body = Some(data.to_owned());
        }
    }
    Ok(message)
}

/// Returns the event without its `data`, and the data.
fn split(event: &RawValue) -> serde_json::Result<(NewMessage, Option<&RawValue>)> {
    let mut message = NewMessage::default();
    let mut data = None;
    let mut bytes = 0;
    let known = |key: &str| KNOWN.into_iter().find(|name| name.eq_ignore_ascii_case(key));
    for (name, raw) in json::unique_members(event, known)? {
        let text = || json::from_member::<Option<String>>(&name, raw);
        match name.as_str() {
            "data" => data = json::from_raw(raw)?,
            "data_base64" => message.body_base64 = text()?,
            "datacontenttype" => message.content_type = text()?,
            "sessionid" if raw.get().len() <= MAX_METADATA_BYTES && raw.get().parse::<f64>().is_ok() => {
                message.session = Some(raw.get().to_owned())
            }
            "sessionid" => message.session = text()?,
            property::TRACEPARENT | property::TRACESTATE => {
                message.headers.insert(name.clone(), text()?.into());
            }
            _ => {
                let is_id = matches!(name.as_str(), "id" | "subject");
                let value = if is_id { text()?.into() } else { read_header(&name, raw, &mut bytes)? };
                message.headers.insert(format!("cloudEvents:{name}"), value);
            }
        }
    }
    Ok((message, data))
}

fn attribute(headers: &BTreeMap<String, Value>, name: &'static str) -> Result<Option<String>, ParseError> {
    match headers.get(&format!("cloudEvents:{name}")) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) if !text.is_empty() => Ok(Some(text.clone())),
        Some(_) => Err(ParseError::InvalidAttribute(name)),
    }
}

fn is_json(content_type: &str) -> bool {
    let media_type = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    media_type.ends_with("/json") || media_type.ends_with("+json")
}
