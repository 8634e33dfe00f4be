//! The `[[service]]` tables, which state the results of service handlers.

use serde::Deserialize;
use serde_json::{Map, Value, json};
use sprag_replay::stub::Json;
use toml::Spanned;

#[derive(Deserialize, Clone)]
#[serde(deny_unknown_fields, expecting = "a [[service]] table")]
pub(crate) struct ServiceStub {
    pub handler: Option<Spanned<String>>,
    /// Any of the message's aliases, or `*`.
    #[serde(rename = "type")]
    pub event_type: String,
    pub session: Option<String>,
    pub body: Option<Json>,
    /// The remaining uses.
    pub times: Option<u32>,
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

    /// The result that a worker would send.
    pub(crate) fn to_protocol(&self) -> Value {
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
