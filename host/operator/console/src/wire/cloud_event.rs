//! Converts a CloudEvent in the JSON format to a message in the AMQP binding's binary mode.

use std::collections::BTreeMap;

use serde_json::{Value, value::RawValue};
use sprag_core::{input::json, message::property};

use super::{NewMessage, text_body};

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
pub(super) fn read(event: &RawValue) -> Result<NewMessage, String> {
    let mut message = split(event).map_err(|error| json::cause(&error))?;
    let required = |name: &str| attribute(&message.headers, name)?.ok_or(format!("a CloudEvent needs `{name}`"));
    let version = required("specversion")?;
    if version != "1.0" {
        return Err(format!("CloudEvents {} is not supported; use 1.0", version.escape_debug()));
    }
    message.id = Some(required("id")?);
    message.event_type = Some(required("type")?);
    required("source")?;
    message.session = message.session.or(attribute(&message.headers, "subject")?);
    if let Some(data) = &mut message.body
        && is_json(message.content_type.get_or_insert_with(|| "application/json".to_owned()))
        && data.get().starts_with('"')
    {
        // With a JSON content type, the quotes of a string are part of the data.
        *data = text_body(data.get());
    }
    Ok(message)
}

fn split(event: &RawValue) -> serde_json::Result<NewMessage> {
    let mut message = NewMessage::default();
    let known = |key: &str| KNOWN.into_iter().find(|name| name.eq_ignore_ascii_case(key));
    for (name, raw) in json::unique_members(event, known)? {
        let text = || json::from_member::<Option<String>>(&name, raw);
        match name.as_str() {
            "data" => message.body = json::from_raw(raw)?,
            "data_base64" => message.body_base64 = text()?,
            "datacontenttype" => message.content_type = text()?,
            "sessionid" if raw.get().parse::<f64>().is_ok() => message.session = Some(raw.get().to_owned()),
            "sessionid" => message.session = text()?,
            property::TRACEPARENT | property::TRACESTATE => {
                message.headers.insert(name.clone(), text()?.into());
            }
            _ => {
                let is_id = matches!(name.as_str(), "id" | "subject");
                let value = if is_id { text()?.into() } else { json::from_member(&name, raw)? };
                message.headers.insert(format!("cloudEvents:{name}"), value);
            }
        }
    }
    Ok(message)
}

fn attribute(headers: &BTreeMap<String, Value>, name: &str) -> Result<Option<String>, String> {
    match headers.get(&format!("cloudEvents:{name}")) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) if !text.is_empty() => Ok(Some(text.clone())),
        Some(_) => Err(format!("`{name}` of a CloudEvent must be a non-empty string")),
    }
}

fn is_json(content_type: &str) -> bool {
    let media_type = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    media_type.ends_with("/json") || media_type.ends_with("+json")
}
