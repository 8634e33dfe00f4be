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
    input::{RunInput, Trace},
};

pub(super) const MEDIA_TYPE: &str = "application/cloudevents+json";
pub(super) const JSON: &str = "application/json";
const TEXT: &str = "text/plain";
pub(super) const BYTES: &str = "application/octet-stream";
/// CloudEvents requires a type.
const UNTYPED: &str = "sprag.untyped";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Serialize)]
struct Event<'a> {
    specversion: &'static str,
    id: &'a str,
    source: String,
    r#type: &'a str,
    time: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    correlationid: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    traceparent: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tracestate: Option<&'a str>,
    spragendpoint: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    spragsession: Option<&'a str>,
    spragattempt: u32,
    spragdelivery: u32,
    spragkey: &'a str,
    /// An integer attribute has only 32 bits.
    spragdispatched: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    spragproperties: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    spragcontenttype: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    datacontenttype: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Cow<'a, RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data_base64: Option<String>,
}

pub(super) fn trace(input: &RunInput) -> Option<Trace> {
    input.trace.clone().or_else(|| input.message.trace())
}

pub(super) fn encode(input: &RunInput, claims: &[EventType], key: &str) -> Vec<u8> {
    let parts = Parts::of(input, claims);
    let message = to_guest(input, &parts, &[]);
    let trace = trace(input);
    let is_set = |text: &&str| !text.trim().is_empty();
    let mut event = Event {
        specversion: "1.0",
        id: message.event_id,
        source: format!("/endpoints/{}", utf8_percent_encode(input.endpoint.as_str(), ESCAPED)),
        r#type: Some(message.event_type).filter(is_set).unwrap_or(UNTYPED),
        time: input.enqueued_at.to_string(),
        subject: message.subject.filter(is_set),
        correlationid: message.correlation_id,
        traceparent: trace.as_ref().map(|trace| trace.traceparent.as_str()),
        tracestate: trace.as_ref().and_then(|trace| trace.tracestate.as_deref()),
        spragendpoint: input.endpoint.as_str(),
        // `once` would refuse a job that another of its session has overtaken.
        spragsession: message.session_id.filter(|_| input.is_ordered),
        spragattempt: input.attempt,
        spragdelivery: input.delivery_count,
        spragkey: key,
        spragdispatched: input.dispatched_at.0.to_string(),
        spragproperties: properties_json(&parts),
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
        self.spragcontenttype = content_type.filter(|it| Some(*it) != self.datacontenttype.as_deref());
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

/// A content type without its parameters, in lower case.
pub(super) fn essence(content_type: &str) -> String {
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
