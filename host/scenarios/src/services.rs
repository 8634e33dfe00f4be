//! The `[[service]]` tables, which state the results of service handlers.

use serde::Deserialize;
use serde_json::{Map, Value, json};
use sprag_core::{ids::HandlerName, message::Body};
use sprag_replay::stub::Json;
use sprag_runtime::RunInput;
use toml::Spanned;

use crate::{effects, matching};

#[derive(Deserialize, Clone)]
#[serde(deny_unknown_fields, expecting = "a [[service]] table")]
pub(crate) struct ServiceStub {
    pub handler: Option<Spanned<String>>,
    /// Any of the message's aliases, or `*`.
    #[serde(rename = "type")]
    event_type: String,
    session: Option<String>,
    body: Option<Json>,
    /// The remaining uses.
    times: Option<u32>,
    result: Option<ResultKind>,
    error: Option<String>,
    text: Option<String>,
    reply: Option<StatedMessage>,
    #[serde(default)]
    publish: Vec<StatedMessage>,
}

#[derive(Deserialize, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
enum ResultKind {
    Done,
    Failed,
    Transient,
    Discard,
    Handoff,
    DeadLetter,
}

#[derive(Deserialize, Clone)]
#[serde(deny_unknown_fields, expecting = "a table with `type` and `body`")]
struct StatedMessage {
    to: Option<String>,
    #[serde(rename = "type")]
    event_type: String,
    id: Option<String>,
    session: Option<String>,
    body: Option<Json>,
}

impl StatedMessage {
    fn to_protocol(&self) -> Value {
        let body = self.body.as_ref();
        // As text, JSON keeps its exact numbers.
        let content_type = body.filter(|body| body.is_json()).map(|_| "application/json");
        without_nulls(json!({
            "entity": self.to,
            "type": self.event_type,
            "id": self.id,
            "session": self.session,
            "text": body.map(Json::text),
            "content_type": content_type,
        }))
    }
}

fn without_nulls(object: Value) -> Value {
    let Value::Object(members) = object else { return object };
    Map::from_iter(members.into_iter().filter(|(_, value)| !value.is_null())).into()
}

impl ServiceStub {
    fn kind(&self) -> ResultKind {
        self.result.unwrap_or(if self.error.is_some() { ResultKind::Failed } else { ResultKind::Done })
    }

    pub(crate) fn validate(&self) -> Result<(), &'static str> {
        let has_messages = self.reply.is_some() || !self.publish.is_empty();
        if self.error.is_some() && self.kind() != ResultKind::Failed {
            Err("only the result `failed` has an `error`")
        } else if self.text.is_some() && self.kind() == ResultKind::Done {
            Err("the result `done` has no `text`; add an `error` or another `result`")
        } else if has_messages && !matches!(self.kind(), ResultKind::Done | ResultKind::Handoff) {
            Err("only the results `done` and `handoff` have a `reply` or `publish`")
        } else if self.reply.as_ref().is_some_and(|it| it.to.is_some() || it.id.is_some() || it.session.is_some()) {
            Err("a `reply` has only `type` and `body`")
        } else if self.publish.iter().any(|message| message.to.is_none()) {
            Err("each message in `publish` needs `to`")
        } else {
            Ok(())
        }
    }

    fn matches(&self, handler: &HandlerName, input: &RunInput) -> bool {
        let mut aliases = input.decoded.event_types.iter().chain([&input.event_type]);
        let session = input.session.as_ref().map(|session| session.as_str());
        let has_body = |body: &Json| matching::matches(&effects::decode(body.text().as_bytes()), &body_of(input));
        self.times != Some(0)
            && self.handler.as_ref().is_none_or(|name| name.get_ref() == handler.as_str())
            && (self.event_type == "*" || aliases.any(|alias| alias.as_str() == self.event_type))
            && self.session.as_deref().is_none_or(|own| session == Some(own))
            && self.body.as_ref().is_none_or(has_body)
    }

    /// The result that a worker would send.
    fn to_protocol(&self) -> Value {
        let reply = self.reply.as_ref().map(StatedMessage::to_protocol);
        let publish = Vec::from_iter(self.publish.iter().map(StatedMessage::to_protocol));
        let text = &self.text;
        without_nulls(match self.kind() {
            ResultKind::Done => json!({ "result": "done", "reply": reply, "publish": publish }),
            ResultKind::Handoff => json!({ "result": "handoff", "reason": text, "reply": reply, "publish": publish }),
            ResultKind::Failed => json!({ "result": "failed", "kind": self.error, "text": text }),
            ResultKind::Transient => json!({ "result": "transient", "text": text }),
            ResultKind::Discard => json!({ "result": "discard", "reason": text }),
            ResultKind::DeadLetter => json!({ "result": "dead-letter", "reason": text }),
        })
    }
}

fn body_of(input: &RunInput) -> Value {
    match (&input.decoded.payload, &input.message.body) {
        (Some(bytes), _) | (None, Body::Data(bytes)) => effects::decode(bytes),
        (None, _) => Value::Null,
    }
}

/// The fake of every service's application.
#[derive(Default)]
pub(crate) struct FakeServices {
    pub stubs: Vec<ServiceStub>,
    /// The first job that no stub matched.
    pub unmatched: Option<String>,
}

impl FakeServices {
    /// Uses the first stub that matches and has a use left, and returns its result as JSON.
    pub(crate) fn answer(&mut self, handler: &HandlerName, input: &RunInput) -> Option<String> {
        let Some(stub) = self.stubs.iter_mut().find(|stub| stub.matches(handler, input)) else {
            let job = || format!("{} for {handler}, with the body {}", input.event_type, body_of(input));
            self.unmatched.get_or_insert_with(job);
            return None;
        };
        stub.times = stub.times.map(|times| times - 1);
        Some(stub.to_protocol().to_string())
    }
}
