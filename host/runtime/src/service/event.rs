//! Writes a message as a structured CloudEvent.

use std::borrow::Cow;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde_json::value::RawValue;
use sprag_core::ids::EventType;

use crate::{
    bindings::sprag::handler::types::BodyKindParam,
    convert::{Parts, payload_content_type, properties_json, to_guest},
    input::RunInput,
};

pub(super) const JSON: &str = "application/json";
const TEXT: &str = "text/plain";
pub(super) const BYTES: &str = "application/octet-stream";
/// CloudEvents requires a type.
const UNTYPED: &str = "sprag.untyped";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Serialize)]
struct Event<'a> {
    specversion: &'static str,
    id: Cow<'a, str>,
    source: String,
    r#type: Cow<'a, str>,
    time: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    correlationid: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    traceparent: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tracestate: Option<Cow<'a, str>>,
    spragendpoint: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    spragsession: Option<Cow<'a, str>>,
    spragattempt: u32,
    spragdelivery: u32,
    spragkey: &'a str,
    spragdigest: &'a str,
    /// An integer attribute has only 32 bits.
    spragdispatched: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    spragproperties: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    spragcontenttype: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    datacontenttype: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Cow<'a, RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data_base64: Option<String>,
}

pub(super) fn encode(input: &RunInput, claims: &[EventType], key: &str, digest: &str) -> Vec<u8> {
    let parts = Parts::of(input, claims);
    let message = to_guest(input, &parts, &[]);
    let trace = input.trace.clone().or_else(|| input.message.trace());
    let is_set = |text: &&str| !text.trim().is_empty();
    let mut event = Event {
        specversion: "1.0",
        id: attribute(message.event_id),
        source: format!("/endpoints/{}", utf8_percent_encode(input.endpoint.as_str(), ESCAPED)),
        r#type: attribute(Some(message.event_type).filter(is_set).unwrap_or(UNTYPED)),
        time: input.enqueued_at.to_string(),
        subject: message.subject.filter(is_set).map(attribute),
        correlationid: message.correlation_id.map(attribute),
        traceparent: trace.as_ref().map(|trace| attribute(&trace.traceparent)),
        tracestate: trace.as_ref().and_then(|trace| trace.tracestate.as_deref()).map(attribute),
        spragendpoint: attribute(input.endpoint.as_str()),
        // `once` would refuse a job that another of its session has overtaken.
        spragsession: message.session_id.filter(|_| input.is_ordered).map(attribute),
        spragattempt: input.attempt,
        spragdelivery: input.delivery_count,
        spragkey: key,
        spragdigest: digest,
        spragdispatched: input.dispatched_at.0.to_string(),
        spragproperties: properties_json(&parts).map(|json| escape_json(&json)),
        spragcontenttype: None,
        datacontenttype: None,
        data: None,
        data_base64: None,
    };
    let payload = input.decoded.payload.as_deref();
    let is_converted = payload.is_none() && matches!(message.body_kind, BodyKindParam::Value);
    let content_type = if is_converted { Some(JSON) } else { payload_content_type(input) };
    event.set_payload(payload.unwrap_or(message.body), content_type.filter(is_set));
    serde_json::to_vec(&event).expect("it has only texts and numbers")
}

impl<'a> Event<'a> {
    fn set_payload(&mut self, payload: &'a [u8], content_type: Option<&'a str>) {
        self.datacontenttype = content_type.and_then(portable_type);
        self.spragcontenttype = content_type.filter(|it| Some(*it) != self.datacontenttype.as_deref()).map(attribute);
        if payload.is_empty() {
            return;
        }
        let says_json = self.datacontenttype.as_deref().map(|it| it == JSON);
        let text = str::from_utf8(payload).ok();
        let json = text.filter(|_| says_json != Some(false)).and_then(|text| serde_json::from_str(text).ok());
        let default_type = match (json, text) {
            (Some(json), _) => {
                self.data = Some(Cow::Borrowed(json));
                JSON
            }
            (None, Some(text)) if says_json != Some(true) => {
                self.data = Some(Cow::Owned(serde_json::value::to_raw_value(text).expect("any text is a string")));
                TEXT
            }
            (None, _) => {
                self.data_base64 = Some(BASE64_STANDARD.encode(payload));
                BYTES
            }
        };
        self.datacontenttype.get_or_insert_with(|| default_type.into());
    }
}

/// CloudEvents allows neither control characters nor noncharacters in an attribute.
fn is_forbidden(character: char) -> bool {
    character.is_control() || matches!(character, '\u{FDD0}'..='\u{FDEF}') || u32::from(character) & 0xFFFE == 0xFFFE
}

/// Percent-encodes the forbidden characters.
fn attribute(text: &str) -> Cow<'_, str> {
    escape(text, |character| utf8_percent_encode(character.encode_utf8(&mut [0; 4]), NON_ALPHANUMERIC).to_string())
}

/// Compact JSON has forbidden characters only in its strings, where an escape keeps their value.
fn escape_json(json: &str) -> String {
    let to_escapes = |character: char| {
        Vec::from_iter(character.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}"))).concat()
    };
    escape(json, to_escapes).into_owned()
}

fn escape(text: &str, replacement: impl Fn(char) -> String) -> Cow<'_, str> {
    if !text.contains(is_forbidden) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_forbidden(character) {
            escaped.push_str(&replacement(character));
        } else {
            escaped.push(character);
        }
    }
    Cow::Owned(escaped)
}

/// A content type without its parameters, in lower case.
fn essence(content_type: &str) -> String {
    content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// The form of a content type that every CloudEvents SDK reads. Brokers accept any text, and Go's SDK refuses a malformed
/// parameter and does not know every JSON type.
fn portable_type(content_type: &str) -> Option<String> {
    let is_token =
        |it: &str| !it.is_empty() && it.chars().all(|c| c.is_ascii_alphanumeric() || "!#$&-^_.+".contains(c));
    let essence = essence(content_type);
    if !essence.split_once('/').is_some_and(|(kind, subtype)| is_token(kind) && is_token(subtype)) {
        return None;
    }
    let is_json = essence == "text/json" || essence.ends_with("+json");
    Some(if is_json { JSON.into() } else { essence })
}
