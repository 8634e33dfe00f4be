//! CloudEvents, according to the specification's AMQP binding and JSON event format.

use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD},
};
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::{
    Decoded,
    input::{Input, media_type, scalar_text, w3c_trace},
    json::{self, Object},
    publish::{Output, json_value},
};
use crate::message::{Message, Properties, Value, property};

pub(super) const CONTENT_TYPE: &str = "application/cloudevents+json";
const BYTES_CONTENT_TYPE: &str = "application/octet-stream";
/// The AMQP binding's two prefixes, then those of HTTP and Kafka, which bridges pass on. The first is written, because
/// NimBus and older SDKs do not read the second.
const PREFIXES: [&str; 4] = ["cloudEvents:", "cloudEvents_", "ce-", "ce_"];
const REQUIRED: [&str; 4] = ["specversion", "id", "source", "type"];
const ESCAPED_IN_SOURCE: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

pub(super) fn is_structured(input: &Input<'_>) -> bool {
    input.media_type.starts_with("application/cloudevents")
}

pub(super) fn is_binary(message: &Message) -> bool {
    let mut names = message.properties.keys().filter_map(|name| attribute_name(name));
    let has = |wanted| names.clone().any(|name| name.eq_ignore_ascii_case(wanted));
    (has("type") && has("id") && has("source")) || names.any(|name| name.eq_ignore_ascii_case("specversion"))
}

/// Recognises an event that has no content type, as Dapr sends it.
pub(super) fn is_envelope(envelope: &Object<'_>) -> bool {
    REQUIRED.iter().all(|name| envelope.text(name).is_some()) && has_known_version(envelope)
}

fn has_known_version(envelope: &Object<'_>) -> bool {
    envelope.text("specversion").is_some_and(|version| version == "0.3" || version.starts_with("1.0"))
}

pub(super) fn attribute_name(property: &str) -> Option<&str> {
    PREFIXES.iter().find_map(|prefix| {
        let (head, name) = property.split_at_checked(prefix.len())?;
        head.eq_ignore_ascii_case(prefix).then_some(name)
    })
}

fn binary_attributes(message: &Message) -> Properties {
    let properties = message.properties.iter();
    properties
        .filter_map(|(name, value)| Some((attribute_name(name)?.to_ascii_lowercase().into(), value.clone())))
        .collect()
}

fn is_json(content_type: &str) -> bool {
    let media_type = media_type(content_type);
    media_type.ends_with("/json") || media_type.ends_with("+json")
}

pub(super) fn read(input: &Input<'_>) -> Result<Decoded, String> {
    // A structured event may repeat its attributes as properties, and a binary one may have the wrong content type.
    let has_envelope = || is_structured(input) && input.envelope().is_ok_and(|envelope| is_envelope(&envelope));
    if is_binary(input.message) && !has_envelope() {
        return from_attributes(binary_attributes(input.message));
    }
    if is_structured(input) && input.media_type.contains('+') && !is_json(&input.media_type) {
        return Err("only the JSON event format is supported".into());
    }
    let envelope = input.envelope()?;
    REQUIRED.iter().try_for_each(|name| envelope.required_text(name).map(drop))?;
    if !has_known_version(&envelope) {
        return Err("`specversion` must be 1.0 or 0.3".into());
    }
    let attributes = envelope.attributes(&["data", "data_base64"]).into_iter();
    let mut decoded =
        from_attributes(attributes.map(|(name, value)| (name.to_ascii_lowercase().into(), value)).collect())?;
    let (payload, implied_content_type) = read_data(&envelope)?;
    decoded.payload = Some(payload);
    decoded.payload_content_type.get_or_insert_with(|| implied_content_type.into());
    Ok(decoded)
}

fn from_attributes(attributes: Properties) -> Result<Decoded, String> {
    let text = |name: &str| scalar_text(attributes.get(name)?);
    let decoded = Decoded {
        event_types: vec![text("type").ok_or("the `type` attribute is missing")?.into()],
        correlation_id: text("correlationid").map(Into::into),
        // `traceid` is Dapr's earlier name for it.
        trace: w3c_trace(text("traceparent").or_else(|| text("traceid")), text("tracestate")),
        payload_content_type: text("datacontenttype").map(Into::into),
        ..Decoded::default()
    };
    // Without a source the id need not be unique, so the transport's id remains the identity.
    let decoded = match text("source") {
        Some(source) => decoded.with_scoped_id(&[&format!("ce:{source}")], text("id")),
        None => decoded,
    };
    Ok(Decoded { attributes, ..decoded })
}

/// The payload, and its content type for an event that states none.
fn read_data(envelope: &Object<'_>) -> Result<(Bytes, &'static str), String> {
    let encoded = match (envelope.non_null("data"), envelope.non_null("data_base64")) {
        (Some(_), Some(_)) => return Err("it has both `data` and `data_base64`".into()),
        // Version 0.3 has no `data_base64`.
        (data, None) => {
            data.filter(|_| envelope.text("datacontentencoding").is_some_and(|it| it.eq_ignore_ascii_case("base64")))
        }
        (None, encoded) => encoded,
    };
    if let Some(encoded) = encoded {
        let decode =
            |text: String| BASE64_STANDARD_NO_PAD.decode(text.replace(['\r', '\n'], "").trim_end_matches('=')).ok();
        let bytes = json::string(encoded).and_then(decode).ok_or("`data_base64` is not valid base64")?;
        return Ok((bytes.into(), BYTES_CONTENT_TYPE));
    }
    let data = envelope.raw("data").unwrap_or_default();
    let text = envelope.text("datacontenttype").filter(|it| !is_json(it)).and_then(|_| json::string(data));
    Ok((text.map_or_else(|| json::to_bytes(data), Bytes::from), json::CONTENT_TYPE))
}

/// The attributes of a published event. A handler sets `source`, `subject` or extensions as prefixed properties.
fn take_attributes(output: &mut Output<'_>) -> Result<Properties, String> {
    let message = &mut *output.message;
    let mut attributes = binary_attributes(message);
    attributes.retain(|name, _| !matches!(&**name, "data" | "data_base64" | "datacontenttype"));
    let is_valid = |name: &str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
    if let Some(name) = attributes.keys().find(|name| !is_valid(name)) {
        return Err(format!("{name:?} is not a valid attribute name; use only the letters a to z and digits"));
    }
    message.properties.retain(|name, _| attribute_name(name).is_none());
    let source = format!("/sprag/{}", utf8_percent_encode(output.context.endpoint.as_str(), ESCAPED_IN_SOURCE));
    attributes.entry("source".into()).or_insert(Value::string(source));
    attributes.entry("time".into()).or_insert(Value::string(output.context.now.to_string()));
    let from_message = [
        ("specversion", Some("1.0")),
        ("id", Some(output.id.as_str())),
        ("type", Some(output.event_type.as_str())),
        ("sessionid", message.session_id.as_ref().map(|id| id.as_str())),
        ("correlationid", message.correlation_id.as_deref()),
        ("traceparent", message.text_property(property::TRACEPARENT)),
        ("tracestate", message.text_property(property::TRACESTATE)),
    ];
    attributes.extend(from_message.into_iter().filter_map(|(name, text)| Some((name.into(), Value::string(text?)))));
    Ok(attributes)
}

/// An attribute is a boolean, a 32-bit integer or a string. Other numbers become strings.
fn attribute_value(value: &Value) -> serde_json::Value {
    match json_value(value) {
        serde_json::Value::Number(number) if number.as_i64().is_none_or(|whole| i32::try_from(whole).is_err()) => {
            number.to_string().into()
        }
        other => other,
    }
}

/// The binding allows every attribute as a string, and the .NET SDK accepts an undeclared extension in no other form.
pub(super) fn write_binary(output: &mut Output<'_>) -> Result<(), String> {
    for (name, value) in take_attributes(output)? {
        let text = match json_value(&value) {
            serde_json::Value::Null => continue,
            serde_json::Value::String(text) => text,
            other => other.to_string(),
        };
        output.set(&format!("{}{name}", PREFIXES[0]), text);
    }
    // Without a content type, that SDK parses the body as JSON.
    if output.message.content_type.is_none() && !output.payload.is_empty() && json::validate(&output.payload).is_err() {
        output.message.content_type = Some(BYTES_CONTENT_TYPE.into());
    }
    Ok(())
}

pub(super) fn write_structured(output: &mut Output<'_>) -> Result<(), String> {
    let mut envelope: serde_json::Value =
        take_attributes(output)?.iter().map(|(name, value)| (name.to_string(), attribute_value(value))).collect();
    let (payload, content_type) = (&output.payload, output.message.content_type.as_deref());
    if let Some(content_type) = content_type {
        envelope["datacontenttype"] = content_type.into();
    }
    let text = if payload.is_empty() {
        envelope.to_string()
    } else if content_type.is_none_or(is_json)
        && let Ok(data) = json::validate(payload)
    {
        json::wrap(&envelope, "data", data)?
    } else {
        envelope["data_base64"] = BASE64_STANDARD.encode(payload).into();
        envelope.to_string()
    };
    output.set_envelope(text, CONTENT_TYPE)
}
