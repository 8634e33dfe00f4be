//! A message as a sender writes it in JSON: our own shape, or a CloudEvent.

mod cloud_event;
pub mod error;
mod parse;
pub mod reader;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::{
    Value as Json,
    value::{RawValue, to_raw_value},
};
use sprag_api::{
    exchange::plain_scalar,
    headers::{not_a_scalar, read_headers},
    time::Time,
    view::{base64, base64_decode},
};
use sprag_core::{
    excerpt::excerpt,
    identity,
    input::json,
    limits,
    message::{Body, Message, MessageType, property},
};

const MAX_DELAY_MS: u64 = 36_525 * 86_400_000;

/// A message to send. Field names match in any case, and ids may be integers.
#[derive(Debug, Clone, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMessage {
    #[serde(rename = "type", alias = "event_type", skip_serializing_if = "Option::is_none")]
    pub event_type: Option<String>,
    #[serde(alias = "message_id", skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    #[serde(alias = "session_id", skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// A string is sent as its text. Any other value is sent as JSON, exactly as written.
    #[schemars(with = "Option<Json>")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
    #[serde(default, alias = "application_properties", deserialize_with = "read_headers")]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub correlation_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reply_to: Option<String>,
    /// The session of the reply.
    #[serde(alias = "reply_to_session_id", skip_serializing_if = "Option::is_none")]
    pub reply_to_session: Option<String>,
    /// Not visible to receivers before this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<Time>,
    /// Instead of `at`: milliseconds until it becomes visible. Clock differences do not affect a delay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// Milliseconds until it expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

impl NewMessage {
    /// Text as text, anything else as base64.
    pub fn set_body(&mut self, bytes: Vec<u8>) {
        match String::from_utf8(bytes) {
            Ok(text) => self.body = Some(to_raw_value(&text).expect("a string is valid JSON")),
            Err(error) => self.body_base64 = Some(base64(error.as_bytes())),
        }
    }

    /// Turns `delay_ms` into `at`.
    pub fn sent_at(mut self, now: sprag_core::time::Timestamp) -> Self {
        if let Some(delay) = self.delay_ms.take_if(|delay| self.at.is_none() && *delay <= MAX_DELAY_MS) {
            self.at = Some(Time(now.after(Duration::from_millis(delay))));
        }
        self
    }

    /// The message, or what is wrong with it. Call [`Self::sent_at`] first if it is to be sent.
    pub fn into_message(self) -> Result<Message, String> {
        if self.delay_ms.is_some_and(|delay| self.at.is_some() || delay > MAX_DELAY_MS) {
            return Err("`delay_ms` must be at most 100 years, and cannot be combined with `at`".to_owned());
        }
        let texts = [&self.subject, &self.content_type, &self.correlation_id, &self.reply_to];
        let headers = self.headers.iter().map(|(name, value)| name.len() + value.as_str().map_or(1, str::len));
        limits::check_metadata(texts.into_iter().flatten().map(String::len).chain(headers).sum())?;
        let mut message = Message {
            message_id: checked("id", self.id)?,
            session_id: checked("session", self.session)?,
            subject: self.subject.map(Arc::from),
            content_type: self.content_type.map(Arc::from),
            correlation_id: self.correlation_id.map(Arc::from),
            reply_to: self.reply_to.map(Arc::from),
            reply_to_session_id: checked("reply_to_session", self.reply_to_session)?,
            scheduled_for: self.at.map(|at| at.0),
            time_to_live: self.ttl_ms.map(Duration::from_millis),
            ..Message::default()
        };
        if message.time_to_live == Some(Duration::ZERO) {
            return Err("`ttl_ms` must be greater than 0".to_owned());
        }
        message.body = match (self.body, self.body_base64) {
            (Some(_), Some(_)) => return Err("use `body` or `body_base64`, not both".to_owned()),
            (None, None) => Body::None,
            (Some(text), None) if text.get().starts_with('"') => {
                let text = json::unescape(Box::<str>::from(text).into());
                Body::Data(text.map_err(|error| format!("`body`: {}", json::cause(&error)))?.into())
            }
            (Some(json), None) => {
                message.content_type.get_or_insert_with(|| "application/json".into());
                Body::Data(String::from(Box::<str>::from(json)).into())
            }
            (None, Some(text)) => Body::Data(decode_base64_in_place(text).ok_or("`body_base64` is not base64")?.into()),
        };
        for (name, json) in self.headers {
            may_be_sent(&name, json.as_str())?;
            let value = plain_scalar(json).map_err(|_| not_a_scalar(&name))?;
            message.properties.insert(name.into(), value);
        }
        if let Some(event_type) = checked::<String>("type", self.event_type)? {
            message.set_event_type(&event_type);
        }
        Ok(message)
    }
}

/// Whether a sender may set an application property (P31).
pub fn may_be_sent(name: &str, value: Option<&str>) -> Result<(), String> {
    if name.is_empty() || name.chars().any(char::is_control) {
        return Err(format!("the header name {:?} is empty or has control characters", excerpt(name, 200)));
    }
    let reserved = property::RESERVED.contains(&name)
        || (name == property::MESSAGE_TYPE
            && value.and_then(MessageType::from_name).is_some_and(|kind| kind != MessageType::Event));
    if reserved { Err(format!("header {name:?} is reserved for the host")) } else { Ok(()) }
}

fn checked<T: From<String>>(what: &str, text: Option<String>) -> Result<Option<T>, String> {
    let Some(text) = text else { return Ok(None) };
    if text.trim().is_empty() {
        return Err(format!("`{what}` is blank"));
    }
    if text.chars().any(char::is_control) {
        return Err(format!("`{what}` {:?} has control characters", excerpt(&text, 200)));
    }
    match identity::utf16_len(&text) {
        units if units > identity::MAX_MESSAGE_ID => {
            Err(format!("`{what}` has {units} UTF-16 units; at most {} are allowed", identity::MAX_MESSAGE_ID))
        }
        _ => Ok(Some(text.into())),
    }
}

/// Reuses the text's buffer, so that a large body is not held a third time.
fn decode_base64_in_place(text: String) -> Option<Vec<u8>> {
    const PIECE: usize = 64 << 10;
    let (length, mut written) = (text.trim_end_matches('=').len(), 0);
    let mut bytes = text.into_bytes();
    for start in (0..length).step_by(PIECE) {
        let piece = str::from_utf8(&bytes[start..length.min(start + PIECE)]).ok().filter(|it| !it.ends_with('='))?;
        let decoded = base64_decode(piece)?;
        bytes[written..written + decoded.len()].copy_from_slice(&decoded);
        written += decoded.len();
    }
    bytes.truncate(written);
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use sprag_core::message::Value;

    use super::*;

    fn parse(line: &str) -> Result<Message, String> {
        let record = reader::MessageReader::new(line.as_bytes()).read().map_err(|error| error.to_string())?;
        record.unwrap().message.map_err(|error| error.to_string())?.into_message()
    }

    #[test]
    fn keys_match_in_any_case_and_ids_may_be_integers() {
        let expected = message(r#"{"type":"T","id":"123456789012345678901234","session":"-4","content_type":"a/b"}"#);
        for line in [
            r#"{"Type":"T","ID":123456789012345678901234,"Session":-4,"ContentType":"a/b","Headers":null,"Body":null}"#,
            r#"{"eventType":"T","messageId":123456789012345678901234,"SessionId":-4,"content-type":"a/b"}"#,
        ] {
            assert_eq!(message(line), expected);
        }
        assert_eq!(
            message(r#"{"SpecVersion":"1.0","Type":"T","Source":"/s","Id":7,"Subject":4,"Data":[1.0]}"#),
            message(r#"{"specversion":"1.0","type":"T","source":"/s","id":"7","subject":"4","data":[1.0]}"#)
        );
    }

    #[test]
    fn ambiguous_values_name_the_field() {
        for (line, expected) in [
            (r#"{"id":"a","Id":"b"}"#, r#"the keys "id" and "Id" set the same field"#),
            (r#"{"id":"a","messageId":"b"}"#, "duplicate field `id`"),
            (r#"{"session":1.7e21}"#, "`session`: 1.7e21 is ambiguous"),
            (r#"{"type":true}"#, "`type`: invalid type"),
            (r#"{"headers":{"n":1234567890.123456789012}}"#, "`n`: 1234567890.123456789012 would be rounded"),
            (r#"{"headers":{"n":1e999}}"#, "would be rounded"),
            (r#"{"at":"2026-12-01 08:00:00"}"#, "has no time zone"),
        ] {
            assert!(wrong(line).contains(expected), "{line}: {}", wrong(line));
        }
        let sent = message(r#"{"headers":{"a":19.90,"A":0.10000000000000001}}"#);
        assert_eq!([sent.property("a"), sent.property("A")], [Some(&Value::Double(19.9)), Some(&Value::Double(0.1))]);
    }

    #[test]
    fn a_large_base64_body_is_decoded_whole() {
        let body: Vec<u8> = (0..200_003_u32).map(|number| (number % 251) as u8).collect();
        let mut text = base64(&body);
        assert!(decode_base64_in_place(text.clone()) == Some(body));
        text.replace_range(65_535..65_536, "=");
        assert_eq!(decode_base64_in_place(text), None);
    }

    fn message(line: &str) -> Message {
        parse(line).unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    fn wrong(line: &str) -> String {
        parse(line).expect_err(line)
    }

    #[test]
    fn our_own_shape() {
        let sent = message(
            r#"{"type":"OrderPlaced","id":"o1","session":"c1","body":{"total":3},"headers":{"n":1,"big":18446744073709551615,"x":1.5,"ok":true,"t":"a"}}"#,
        );
        assert_eq!(sent.message_id, Some("o1".into()));
        assert_eq!(sent.session_id, Some("c1".into()));
        assert_eq!(sent.event_type().as_str(), "OrderPlaced");
        assert_eq!(sent.body, Body::Data(r#"{"total":3}"#.into()));
        assert_eq!(sent.content_type.as_deref(), Some("application/json"));
        assert_eq!(sent.property("n"), Some(&Value::Long(1)));
        assert_eq!(sent.property("big"), Some(&Value::Ulong(u64::MAX)));
        assert_eq!(sent.property("x"), Some(&Value::Double(1.5)));
        assert_eq!(message(r#"{"body":"plain"}"#).body, Body::Data("plain".into()));
        for line in [r#"{"ttl_ms":600.0}"#, r#"{"TtlMs":"600"}"#] {
            assert_eq!(message(line).time_to_live, Some(Duration::from_millis(600)));
        }
        assert_eq!(message(r#"{"ReplyToSessionId":"r"}"#).reply_to_session_id.as_deref(), Some("r"));
        assert_eq!(message("{}").body, Body::None);
    }

    #[test]
    fn a_type_overrides_that_of_a_frameworks_header() {
        let sent = message(r#"{"type":"Line","headers":{"BW-MessageType":"Order"}}"#);
        assert_eq!((sent.event_type().as_str(), sent.subject.as_deref()), ("Line", Some("Line")));
        assert_eq!(message(r#"{"type":"Line"}"#).subject, None);
    }

    #[test]
    fn a_cloud_event() {
        let sent = message(
            r#"{"specversion":"1.0","type":"shop.order.placed","source":"/shop","id":"e1","subject":"order-7","sessionid":"customer-3","time":"2026-11-29T00:00:00Z","traceparent":"00-a-b-01","data":{"total":3}}"#,
        );
        assert_eq!(sent.message_id, Some("e1".into()));
        assert_eq!(sent.session_id, Some("customer-3".into()));
        assert_eq!(sent.event_type().as_str(), "shop.order.placed");
        assert_eq!(sent.text_property("cloudEvents:source"), Some("/shop"));
        assert_eq!(sent.text_property("cloudEvents:subject"), Some("order-7"));
        assert_eq!(sent.text_property(property::TRACEPARENT), Some("00-a-b-01"));
        assert_eq!(sent.body, Body::Data(r#"{"total":3}"#.into()));
        assert_eq!(sent.content_type.as_deref(), Some("application/json"));
        let by_subject = message(r#"{"specversion":"1.0","type":"t","source":"s","id":"e","subject":"order-7"}"#);
        assert_eq!(by_subject.session_id, Some("order-7".into()), "without sessionid the subject is the session");
        let text = message(
            r#"{"specversion":"1.0","type":"t","source":"s","id":"e","datacontenttype":"text/plain","data":"hello"}"#,
        );
        assert_eq!(text.body, Body::Data("hello".into()));
        let json_text = message(r#"{"specversion":"1.0","type":"t","source":"s","id":"e","data":"hello"}"#);
        assert_eq!(json_text.body, Body::Data("\"hello\"".into()));
    }

    /// Rule P31, and ids that nobody could find again.
    #[test]
    fn what_may_not_be_sent() {
        for (line, expected) in [
            ("nonsense", "not JSON"),
            ("[1]", "not a JSON object"),
            (r#"{"sesion":"x"}"#, "unknown field `sesion`"),
            (r#"{"headers":{"InboxMessageId":"m1"}}"#, "\"InboxMessageId\" is reserved"),
            (r#"{"headers":{"MessageType":"RetryRequest"}}"#, "\"MessageType\" is reserved"),
            (r#"{"headers":{"a":[1]}}"#, "is a list or an object"),
            (r#"{"id":"a\u0000b"}"#, "has control characters"),
            (r#"{"id":" "}"#, "`id` is blank"),
            (r#"{"body":"a","body_base64":"YQ=="}"#, "not both"),
            (r#"{"body_base64":"!"}"#, "is not base64"),
            (r#"{"at":"tomorrow"}"#, "is not a time like"),
            (r#"{"specversion":"1.0","type":"t","source":"s"}"#, "needs `id`"),
            (r#"{"specversion":"0.3","type":"t","source":"s","id":"1"}"#, "0.3 is not supported"),
        ] {
            let got = wrong(line);
            assert!(got.contains(expected), "{line}: {got}");
        }
        assert!(wrong(&format!(r#"{{"id":"{}"}}"#, "x".repeat(600))).contains("has 600 UTF-16 units; at most 512"));
        message(r#"{"headers":{"MessageType":"EventRequest"}}"#);
        message(r#"{"headers":{"MessageType":"OrderPlaced"}}"#);
    }
}
