//! An event's message in a file: the shape of `sprag export`, which `sprag import` reads.
//! `docs/repair/replay.md` describes it.

use std::{collections::BTreeMap, fmt, sync::Arc};

use clap::Args;
use schemars::JsonSchema;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{Error as _, MapAccess, SeqAccess, Visitor},
};
use serde_json::{Value as Json, json, value::RawValue};
use sprag_macros::async_trait;

use super::{
    Caller,
    time::{self, Time},
    view::{base64, base64_decode, body_texts},
};
use sprag_core::{
    excerpt::excerpt,
    ids::{EndpointName, EventId, EventType, MessageId, SessionId},
    input,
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

impl ExportedEvent {
    /// Replaces the body with a form in which the `masked` paths are hidden.
    pub fn mask_body(&mut self, body: Option<String>, masked: Vec<String>) {
        self.message.body = body;
        self.message.body_base64 = None;
        self.message.body_value = None;
        self.masked = masked;
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExportedFrom {
    pub event_id: EventId,
    pub endpoint: EndpointName,
    #[serde(deserialize_with = "long_event_type")]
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
    #[serde(deserialize_with = "long_text")]
    pub subject: Option<String>,
    #[serde(deserialize_with = "long_text")]
    pub content_type: Option<String>,
    #[serde(deserialize_with = "long_text")]
    pub content_encoding: Option<String>,
    #[serde(deserialize_with = "long_id")]
    pub correlation_id: Option<String>,
    #[serde(deserialize_with = "long_text")]
    pub to: Option<String>,
    #[serde(deserialize_with = "long_text")]
    pub reply_to: Option<String>,
    #[serde(deserialize_with = "long_text")]
    pub reply_to_session: Option<String>,
    /// Strings, numbers and booleans as JSON values; other AMQP types as `{"type": …, "value": …}`.
    #[schemars(with = "BTreeMap<String, Json>")]
    pub headers: RawJson,
    /// The body as text; null when it has none or is not UTF-8.
    pub body: Option<String>,
    pub body_base64: Option<String>,
    /// A body that is an AMQP value, written as a header is.
    #[schemars(with = "Option<Json>")]
    pub body_value: Option<RawJson>,
}

/// JSON that stays text until the destination's size limit is known, because parsed values take many times the memory.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RawJson(Box<RawValue>);

impl From<Json> for RawJson {
    fn from(json: Json) -> Self {
        Self(serde_json::value::to_raw_value(&json).expect("a JSON value can be serialized"))
    }
}

impl Default for RawJson {
    fn default() -> Self {
        json!({}).into()
    }
}

impl PartialEq for RawJson {
    fn eq(&self, other: &Self) -> bool {
        self.0.get() == other.0.get()
    }
}

/// Reads a string without the length limit of [`input::json`]. The destination's limit applies later.
fn long_text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    text_or(deserializer, |raw| input::json::from_raw(raw))
}

/// Like [`long_text`], but also accepts an integer.
fn long_id<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    text_or(deserializer, |raw| input::json::from_member("id", raw))
}

/// An event's type can be its message's subject, so it can be as long.
fn long_event_type<'de, D: Deserializer<'de>>(deserializer: D) -> Result<EventType, D::Error> {
    let raw = <&RawValue>::deserialize(deserializer)?;
    let name = match raw.get().starts_with('"') && !raw.get().contains('\\') {
        true => <&str>::deserialize(raw).map(EventType::from),
        false => input::json::from_raw(raw),
    };
    name.map_err(|error| D::Error::custom(input::json::cause(&error)))
}

fn text_or<'de, D: Deserializer<'de>>(
    deserializer: D,
    other: fn(&RawValue) -> serde_json::Result<Option<String>>,
) -> Result<Option<String>, D::Error> {
    let raw = Box::<RawValue>::deserialize(deserializer)?;
    let is_string = raw.get().starts_with('"');
    let text = if is_string { input::json::unescape(Box::<str>::from(raw).into()).map(Some) } else { other(&raw) };
    text.map_err(|error| D::Error::custom(input::json::cause(&error)))
}

/// Why an exported message cannot be imported.
#[derive(Debug, PartialEq, Eq)]
pub enum ImportError {
    TooLarge,
    Invalid(String),
}

impl From<String> for ImportError {
    fn from(problem: String) -> Self {
        Self::Invalid(problem)
    }
}

impl From<&str> for ImportError {
    fn from(problem: &str) -> Self {
        Self::Invalid(problem.to_owned())
    }
}

impl From<serde_json::Error> for ImportError {
    fn from(error: serde_json::Error) -> Self {
        Self::Invalid(input::json::cause(&error))
    }
}

#[async_trait]
pub trait Exchange {
    async fn export(&self, event: &str, request: Export, caller: &Caller) -> crate::Result<ExportedEvent>;
    /// Sends an exported message to an endpoint's source.
    async fn import(&self, request: Import, caller: &Caller) -> crate::Result<Imported>;
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ExportInput")]
pub struct Export {
    /// Endpoint, if the id exists on more than one.
    #[arg(long)]
    pub endpoint: Option<EndpointName>,
    /// Include masked values. Requires the owner role, and is audited.
    #[serde(default)]
    #[arg(long)]
    pub unmasked: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ImportInput")]
pub struct Import {
    pub file: ExportedEvent,
    /// Destination endpoint. Default: the original endpoint.
    pub to: Option<EndpointName>,
    /// Keep the original ids, so that deduplication applies.
    #[serde(default)]
    pub keep_id: bool,
    /// The endpoint to which the caller is restricted. The import is not noted in the history of another's event.
    #[serde(skip)]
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
        let ((body, body_base64), body_value) = match &message.body {
            Body::None => ((None, None), None),
            Body::Data(bytes) => (body_texts(bytes), None),
            Body::Sections(parts) => (body_texts(&parts.concat()), None),
            Body::Value(value) => ((None, None), Some(written(value))),
            Body::Lists(lists) => {
                ((None, None), Some(typed("sequences", lists.iter().map(|list| all(list)).collect())))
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
            headers: headers.map(|(name, value)| (name.to_string(), written(value))).collect::<Json>().into(),
            body,
            body_base64,
            body_value: body_value.map(RawJson::from),
        }
    }
}

impl ExportedMessage {
    /// The message, or what is wrong with it. Whether its headers may be sent is for others to say.
    ///
    /// A message whose contents exceed `limit` bytes is refused before it is built. The count omits some bytes of
    /// framing, so the caller checks the exact size.
    pub fn into_message(self, limit: usize) -> Result<Message, ImportError> {
        self.measure(limit)?;
        let mut reader = ValueReader { remaining: limit, builds: true };
        let text = |text: Option<String>| text.map(Arc::from);
        let body = match (self.body, self.body_base64, self.body_value) {
            (None, None, None) => Body::None,
            (Some(text), None, None) => Body::Data(text.into()),
            (None, Some(text), None) => Body::Data(base64_decode(&text).ok_or("`body_base64` is not base64")?.into()),
            (None, None, Some(json)) => reader.body(&json.0)?,
            _ => return Err("use only one of `body`, `body_base64` and `body_value`".into()),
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
        reader.headers(&self.headers.0, &mut message)?;
        Ok(message)
    }

    fn measure(&self, limit: usize) -> Result<(), ImportError> {
        let mut reader = ValueReader { remaining: limit, builds: false };
        let addresses = [&self.to, &self.reply_to, &self.reply_to_session];
        let texts = [&self.body, &self.subject, &self.content_type, &self.content_encoding, &self.correlation_id];
        reader.count(texts.into_iter().chain(addresses).flatten().map(String::len).sum())?;
        reader.count(self.body_base64.as_ref().map_or(0, |text| text.trim_end_matches('=').len() / 4 * 3))?;
        reader.headers(&self.headers.0, &mut Message::default())?;
        self.body_value.as_ref().map_or(Ok(()), |json| reader.body(&json.0).map(drop))
    }
}

fn typed(name: &str, value: Json) -> Json {
    json!({ "type": name, "value": value })
}

fn all(values: &[Value]) -> Json {
    values.iter().map(written).collect::<Vec<_>>().into()
}

/// A value in JSON, from which [`ValueReader`] makes the same again.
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

/// The deepest nesting that a store accepts.
const MAX_DEPTH: u32 = 32;
/// The longest escape of one byte in a JSON string: `\u0000`.
const MAX_ESCAPE: usize = 6;

/// Reads AMQP values from JSON text, and stops when their stored size exceeds a limit.
struct ValueReader {
    remaining: usize,
    /// If false, each value is dropped once it is checked and counted, and collections are returned empty.
    builds: bool,
}

impl ValueReader {
    fn count(&mut self, bytes: usize) -> Result<(), ImportError> {
        self.remaining = self.remaining.checked_sub(bytes).ok_or(ImportError::TooLarge)?;
        Ok(())
    }

    fn headers(&mut self, object: &RawValue, message: &mut Message) -> Result<(), ImportError> {
        if !object.get().starts_with('{') {
            return Err("`headers` is not an object".into());
        }
        for_each(object, |key, raw| {
            let name = self.text(key.expect("an object has keys"))?;
            self.count(1 + name.len())?;
            let invalid = |problem: &str| format!("header {:?}: {problem}", excerpt(&name, 200)).into();
            let value = self.value(raw, 0).map_err(|error| match error {
                ImportError::Invalid(problem) => invalid(&problem),
                ImportError::TooLarge => error,
            })?;
            if self.builds && message.properties.insert(name.as_str().into(), value).is_some() {
                return Err(invalid("the name is repeated; remove one"));
            }
            Ok(())
        })
    }

    fn body(&mut self, raw: &RawValue) -> Result<Body, ImportError> {
        if raw.get().starts_with('{')
            && let (name, lists) = self.type_and_value(raw)?
            && name == "sequences"
        {
            let list = |reader: &mut Self, raw: &RawValue| {
                reader.count(1)?;
                reader.list(raw, |reader, item| reader.value(item, 0))
            };
            return self.list(lists, list).map(Body::Lists);
        }
        self.value(raw, 0).map(Body::Value)
    }

    fn value(&mut self, raw: &RawValue, depth: u32) -> Result<Value, ImportError> {
        if depth > MAX_DEPTH {
            return Err(format!("a value has lists or maps more than {MAX_DEPTH} deep").into());
        }
        let value = if raw.get().starts_with('{') {
            let (name, raw) = self.type_and_value(raw)?;
            let item = |reader: &mut Self, raw: &RawValue| reader.value(raw, depth + 1);
            match name.as_str() {
                "list" => Value::List(self.list(raw, item)?),
                "array" => Value::Array(self.list(raw, item)?),
                "map" => Value::Map(self.list(raw, |reader, raw| reader.pair(raw, depth + 1))?),
                "described" => Value::Described(Box::new(self.pair(raw, depth + 1)?)),
                _ => typed_scalar(&name, &self.scalar(raw)?)?,
            }
        } else {
            plain_scalar(self.scalar(raw)?)?
        };
        self.count(min_stored_size(&value))?;
        Ok(value)
    }

    fn list<T>(
        &mut self,
        raw: &RawValue,
        mut read: impl FnMut(&mut Self, &RawValue) -> Result<T, ImportError>,
    ) -> Result<Vec<T>, ImportError> {
        if !raw.get().starts_with('[') {
            return Err("a list is expected".into());
        }
        let mut items = Vec::new();
        for_each(raw, |_, raw| {
            let item = read(self, raw)?;
            if self.builds {
                items.push(item);
            }
            Ok(())
        })?;
        Ok(items)
    }

    fn pair(&mut self, raw: &RawValue, depth: u32) -> Result<(Value, Value), ImportError> {
        let pair = raw.get().starts_with('[').then(|| <(&RawValue, &RawValue)>::deserialize(raw).ok());
        let (first, second) = pair.flatten().ok_or("a pair is expected")?;
        Ok((self.value(first, depth)?, self.value(second, depth)?))
    }

    fn type_and_value<'a>(&self, object: &'a RawValue) -> Result<(String, &'a RawValue), ImportError> {
        let (mut name, mut value) = (None, RawValue::NULL);
        for_each(object, |key, raw| {
            match self.text(key.expect("an object has keys"))?.as_str() {
                "type" if raw.get().starts_with('"') => name = Some(self.text(raw)?),
                "value" => value = raw,
                _ => {}
            }
            Ok(())
        })?;
        Ok((name.ok_or("an object needs a `type` and a `value`")?, value))
    }

    /// A list or an object is never a valid scalar, so it is returned as an empty list without being parsed.
    fn scalar(&self, raw: &RawValue) -> Result<Json, ImportError> {
        match raw.get().as_bytes() {
            [b'"', ..] => self.text(raw).map(Json::String),
            [b'[' | b'{', ..] => Ok(json!([])),
            _ => Ok(input::json::from_raw(raw)?),
        }
    }

    fn text(&self, literal: &RawValue) -> Result<String, ImportError> {
        // Short strings pass, because type names and the text of numbers are not stored.
        if literal.get().len() / MAX_ESCAPE > self.remaining.max(64) {
            return Err(ImportError::TooLarge);
        }
        Ok(input::json::unescape(literal.get().to_owned())?)
    }
}

/// Visits the members of an object, or the items of a list without a key, and collects nothing.
fn for_each<'a>(
    raw: &'a RawValue,
    visit: impl FnMut(Option<&'a RawValue>, &'a RawValue) -> Result<(), ImportError>,
) -> Result<(), ImportError> {
    struct Each<F>(F, Option<ImportError>);

    impl<'a, F: FnMut(Option<&'a RawValue>, &'a RawValue) -> Result<(), ImportError>> Visitor<'a> for &mut Each<F> {
        type Value = ();

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list or an object")
        }

        fn visit_seq<A: SeqAccess<'a>>(self, mut list: A) -> Result<(), A::Error> {
            while let (None, Some(item)) = (&self.1, list.next_element()?) {
                self.1 = self.0(None, item).err();
            }
            Ok(())
        }

        fn visit_map<A: MapAccess<'a>>(self, mut object: A) -> Result<(), A::Error> {
            while let (None, Some((key, value))) = (&self.1, object.next_entry()?) {
                self.1 = self.0(Some(key), value).err();
            }
            Ok(())
        }
    }
    let mut each = Each(visit, None);
    let parsed = raw.deserialize_any(&mut each);
    // Stopping early also fails the parser, so the visitor's error comes first.
    each.1.map_or_else(|| parsed.map_err(ImportError::from), Err)
}

/// A lower bound on the bytes that a store writes for a value, without its items.
fn min_stored_size(value: &Value) -> usize {
    match value {
        Value::Null | Value::Bool(_) | Value::Described(_) => 1,
        Value::Byte(_) | Value::Ubyte(_) | Value::List(_) | Value::Array(_) | Value::Map(_) => 2,
        Value::Short(_) | Value::Ushort(_) => 3,
        Value::Int(_) | Value::Uint(_) | Value::Float(_) | Value::Char(_) => 5,
        Value::Long(_) | Value::Ulong(_) | Value::Double(_) | Value::Timestamp(_) => 9,
        Value::Uuid(_) => 17,
        Value::Binary(bytes) | Value::Decimal(bytes) => 2 + bytes.len(),
        Value::String(text) | Value::Symbol(text) => 2 + text.len(),
    }
}

/// The AMQP value of a JSON scalar.
pub fn plain_scalar(json: Json) -> Result<Value, &'static str> {
    match json {
        Json::Null => Ok(Value::Null),
        Json::Bool(value) => Ok(Value::Bool(value)),
        Json::String(text) => Ok(Value::string(text)),
        Json::Number(number) => {
            let whole = number.as_i64().map(Value::Long).or_else(|| number.as_u64().map(Value::Ulong));
            Ok(whole.unwrap_or_else(|| Value::Double(number.as_f64().unwrap_or_default())))
        }
        Json::Array(_) | Json::Object(_) => Err("a list is written as {\"type\": \"list\", \"value\": […]}"),
    }
}

fn typed_scalar(name: &str, value: &Json) -> Result<Value, String> {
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
        other => Err(format!("there is no type {:?}", excerpt(other, 200))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn through(message: &Message) -> Message {
        let text = serde_json::to_string(&ExportedMessage::from(message)).expect("JSON");
        serde_json::from_str::<ExportedMessage>(&text).expect("its own shape").into_message(1_000).expect("a message")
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
        assert_eq!(exported.headers, json!({ "own": "RetryRequest" }).into());
        message.set_property(property::MESSAGE_TYPE, Value::string("OrderPlaced"));
        let expected = json!({ property::MESSAGE_TYPE: "OrderPlaced", "own": "RetryRequest" });
        assert_eq!(ExportedMessage::from(&message).headers, expected.into());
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
            let error = message.into_message(1_000).expect_err(text);
            assert!(matches!(&error, ImportError::Invalid(problem) if problem.contains(text)), "{error:?}");
        }
    }
}
