//! The scenario file format.

use std::{collections::BTreeMap, fmt, fs, path::Path, time::Duration};

use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, Visitor, value::MapAccessDeserializer},
};
use serde_json::Value;
use sprag_core::{
    call::Ticket,
    input::text,
    message::{self, Body, Message, property},
    outcome::Outcome,
    time::Timestamp,
    typography::{annotate, explain_error},
};
pub(crate) use sprag_replay::stub::Json;
use sprag_replay::stub::{self, Stub};
use toml::Spanned;

use crate::{Problem, service_stub::ServiceStub};

/// 2030-01-01T00:00:00Z.
const DEFAULT_START: Timestamp = Timestamp(1_893_456_000_000);
const MAX_DELAY: Duration = Duration::from_secs(36_525 * 86_400);

const EVENT_FIELDS: &[&str] = &["endpoint", "id", "type", "session", "outcome", "error", "reason", "attempts"];
const MESSAGE_FIELDS: &[&str] = &["to", "type", "id", "session", "body", "headers", "correlation_id", "delay"];
const REQUEST_FIELDS: &[&str] = &["method", "url", "headers", "body"];
const REPLY_FIELDS: &[&str] = &["id", "endpoint", "status", "type", "content_type", "body", "error", "text"];
const CALL_STATUSES: &[&str] = &["completed", "failed", "pending", "parked", "retrying", "handed-off"];

/// A table whose keys are names from `sprag.toml`.
type ByName<T> = BTreeMap<Spanned<String>, T>;
pub(crate) type Patterns = Spanned<Vec<Spanned<Json>>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Scenario {
    #[serde(default = "all_faults")]
    pub faults: Vec<Fault>,
    /// The names of the schedules that fire. `None`: all.
    pub schedules: Option<Vec<Spanned<String>>>,
    #[serde(default)]
    pub given: Given,
    #[serde(default)]
    pub http: Vec<Spanned<Stub>>,
    #[serde(default, rename = "service")]
    pub services: Vec<Spanned<ServiceStub>>,
    #[serde(default, rename = "step")]
    pub steps: Vec<Spanned<Step>>,
    #[serde(skip)]
    text: String,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Fault {
    Duplicates,
    Crashes,
}

fn all_faults() -> Vec<Fault> {
    vec![Fault::Duplicates, Fault::Crashes]
}

#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub(crate) struct Given {
    time: Option<Spanned<Json>>,
    pub state: ByName<BTreeMap<String, Json>>,
    pub config: ByName<BTreeMap<String, Json>>,
    pub env: ByName<BTreeMap<String, Json>>,
    pub sql: Vec<Spanned<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a [[step]] table")]
pub(crate) struct Step {
    #[serde(default, deserialize_with = "one_message")]
    pub send: Option<Input>,
    /// Moved to `send` when the file is loaded.
    #[serde(default, deserialize_with = "one_message")]
    pub call: Option<Input>,
    #[serde(default, deserialize_with = "one_message")]
    pub query: Option<Input>,
    /// The `expect.reply` of a step with `query`.
    #[serde(skip)]
    pub query_reply: Option<Spanned<Json>>,
    pub advance: Option<Delay>,
    #[serde(default)]
    pub expect: Expect,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Input {
    pub to: Option<Spanned<String>>,
    #[serde(rename = "type")]
    event_type: Option<String>,
    id: Option<String>,
    session: Option<String>,
    body: Option<Json>,
    #[serde(default)]
    headers: BTreeMap<String, Spanned<Json>>,
    subject: Option<String>,
    content_type: Option<String>,
    correlation_id: Option<String>,
    reply_to: Option<String>,
    reply_to_session: Option<String>,
    ttl: Option<Delay>,
    #[serde(skip)]
    pub is_call: bool,
}

#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub(crate) struct Expect {
    pub events: Vec<Spanned<Json>>,
    pub state: ByName<BTreeMap<Spanned<String>, Json>>,
    pub absent: ByName<Vec<Spanned<String>>>,
    pub published: Option<Patterns>,
    pub reply: Option<Spanned<Json>>,
    pub http: Option<Patterns>,
    pub timers: Option<Spanned<Vec<String>>>,
    pub sql: Vec<Query>,
    pub workflows: Vec<Spanned<Json>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with `query` and `rows`")]
pub(crate) struct Query {
    pub query: Spanned<String>,
    pub rows: Vec<Vec<Json>>,
}

#[derive(Deserialize, Clone, Copy)]
#[serde(try_from = "Json")]
pub(crate) struct Delay(pub Duration);

impl TryFrom<Json> for Delay {
    type Error = String;

    fn try_from(value: Json) -> Result<Self, String> {
        let parsed = humantime::parse_duration(&value.text());
        if parsed.as_ref().is_ok_and(|duration| *duration > MAX_DELAY) {
            return Err(format!("{} is longer than 100 years", value.0));
        }
        parsed.map(Self).map_err(|_| format!("{} is not a duration such as \"500ms\", \"15m\" or \"2d\"", value.0))
    }
}

/// Serde would read an array of messages as the fields of one.
fn one_message<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Input>, D::Error> {
    struct Table;

    impl<'de> Visitor<'de> for Table {
        type Value = Input;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(r#"one message per [[step]], as in { to = "orders", type = "OrderPlaced" }"#)
        }

        fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Input, A::Error> {
            Input::deserialize(MapAccessDeserializer::new(map))
        }
    }

    deserializer.deserialize_map(Table).map(Some)
}

fn line_at(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}

impl Scenario {
    pub(crate) fn load(file: &Path) -> Result<Self, Problem> {
        let bytes = fs::read(file).map_err(Problem::error)?;
        let text = text::decode(&bytes).map_err(Problem::error)?.replace("\r\n", "\n");
        let parsed = toml::from_str(&text).map_err(|error| {
            let message = error.message().replace("map, expected a sequence", "table, expected an array or [[table]]");
            let Some(span) = error.span() else { return Problem::error(message) };
            Problem::error(explain_error(&text, span.start, &message)).at(line_at(&text, span.start))
        })?;
        if let Some((offset, cause)) = stub::find_rounded_number(&text) {
            return Err(Problem::error(cause).at(line_at(&text, offset)));
        }
        let mut scenario = Self { text, ..parsed };
        prepare_calls(&mut scenario)?;
        scenario.validate()?;
        prepare_queries(&mut scenario)?;
        Ok(scenario)
    }

    pub(crate) fn line<T>(&self, value: &Spanned<T>) -> usize {
        line_at(&self.text, value.span().start)
    }

    pub(crate) fn error<T>(&self, value: &Spanned<T>, cause: impl ToString) -> Problem {
        Problem::error(annotate(&self.text, value.span(), &cause.to_string())).at(self.line(value))
    }

    pub(crate) fn check_name(&self, kind: &str, name: &Spanned<String>, known: &[&str]) -> Result<(), Problem> {
        if known.contains(&name.get_ref().as_str()) {
            return Ok(());
        }
        Err(self.error(name, format!("unknown {kind} `{}`, expected one of: {}", name.get_ref(), known.join(", "))))
    }

    pub(crate) fn start(&self) -> Result<Timestamp, Problem> {
        let Some(time) = &self.given.time else { return Ok(DEFAULT_START) };
        match time.get_ref().text().parse::<jiff::Timestamp>() {
            Ok(parsed) if parsed.as_millisecond() >= 0 => Ok(Timestamp(parsed.as_millisecond())),
            _ => Err(self.error(time, "`time` must be after 1969 and have an offset, as in 2030-01-01T00:00:00Z")),
        }
    }

    fn validate(&self) -> Result<(), Problem> {
        for stub in &self.http {
            stub.get_ref().validate().map_err(|cause| self.error(stub, cause))?;
        }
        for stub in &self.services {
            stub.get_ref().validate().map_err(|cause| self.error(stub, cause))?;
        }
        for Step { send, query, expect, .. } in self.steps.iter().map(Spanned::get_ref) {
            for (name, value) in send.iter().chain(query).flat_map(|input| &input.headers) {
                if property::RESERVED.contains(&name.as_str()) {
                    return Err(self.error(value, format!("the header {name} is reserved for the host")));
                }
            }
            for (patterns, fields) in [
                (Some(&expect.events), EVENT_FIELDS),
                (expect.published.as_ref().map(Spanned::get_ref), MESSAGE_FIELDS),
                (expect.http.as_ref().map(Spanned::get_ref), REQUEST_FIELDS),
            ] {
                patterns.into_iter().flatten().try_for_each(|pattern| self.validate_pattern(pattern, fields))?;
            }
        }
        Ok(())
    }

    fn validate_pattern(&self, pattern: &Spanned<Json>, fields: &[&str]) -> Result<(), Problem> {
        let table = pattern.get_ref().0.as_object().ok_or_else(|| self.error(pattern, "expected a table"))?;
        for (field, value) in table {
            let (located, value) = (|text| Spanned::new(pattern.span(), text), Json(value.clone()));
            self.check_name("field", &located(field.clone()), fields)?;
            match field.as_str() {
                "outcome" => self.check_name("outcome", &located(value.text()), &Outcome::ALL.map(Outcome::name))?,
                "delay" => Delay::try_from(value).map(drop).map_err(|cause| self.error(pattern, cause))?,
                _ => {}
            }
        }
        Ok(())
    }
}

impl Input {
    fn has_reply_address(&self) -> bool {
        self.reply_to.is_some() || self.reply_to_session.is_some()
    }

    pub(crate) fn message(&self, step: usize) -> Message {
        let header = |value: &Json| match (&value.0, value.0.as_i64(), value.0.as_f64()) {
            (Value::Bool(flag), ..) => message::Value::Bool(*flag),
            (_, Some(number), _) => message::Value::Long(number),
            (_, _, Some(number)) => message::Value::Double(number),
            _ => message::Value::string(value.text()),
        };
        let json = self.body.as_ref().filter(|body| body.is_json()).map(|_| "application/json");
        let mut message = Message {
            message_id: Some(self.id.clone().unwrap_or_else(|| format!("step-{step}")).into()),
            session_id: self.session.as_deref().map(Into::into),
            subject: self.subject.as_deref().map(Into::into),
            content_type: self.content_type.as_deref().or(json).map(Into::into),
            correlation_id: self.correlation_id.as_deref().map(Into::into),
            reply_to: self.reply_to.as_deref().map(Into::into),
            reply_to_session_id: self.reply_to_session.as_deref().map(Into::into),
            time_to_live: self.ttl.map(|ttl| ttl.0),
            properties: self
                .headers
                .iter()
                .map(|(name, value)| (name.as_str().into(), header(value.get_ref())))
                .collect(),
            body: Body::Data(self.body.as_ref().map(Json::text).unwrap_or_default().into()),
            ..Message::default()
        };
        if let Some(event_type) = &self.event_type {
            message.set_event_type(event_type.as_str());
        }
        if let Some(id) = message.message_id.clone().filter(|_| self.is_call) {
            Ticket::attach(&mut message, &id, &format!("step-{step}"));
        }
        message
    }
}

/// Turns each `call` into a `send` that is marked as a call, and validates `expect.reply`.
fn prepare_calls(scenario: &mut Scenario) -> Result<(), Problem> {
    for step in &scenario.steps {
        let Step { send, call, expect, .. } = step.get_ref();
        if call.is_some() && send.is_some() {
            return Err(scenario.error(step, "a step has either `send` or `call`"));
        }
        if call.as_ref().is_some_and(|input| input.has_reply_address()) {
            return Err(scenario.error(step, "a `call` has no `reply_to`; check its reply with `expect.reply`"));
        }
        let Some(pattern) = &expect.reply else { continue };
        scenario.validate_pattern(pattern, REPLY_FIELDS)?;
        if let Some(status) = pattern.get_ref().0.get("status") {
            scenario.check_name("status", &Spanned::new(pattern.span(), Json(status.clone()).text()), CALL_STATUSES)?;
        }
    }
    for step in scenario.steps.iter_mut().map(Spanned::get_mut) {
        if let Some(mut input) = step.call.take() {
            input.is_call = true;
            step.send = Some(input);
        }
    }
    Ok(())
}

/// Validates each `query`, and gives it its step's `expect.reply`. It follows [`prepare_calls`].
fn prepare_queries(scenario: &mut Scenario) -> Result<(), Problem> {
    for step in &scenario.steps {
        let Step { query: Some(input), send, .. } = step.get_ref() else { continue };
        if send.is_some() {
            return Err(scenario.error(step, "a step with `query` has no `send` or `call`"));
        }
        if input.has_reply_address() {
            return Err(scenario.error(step, "a `query` has no `reply_to`; check its reply with `expect.reply`"));
        }
    }
    for step in scenario.steps.iter_mut().map(Spanned::get_mut).filter(|step| step.query.is_some()) {
        step.query_reply = step.expect.reply.take();
    }
    Ok(())
}
