//! The body of a service's result, and the host calls that it stands for.
//!
//! A parsed value can take many times the bytes of its text. So lists are counted before they are built, and each
//! message is parsed only when the one before it has passed the run's limits.

use std::{fmt, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::{
    Deserialize, Deserializer,
    de::{Error as _, IgnoredAny, MapAccess, Visitor},
};
use serde_json::{Value, value::RawValue};
use sprag_core::{
    call,
    excerpt::excerpt,
    format::{self, PublishFormat},
    input::json,
    outcome::kind,
    retry::limit_requested_delay,
};

use super::event::{BYTES, JSON};
use crate::{
    bindings::sprag::handler::{
        outgoing::{Content, Host as _, OutgoingMessage, PublishError, ReplyAddress},
        types as wit,
    },
    host::MAX_PROPERTIES,
    reply,
    run_state::RunState,
};

/// A failed attempt keeps 8 KiB of its log. Languages differ in which end of a stack trace matters.
const STACK_END: usize = 3 << 10;
/// Of a parser's error, which can quote a value of any size.
const MAX_PROBLEM: usize = 500;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ServiceResult<'a> {
    result: Kind,
    #[serde(borrow)]
    reply: Option<&'a RawValue>,
    #[serde(borrow)]
    publish: Option<&'a RawValue>,
    #[serde(borrow)]
    timers: Option<&'a RawValue>,
    reason: Option<String>,
    external_id: Option<String>,
    expected_by: Option<String>,
    kind: Option<String>,
    text: Option<String>,
    stack: Option<String>,
    retry_after_ms: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Kind {
    Done,
    Handoff,
    Discard,
    Failed,
    Transient,
    DeadLetter,
    Wait,
}

/// A reply, a message to publish or a timer. Serde cannot flatten a [`RawValue`], so they share one type.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Effect {
    r#type: Option<String>,
    full_type: Option<String>,
    correlation_id: Option<String>,
    content_type: Option<String>,
    properties: Option<Properties>,
    #[serde(default, deserialize_with = "keep_null")]
    data: Option<Box<RawValue>>,
    text: Option<String>,
    data_base64: Option<String>,
    entity: Option<String>,
    id: Option<String>,
    session: Option<String>,
    at: Option<String>,
    reply_to: Option<String>,
    name: Option<String>,
    delay_ms: Option<u64>,
    cancel: Option<bool>,
}

struct Properties(Vec<(String, Box<RawValue>)>);

impl<'de> Deserialize<'de> for Properties {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Properties {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object of properties")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(property) = map.next_entry()? {
            if self.0.len() == MAX_PROPERTIES {
                return Err(A::Error::custom(format_args!("a message has more than {MAX_PROPERTIES} properties")));
            }
            self.0.push(property);
        }
        Ok(self)
    }
}

fn keep_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Deserialize::deserialize(deserializer).map(Some)
}

pub(super) type Answer = Result<wit::Success, wit::Failure>;

pub(super) fn failed(kind: &str, text: String) -> wit::Failure {
    wit::Failure::Failed(wit::Failed { kind: kind.to_owned(), text, retry_after: None })
}

fn invalid(problem: impl fmt::Display) -> wit::Failure {
    let problem = problem.to_string();
    failed(kind::SERVICE_RESPONSE, format!("the service's result is invalid: {}", excerpt(&problem, MAX_PROBLEM)))
}

fn parse<'a, T: Deserialize<'a>>(place: &str, raw: &'a RawValue) -> Result<T, wit::Failure> {
    serde_json::from_str(raw.get()).map_err(|error| invalid(format_args!("in `{place}`: {error}")))
}

/// The items of a list of at most `limits.outgoing` messages or timers.
fn items<'a>(place: &str, list: Option<&'a RawValue>, state: &RunState) -> Result<Vec<&'a RawValue>, wit::Failure> {
    let Some(list) = list else { return Ok(Vec::new()) };
    let limit = state.shared.config.limits.outgoing;
    // A vector of a type without a size only counts.
    let count = parse::<Vec<IgnoredAny>>(place, list)?.len();
    if count > limit as usize {
        let text = format!("{count} items in `{place}`, where a run may have at most {limit} (limits.outgoing)");
        return Err(failed(kind::OUTPUT_LIMIT, text));
    }
    parse(place, list)
}

impl<'a> ServiceResult<'a> {
    pub(super) fn parse(json: &'a [u8]) -> Result<Self, wit::Failure> {
        serde_json::from_slice(json).map_err(invalid)
    }

    pub(super) fn is_success(&self) -> bool {
        matches!(self.result, Kind::Done | Kind::Handoff | Kind::Discard)
    }

    pub(super) fn is_failure(&self) -> bool {
        matches!(self.result, Kind::Failed | Kind::DeadLetter)
    }

    pub(super) fn is_wait(&self) -> bool {
        self.result == Kind::Wait
    }

    pub(super) fn text(&self) -> &str {
        self.text.as_deref().unwrap_or_default()
    }

    pub(super) fn record_stack(&self, state: &RunState) {
        if let Some(stack) = &self.stack {
            state.sink.record_backtrace(&shorten(stack));
        }
    }

    pub(super) fn apply(self, state: &mut RunState) -> Answer {
        self.record_stack(state);
        if matches!(self.result, Kind::Done | Kind::Handoff) {
            for message in items("publish", self.publish, state)? {
                parse::<Effect>("publish", message)?.publish(state)?;
            }
            for timer in items("timers", self.timers, state)? {
                parse::<Effect>("timers", timer)?.change_timer(state)?;
            }
            if let Some(reply) = self.reply {
                parse::<Effect>("reply", reply)?.reply(state)?;
            }
        }
        let reason = self.reason.unwrap_or_default();
        let requested_delay = self.retry_after_ms.map(Duration::from_millis);
        let (text, delay) = limit_requested_delay(&self.text.unwrap_or_default(), requested_delay);
        let retry_after = delay.map(|delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX));
        match self.result {
            Kind::Done => Ok(wit::Success::Done),
            Kind::Discard => Ok(wit::Success::Discard(reason)),
            Kind::Handoff => {
                let expected_by = parse_time("expected_by", self.expected_by)?;
                Ok(wit::Success::Handoff(wit::Handoff { reason, external_id: self.external_id, expected_by }))
            }
            Kind::Failed => {
                Err(wit::Failure::Failed(wit::Failed { kind: self.kind.unwrap_or_default(), text, retry_after }))
            }
            Kind::Transient | Kind::Wait => Err(wit::Failure::Transient(wit::Transient { text, retry_after })),
            Kind::DeadLetter => Err(wit::Failure::DeadLetter(wit::DeadLetter { reason, text })),
        }
    }
}

impl Effect {
    fn publish(mut self, state: &mut RunState) -> Result<(), wit::Failure> {
        let entity = required("entity", self.entity.take())?;
        let message_id = self.id.take();
        let session_id = self.session.take();
        let at = parse_time("at", self.at.take())?;
        let reply_to = self.reply_to.take();
        if !call::is_address(&entity) {
            self.choose_type(state.input.destinations.publish_format());
        }
        let Content { event_type, correlation_id, content_type, properties, body } = self.into_content("publish")?;
        let message = OutgoingMessage {
            entity,
            event_type,
            message_id,
            session_id,
            correlation_id,
            content_type,
            properties,
            body,
        };
        check(match (reply_to, at) {
            (Some(entity), at) => state.publish_request(message, ReplyAddress { entity, session_id: None }, at),
            (None, Some(at)) => state.schedule(message, at),
            (None, None) => state.publish(message),
        })
    }

    fn change_timer(mut self, state: &mut RunState) -> Result<(), wit::Failure> {
        let name = required("name", self.name.take())?;
        if self.cancel.take() == Some(true) {
            return check(state.cancel_timer(name));
        }
        let delay = required("delay_ms", self.delay_ms.take())?;
        check(state.set_timer(name, delay, self.into_content("timers")?))
    }

    /// The job has committed by now, and may serve both sends and calls. So a reply that nobody expects is no error.
    fn reply(mut self, state: &mut RunState) -> Result<(), wit::Failure> {
        let input = &state.input;
        if !call::expects_reply(&input.message) {
            let event_type = self.r#type.as_deref().unwrap_or_default();
            let format = input.destinations.publish_format();
            self.choose_type(format::reply_format(event_type, format, &input.message, &input.decoded));
        }
        let content = self.into_content("reply")?;
        if reply::has_address(&state.input) { check(state.reply(content)) } else { Ok(()) }
    }

    /// Timers and replies to Sprag's own callers have no format, and so keep `type`.
    fn choose_type(&mut self, format: PublishFormat) {
        if format.uses_full_type() && self.r#type.is_some() && self.full_type.is_some() {
            self.r#type = self.full_type.take();
        }
    }

    /// The members that belong to `place` have been taken.
    fn into_content(self, place: &str) -> Result<Content, wit::Failure> {
        let left = [
            ("entity", self.entity.is_some()),
            ("id", self.id.is_some()),
            ("session", self.session.is_some()),
            ("at", self.at.is_some()),
            ("reply_to", self.reply_to.is_some()),
            ("name", self.name.is_some()),
            ("delay_ms", self.delay_ms.is_some()),
            ("cancel", self.cancel.is_some()),
        ];
        if let Some((name, _)) = left.into_iter().find(|(_, is_left)| *is_left) {
            return Err(invalid(format_args!("`{name}` does not belong in `{place}`")));
        }
        let (body, default_type) = match (self.data, self.text, self.data_base64) {
            (None, None, None) => (Vec::new(), None),
            (Some(json), None, None) => (json.get().into(), Some(JSON)),
            (None, Some(text), None) => (text.into(), Some("text/plain; charset=utf-8")),
            (None, None, Some(encoded)) => {
                let decoded = BASE64_STANDARD.decode(encoded);
                (decoded.map_err(|error| invalid(format_args!("`data_base64`: {error}")))?, Some(BYTES))
            }
            _ => return Err(invalid("a message can have only one of `data`, `text` and `data_base64`")),
        };
        Ok(Content {
            event_type: required("type", self.r#type)?,
            correlation_id: self.correlation_id,
            content_type: self.content_type.or(default_type.map(str::to_owned)),
            properties: self.properties.into_iter().flat_map(|it| it.0).map(to_property).collect::<Result<_, _>>()?,
            body,
        })
    }
}

fn required<T>(name: &str, value: Option<T>) -> Result<T, wit::Failure> {
    value.ok_or_else(|| invalid(format_args!("a message or a timer lacks `{name}`")))
}

fn parse_time(name: &str, text: Option<String>) -> Result<Option<u64>, wit::Failure> {
    let time = text.map(|text| text.parse::<jiff::Timestamp>()).transpose();
    let time = time.map_err(|error| invalid(format_args!("`{name}` is not an RFC 3339 time: {error}")))?;
    Ok(time.map(|time| u64::try_from(time.as_millisecond()).unwrap_or(0)))
}

fn to_property((name, raw): (String, Box<RawValue>)) -> Result<wit::PropertyResult, wit::Failure> {
    use wit::PropertyValueResult as Property;
    // Parsing a list or an object would build all of it.
    let is_scalar = !raw.get().starts_with(['[', '{']);
    let value = if is_scalar { json::from_member(&name, &raw).map_err(invalid)? } else { Value::Array(Vec::new()) };
    let value = match value {
        Value::Null => Property::Null,
        Value::Bool(value) => Property::Boolean(value),
        Value::String(text) => Property::Text(text),
        Value::Number(number) => (number.as_i64().map(Property::Integer))
            .or(number.as_u64().map(Property::Unsigned))
            .or(number.as_f64().map(Property::Float))
            .expect("a number has one of these types"),
        Value::Array(_) | Value::Object(_) => {
            return Err(invalid(format_args!("the property {:?} is a list or an object", excerpt(&name, 200))));
        }
    };
    Ok(wit::PropertyResult { name, value })
}

/// Gives a refused message the kinds that the SDKs give it.
fn check<T>(called: wasmtime::Result<Result<T, PublishError>>) -> Result<(), wit::Failure> {
    match called.map_err(invalid)? {
        Ok(_) => Ok(()),
        Err(PublishError::NotAllowed(text)) => Err(failed("publish-not-allowed", text)),
        Err(PublishError::Invalid(text)) => Err(failed("publish-invalid", text)),
        Err(PublishError::TooMuch(text)) => Err(failed("publish-too-much", text)),
    }
}

/// Omits the middle of a long stack trace.
fn shorten(stack: &str) -> String {
    let first = take_fitting(stack.lines());
    let rest = stack.lines().count() - first.len();
    let mut last = take_fitting(stack.lines().rev().take(rest));
    last.reverse();
    match rest - last.len() {
        0 => stack.to_owned(),
        omitted => {
            let notice = format!("… ({omitted} lines omitted)");
            [first.as_slice(), &[notice.as_str()], last.as_slice()].concat().join("\n")
        }
    }
}

/// The lines that fit into one end of a stack trace.
fn take_fitting<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut room = STACK_END;
    let fits = |line: &&str| {
        let has_room = room > 0;
        room = room.saturating_sub(line.len().min(1 << 10) + 8);
        has_room
    };
    lines.take_while(fits).collect()
}
