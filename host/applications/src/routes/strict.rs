//! Parses a request in one pass, if it uses the documented field names and types.
//!
//! The lenient parser scans a message's body once for each level of nesting around it. It remains the definition of the
//! format: this module accepts a subset, and leaves all other input and every error message to that parser.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{Error as _, MapAccess, SeqAccess, Visitor, value::MapAccessDeserializer},
};
use sprag_core::{ids::EntityName, input::json};
use sprag_server::wire::NewMessage;

/// The most messages of one send.
pub(super) const MAX_MESSAGES: usize = 1_000;
/// A text of this length cannot exceed the lenient parser's limits on nesting, values and string lengths.
const MAX_BYTES: usize = json::MAX_VALUES;

/// The body of `POST /api/send`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Envelope {
    pub entity: EntityName,
    pub reason: Option<String>,
    #[serde(deserialize_with = "read_list")]
    pub messages: Vec<NewMessage>,
}

pub(super) fn parse_envelope(text: &str) -> Option<Envelope> {
    // Serde would also read a struct from an array of its fields.
    (text.len() <= MAX_BYTES && text.starts_with('{')).then(|| serde_json::from_str(text).ok())?
}

/// Parses a JSON array of messages.
pub(super) fn parse_list(text: &str) -> Option<Vec<NewMessage>> {
    let mut input = (text.len() <= MAX_BYTES).then(|| serde_json::Deserializer::from_str(text))?;
    read_list(&mut input).ok().filter(|_| input.end().is_ok())
}

fn read_list<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<NewMessage>, D::Error> {
    input.deserialize_seq(ListVisitor)
}

struct ListVisitor;

impl<'de> Visitor<'de> for ListVisitor {
    type Value = Vec<NewMessage>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of messages")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut messages = Vec::with_capacity(1);
        while let Some(Object(message)) = list.next_element()? {
            if messages.len() == MAX_MESSAGES {
                return Err(A::Error::custom("too many messages"));
            }
            messages.push(message);
        }
        Ok(messages)
    }
}

/// A message that is written as an object, and not as an array of its fields.
struct Object(NewMessage);

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_map(ObjectVisitor)
    }
}

struct ObjectVisitor;

impl<'de> Visitor<'de> for ObjectVisitor {
    type Value = Object;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a message")
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<Object, A::Error> {
        NewMessage::deserialize(MapAccessDeserializer::new(members)).map(Object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_both(message: &str) -> [Option<Vec<NewMessage>>; 2] {
        let envelope = parse_envelope(&format!(r#"{{"entity":"q","messages":[{message}]}}"#));
        [envelope.map(|envelope| envelope.messages), parse_list(&format!("[{message}]"))]
    }

    #[test]
    fn accepted_messages_equal_those_of_the_lenient_parser() {
        for message in [
            "{}",
            r#"{"type":"T","id":"m\u00e9","session":"s","body": {"a": [1.0, 1e999]} ,"ttl_ms":5}"#,
            r#"{"message_id":"m","body":"a\nb","headers":{"n":19.90,"N":"x"},"at":"2100-01-01T00:00:00Z"}"#,
            r#"{"id":null,"body":null,"body_base64":"YQ==","headers":null,"delay_ms":18446744073709551615}"#,
        ] {
            let expected = NewMessage::from_json(serde_json::from_str(message).unwrap()).unwrap();
            for parsed in parse_both(message) {
                assert_eq!(format!("{:?}", parsed.expect(message)), format!("{:?}", [&expected]));
            }
        }
    }

    #[test]
    fn other_input_is_left_to_the_lenient_parser() {
        for message in [
            r#"{"ID":"m"}"#,
            r#"{"id":7}"#,
            r#"{"id":"a","id":"a"}"#,
            r#"{"headers":{"a":1,"a":2}}"#,
            r#"{"specversion":"1.0","type":"T","source":"s","id":"m"}"#,
            "[null,null,null,null,null,null,null,null,null,null,null,null,null,null]",
            "{}],[{}",
            &["{}"; MAX_MESSAGES + 1].join(","),
            &format!(r#"{{"body":{}{}}}"#, "[".repeat(json::MAX_VALUES), "]".repeat(json::MAX_VALUES)),
        ] {
            assert!(parse_both(message).iter().all(Option::is_none), "{message:.80}");
        }
        assert!(parse_envelope(r#"["q",null,[{}]]"#).is_none());
    }
}
