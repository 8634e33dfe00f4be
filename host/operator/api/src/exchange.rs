//! An event's message in a file: the shape of `sprag export`, which `sprag import` reads. `docs/exchange.md` describes it.

use std::{collections::BTreeMap, sync::Arc};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::{
    time::{self, Time},
    view::{base64, base64_decode},
};
use sprag_core::{
    excerpt::excerpt,
    ids::{EndpointName, EventId, EventType, MessageId, SessionId},
    message::{Body, Message, MessageType, Value, property, uuid_of, uuid_text},
    outcome::Outcome,
    time::Timestamp,
};

/// The shape that this build writes, and the newest that it reads.
pub const VERSION: u32 = 1;

/// An event's message, and where it comes from.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExportedEvent {
    /// Version of the export format.
    pub sprag_event: u32,
    pub exported_at: Time,
    pub event: ExportedFrom,
    pub message: ExportedMessage,
    /// Masked paths in the body. A masked export cannot be imported.
    #[serde(default)]
    pub masked: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExportedFrom {
    pub event_id: EventId,
    pub endpoint: EndpointName,
    pub event_type: EventType,
    pub outcome: Outcome,
    pub enqueued_at: Time,
}

/// A message without the properties added by the host or broker.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ExportedMessage {
    pub message_id: Option<MessageId>,
    pub session: Option<SessionId>,
    pub subject: Option<String>,
    pub content_type: Option<String>,
    pub content_encoding: Option<String>,
    pub correlation_id: Option<String>,
    pub to: Option<String>,
    pub reply_to: Option<String>,
    pub reply_to_session: Option<String>,
    /// Strings, numbers and booleans as JSON values; other AMQP types as `{"type": …, "value": …}`.
    pub headers: BTreeMap<String, Json>,
    /// The body as text; null when it has none or is not UTF-8.
    pub body: Option<String>,
    pub body_base64: Option<String>,
    /// A body that is an AMQP value, written as a header is.
    pub body_value: Option<Json>,
}

/// What is to be imported, and where to.
#[derive(Debug, Clone, PartialEq)]
pub struct Import {
    pub file: ExportedEvent,
    /// None: the endpoint that it was exported from.
    pub to: Option<EndpointName>,
    /// Under its own ids, so that an inbox that knows them takes it for a duplicate. Else as a new event that names the original as its cause.
    pub keep_id: bool,
    /// The only endpoint that the caller sees; None: all. The history of another one's event does not tell of the import.
    pub only: Option<EndpointName>,
}

/// A message that was imported.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Imported {
    pub endpoint: EndpointName,
    pub event_id: EventId,
    pub message_id: MessageId,
    /// Why the audit entry could not be written; null on success. The message was sent in either case.
    pub audit_error: Option<String>,
}

impl From<&Message> for ExportedMessage {
    fn from(message: &Message) -> Self {
        let text = |text: &Option<Arc<str>>| text.as_deref().map(str::to_owned);
        let own = |name: &str| {
            property::RESERVED.contains(&name)
                || (name == property::MESSAGE_TYPE
                    && message.text_property(name).and_then(MessageType::from_name).is_some())
                || name == property::EVENT_ID
        };
        let headers = message.properties.iter().filter(|(name, _)| !own(name));
        let data = |bytes: &[u8]| match std::str::from_utf8(bytes) {
            Ok(text) => (Some(text.to_owned()), None, None),
            Err(_) => (None, Some(base64(bytes)), None),
        };
        let (body, body_base64, body_value) = match &message.body {
            Body::None => (None, None, None),
            Body::Data(bytes) => data(bytes),
            Body::Sections(parts) => data(&parts.concat()),
            Body::Value(value) => (None, None, Some(written(value))),
            Body::Lists(lists) => {
                (None, None, Some(typed("sequences", lists.iter().map(|list| all(list)).collect::<Vec<_>>().into())))
            }
        };
        Self {
            message_id: message.message_id.clone(),
            session: message.session_id.clone(),
            subject: text(&message.subject),
            content_type: text(&message.content_type),
            content_encoding: message.rare.as_ref().and_then(|rare| text(&rare.content_encoding)),
            correlation_id: text(&message.correlation_id),
            to: text(&message.to),
            reply_to: text(&message.reply_to),
            reply_to_session: text(&message.reply_to_session_id),
            headers: headers.map(|(name, value)| (name.to_string(), written(value))).collect(),
            body,
            body_base64,
            body_value,
        }
    }
}

impl ExportedMessage {
    /// The message, or what is wrong with it. Whether its headers may be sent is for others to say.
    pub fn into_message(self) -> Result<Message, String> {
        let text = |text: Option<String>| text.map(Arc::from);
        let body = match (self.body, self.body_base64, self.body_value) {
            (None, None, None) => Body::None,
            (Some(text), None, None) => Body::Data(text.into()),
            (None, Some(text), None) => Body::Data(base64_decode(&text).ok_or("`body_base64` is not base64")?.into()),
            (None, None, Some(json)) => match json.get("type").and_then(Json::as_str) {
                Some("sequences") => Body::Lists(
                    items(&json["value"])?
                        .iter()
                        .map(|list| items(list)?.iter().map(read).collect())
                        .collect::<Result<_, String>>()?,
                ),
                _ => Body::Value(read(&json)?),
            },
            _ => return Err("use only one of `body`, `body_base64` and `body_value`".to_owned()),
        };
        let mut message = Message {
            message_id: self.message_id,
            session_id: self.session,
            subject: text(self.subject),
            content_type: text(self.content_type),
            correlation_id: text(self.correlation_id),
            to: text(self.to),
            reply_to: text(self.reply_to),
            reply_to_session_id: text(self.reply_to_session),
            body,
            ..Message::default()
        };
        if let Some(encoding) = self.content_encoding {
            message.rare_mut().content_encoding = Some(encoding.into());
        }
        for (name, json) in self.headers {
            let value = read(&json).map_err(|error| format!("header {name:?}: {error}"))?;
            message.properties.insert(name.into(), value);
        }
        Ok(message)
    }
}

fn typed(name: &str, value: Json) -> Json {
    json!({ "type": name, "value": value })
}

fn all(values: &[Value]) -> Json {
    values.iter().map(written).collect::<Vec<_>>().into()
}

/// A value in JSON, from which [`read`] makes the same again.
fn written(value: &Value) -> Json {
    match value {
        Value::Null => Json::Null,
        Value::Bool(value) => (*value).into(),
        Value::Long(n) => (*n).into(),
        Value::String(text) => text.as_ref().into(),
        Value::Double(n) if n.is_finite() => (*n).into(),
        Value::Double(n) => typed("double", n.to_string().into()),
        Value::Float(n) => typed("float", n.to_string().into()),
        Value::Byte(n) => typed("byte", (*n).into()),
        Value::Ubyte(n) => typed("ubyte", (*n).into()),
        Value::Short(n) => typed("short", (*n).into()),
        Value::Ushort(n) => typed("ushort", (*n).into()),
        Value::Int(n) => typed("int", (*n).into()),
        Value::Uint(n) => typed("uint", (*n).into()),
        Value::Ulong(n) => typed("ulong", (*n).into()),
        Value::Char(c) => typed("char", c.to_string().into()),
        Value::Timestamp(at) => typed("timestamp", at.0.into()),
        Value::Uuid(bytes) => typed("uuid", uuid_text(bytes).into()),
        Value::Binary(bytes) => typed("binary", base64(bytes).into()),
        Value::Decimal(bytes) => typed("decimal", base64(bytes).into()),
        Value::Symbol(text) => typed("symbol", text.as_ref().into()),
        Value::List(items) => typed("list", all(items)),
        Value::Array(items) => typed("array", all(items)),
        Value::Map(entries) => {
            let pairs = entries.iter().map(|(key, value)| json!([written(key), written(value)]));
            typed("map", pairs.collect::<Vec<_>>().into())
        }
        Value::Described(described) => typed("described", json!([written(&described.0), written(&described.1)])),
    }
}

fn items(json: &Json) -> Result<&Vec<Json>, String> {
    json.as_array().ok_or_else(|| "a list is expected".to_owned())
}

fn pair(json: &Json) -> Result<(Value, Value), String> {
    match items(json)?.as_slice() {
        [first, second] => Ok((read(first)?, read(second)?)),
        _ => Err("a pair is expected".to_owned()),
    }
}

fn read(json: &Json) -> Result<Value, String> {
    let object = match json {
        Json::Null => return Ok(Value::Null),
        Json::Bool(value) => return Ok(Value::Bool(*value)),
        Json::String(text) => return Ok(Value::string(text.as_str())),
        Json::Number(number) => {
            let whole = number.as_i64().map(Value::Long).or_else(|| number.as_u64().map(Value::Ulong));
            return Ok(whole.unwrap_or_else(|| Value::Double(number.as_f64().unwrap_or_default())));
        }
        Json::Array(_) => return Err("a list is written as {\"type\": \"list\", \"value\": […]}".to_owned()),
        Json::Object(object) => object,
    };
    let name = object.get("type").and_then(Json::as_str).ok_or("an object needs a `type` and a `value`")?;
    let value = object.get("value").unwrap_or(&Json::Null);
    let wrong = || match value {
        Json::String(text) => format!("{:?} is not a valid {name}", excerpt(text, 200)),
        Json::Array(_) | Json::Object(_) => format!("a list or an object is not a valid {name}"),
        _ => format!("{value} is not a valid {name}"),
    };
    let text = || value.as_str().ok_or_else(wrong);
    let bytes = || text().and_then(|text| base64_decode(text).ok_or_else(wrong));
    /// A number of the type that the variant has.
    macro_rules! number {
        ($variant:ident) => {
            value.as_i64().and_then(|n| n.try_into().ok()).map(Value::$variant).ok_or_else(wrong)
        };
    }
    match name {
        "byte" => number!(Byte),
        "ubyte" => number!(Ubyte),
        "short" => number!(Short),
        "ushort" => number!(Ushort),
        "int" => number!(Int),
        "uint" => number!(Uint),
        "long" => number!(Long),
        "ulong" => value.as_u64().map(Value::Ulong).ok_or_else(wrong),
        "float" => text()?.parse().map(Value::Float).map_err(|_| wrong()),
        "double" => text()?.parse().map(Value::Double).map_err(|_| wrong()),
        "char" => text()?.parse().map(Value::Char).map_err(|_| wrong()),
        "timestamp" => match value {
            Json::String(text) => time::parse(text).map(Value::Timestamp).ok_or_else(wrong),
            other => other.as_i64().map(|at| Value::Timestamp(Timestamp(at))).ok_or_else(wrong),
        },
        "uuid" => uuid_of(text()?).map(Value::Uuid).ok_or_else(wrong),
        "binary" => Ok(Value::Binary(bytes()?.into())),
        "decimal" => Ok(Value::Decimal(bytes()?.into())),
        "symbol" => Ok(Value::Symbol(text()?.into())),
        "list" => items(value)?.iter().map(read).collect::<Result<_, _>>().map(Value::List),
        "array" => items(value)?.iter().map(read).collect::<Result<_, _>>().map(Value::Array),
        "map" => items(value)?.iter().map(pair).collect::<Result<_, _>>().map(Value::Map),
        "described" => Ok(Value::Described(Box::new(pair(value)?))),
        other => Err(format!("there is no type {:?}", excerpt(other, 200))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn through(message: &Message) -> Message {
        let text = serde_json::to_string(&ExportedMessage::from(message)).expect("JSON");
        serde_json::from_str::<ExportedMessage>(&text).expect("its own shape").into_message().expect("a message")
    }

    #[test]
    fn a_message_comes_back_as_it_went() {
        let values = [
            Value::Null,
            Value::Bool(true),
            Value::Byte(-3),
            Value::Ubyte(3),
            Value::Short(-300),
            Value::Ushort(300),
            Value::Int(7),
            Value::Uint(7),
            Value::Long(i64::MIN),
            Value::Ulong(u64::MAX),
            Value::Float(0.1),
            Value::Double(1.0),
            Value::Double(f64::INFINITY),
            Value::Char('𝄞'),
            Value::Timestamp(Timestamp(1_790_000_000_000)),
            Value::Uuid([7; 16]),
            Value::Binary(vec![0, 255].into()),
            Value::Decimal(vec![1, 2, 3, 4].into()),
            Value::string("grün"),
            Value::Symbol("s".into()),
            Value::List(vec![Value::Int(1), Value::List(vec![])]),
            Value::Array(vec![Value::Uint(1)]),
            Value::Map(vec![(Value::string("a"), Value::Null)]),
            Value::Described(Box::new((Value::Ulong(9), Value::string("x")))),
        ];
        let mut message = Message {
            message_id: Some("m".into()),
            session_id: Some("s".into()),
            subject: Some("t".into()),
            reply_to: Some("r".into()),
            ..Message::default()
        };
        message.rare_mut().content_encoding = Some("gzip".into());
        for (n, value) in values.iter().enumerate() {
            message.set_property(&format!("p{n}"), value.clone());
        }
        let bodies = [
            Body::None,
            Body::Data("{}".into()),
            Body::Data(vec![0xff].into()),
            Body::Value(values[20].clone()),
            Body::Lists(vec![vec![Value::Int(1)], vec![]]),
        ];
        for body in bodies {
            let message = Message { body, ..message.clone() };
            assert_eq!(through(&message), message);
        }
    }

    /// P31: what only a host may write is neither in the file nor believed of it.
    #[test]
    fn what_a_host_had_added_stays_behind() {
        let mut message = Message::default();
        for name in property::RESERVED.into_iter().chain([property::MESSAGE_TYPE, property::EVENT_ID, "own"]) {
            message.set_property(name, Value::string("RetryRequest"));
        }
        let exported = ExportedMessage::from(&message);
        assert_eq!(exported.headers.keys().collect::<Vec<_>>(), ["own"]);
        message.set_property(property::MESSAGE_TYPE, Value::string("OrderPlaced"));
        assert_eq!(ExportedMessage::from(&message).headers[property::MESSAGE_TYPE], "OrderPlaced");
    }

    #[test]
    fn what_is_wrong_is_said() {
        for (json, text) in [
            (json!({ "body": "a", "body_base64": "YQ==" }), "one of `body`"),
            (json!({ "headers": { "a": [1] } }), "header \"a\": a list is written as"),
            (json!({ "headers": { "a": { "type": "byte", "value": 300 } } }), "300 is not a valid byte"),
            (json!({ "headers": { "a": { "type": "word", "value": 3 } } }), "no type \"word\""),
        ] {
            let message: ExportedMessage = serde_json::from_value(json).expect("the shape");
            let error = message.into_message().expect_err(text);
            assert!(error.contains(text), "{error}");
        }
    }
}
