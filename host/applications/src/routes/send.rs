//! `POST /api/send` and `POST /api/send/{entity}`.

use std::{convert::Infallible, fmt::Display, sync::Arc};

use axum::{
    Json,
    extract::{FromRequestParts, State},
    http::{Method, request::Parts},
};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::value::RawValue;
use sprag_api::view::AllSent;
use sprag_core::{
    ids::{Digest, EntityName},
    message::{Message, Trace},
    time::Timestamp,
};
use sprag_server::{
    Documented, Route,
    access::{Access, Role},
    extract::{Authenticated, PathParams, QueryParams, TextBody, invalid_body, parse_json},
    idempotency::{KeyPolicy, PendingKey, RequestDigest, key_reused},
    problem::{FORBIDDEN, Problem},
    route,
    wire::{NewMessage, error::ParseError, reader::MessageReader},
};

use super::{
    aliases::Aliases,
    answer::read_trace,
    origin::ReservedOrigins,
    strict::{self, MAX_MESSAGES},
};
use crate::sends::SendService;

/// The most headers of all messages of one send. Each takes about 100 bytes of memory, however short it is.
const MAX_HEADERS: usize = 100_000;

pub(super) struct SendRoutes {
    pub sends: SendService,
    pub aliases: Aliases,
    pub origins: ReservedOrigins,
}

pub(super) fn routes() -> Vec<Route<Arc<SendRoutes>>> {
    vec![
        route(Method::POST, "/send", Role::App, send)
            .key_policy(KeyPolicy::Commit)
            .doc("send", "Send messages atomically")
            .json_body::<SendInput<'static>>(),
        route(Method::POST, "/send/{entity}", Role::App, send_file)
            .key_policy(KeyPolicy::Commit)
            .doc("sendFile", "Send a JSON array, a CloudEvents batch or JSON Lines atomically")
            .json_body::<Vec<MessageInput>>(),
    ]
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct SendParams {
    reason: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct SendInput<'a> {
    entity: EntityName,
    reason: Option<String>,
    #[schemars(with = "Vec<MessageInput>", length(min = 1, max = 1_000))]
    #[serde(borrow)]
    messages: Vec<&'a RawValue>,
}

/// A message, or a CloudEvent in the JSON format.
#[derive(JsonSchema)]
#[serde(untagged)]
#[expect(dead_code, reason = "only its schema is used")]
enum MessageInput {
    Message(Box<NewMessage>),
    CloudEvent { specversion: String, id: String, source: String, r#type: String, data: Option<serde_json::Value> },
}

/// The request's trace context. Extracting a `HeaderMap` would copy all headers.
struct Traced(Option<Trace>);

impl<S: Sync> FromRequestParts<S> for Traced {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self(read_trace(&parts.headers)))
    }
}

impl Documented for Traced {}

async fn send(
    State(state): State<Arc<SendRoutes>>,
    sender: Authenticated,
    Traced(trace): Traced,
    TextBody(text): TextBody,
) -> Result<Json<AllSent>, Problem> {
    let (entity, reason, messages) = match strict::parse_envelope(&text) {
        Some(strict::Envelope { entity, reason, messages }) => {
            let (entity, now) = state.begin(&sender.access, entity).await?;
            (entity, reason, read_list(messages.into_iter().map(Ok), now)?)
        }
        None => {
            let SendInput { entity, reason, messages } = parse_json(&text)?;
            let (entity, now) = state.begin(&sender.access, entity).await?;
            (entity, reason, read_list(messages.into_iter().map(NewMessage::from_json), now)?)
        }
    };
    drop(text);
    state.submit(sender, &entity, messages, reason, trace).await
}

async fn send_file(
    State(state): State<Arc<SendRoutes>>,
    sender: Authenticated,
    PathParams(entity): PathParams<EntityName>,
    QueryParams(params): QueryParams<SendParams>,
    Traced(trace): Traced,
    TextBody(text): TextBody,
) -> Result<Json<AllSent>, Problem> {
    let (entity, now) = state.begin(&sender.access, entity).await?;
    let messages = match strict::parse_list(&text).map(|messages| read_list(messages.into_iter().map(Ok), now)) {
        Some(Ok(messages)) => messages,
        // Only the file reader can name the line of an invalid message.
        Some(Err(_)) | None => read_file(&text, now)?,
    };
    drop(text);
    state.submit(sender, &entity, messages, params.reason, trace).await
}

impl SendRoutes {
    /// Checks that the caller can send to `name`. Returns its entity, and the time on the clock of its broker.
    async fn begin(&self, access: &Access, name: EntityName) -> Result<(EntityName, Timestamp), Problem> {
        let entity = self.aliases.resolve_send(access, name).await?;
        access.authorize_entity(&self.sends.directory, &entity)?;
        let now = self.sends.clock_skew(&entity).await.apply(sprag_clock::now());
        Ok((entity, now))
    }

    async fn submit(
        &self,
        Authenticated { access, mut caller, digest, pending_key }: Authenticated,
        entity: &EntityName,
        messages: Vec<Message>,
        reason: Option<String>,
        trace: Option<Trace>,
    ) -> Result<Json<AllSent>, Problem> {
        for message in &messages {
            self.origins.authorize(&access, message)?;
        }
        for message in &messages {
            access.authorize_reply_to(&self.sends.directory, message.reply_to.as_deref())?;
        }
        if access.role == Role::App && reason.is_some() {
            return Err(Problem::new(FORBIDDEN, "an application token cannot write to the audit log; omit `reason`"));
        }
        caller.reason = reason;
        if let Some(key) = pending_key {
            let sent = self.sends.send_with_key(entity, messages, trace.as_ref(), &caller, &key).await?;
            return sent.map(Json).ok_or_else(PendingKey::decline);
        }
        let Some(RequestDigest(digest)) = digest else {
            return Ok(Json(self.sends.send(entity, messages, trace.as_ref(), &caller).await?));
        };
        let sent = self.sends.send_once(entity, messages, trace.as_ref(), &caller, Digest(digest)).await?;
        sent.map(Json).ok_or_else(key_reused)
    }
}

fn read_list(
    messages: impl Iterator<Item = Result<NewMessage, ParseError>>,
    now: Timestamp,
) -> Result<Vec<Message>, Problem> {
    read_batch(
        messages.enumerate().map(|(index, message)| to_message(message, now, format_args!("message {}", index + 1))),
    )
}

fn read_file(text: &str, now: Timestamp) -> Result<Vec<Message>, Problem> {
    let mut reader = MessageReader::in_memory(text);
    read_batch(std::iter::from_fn(|| reader.read().transpose()).map(|record| {
        let record = record.map_err(invalid_body)?;
        to_message(record.message, now, record.position)
    }))
}

/// `location` tells the client which message of its request is invalid.
fn to_message(
    parsed: Result<NewMessage, ParseError>,
    now: Timestamp,
    location: impl Display,
) -> Result<Message, Problem> {
    let invalid = |error: &dyn Display| invalid_body(format_args!("{location}: {error}"));
    let message = parsed.map_err(|error| invalid(&error))?;
    message.sent_at(now).into_message().map_err(|error| invalid(&error))
}

fn read_batch(messages: impl Iterator<Item = Result<Message, Problem>>) -> Result<Vec<Message>, Problem> {
    let mut batch = Vec::new();
    let mut headers = 0;
    for message in messages.take(MAX_MESSAGES + 1) {
        let message = message?;
        headers += message.properties.len();
        if headers > MAX_HEADERS {
            return Err(invalid_body(format!("more than {MAX_HEADERS} headers in total; send fewer messages at once")));
        }
        batch.push(message);
    }
    if !(1..=MAX_MESSAGES).contains(&batch.len()) {
        return Err(invalid_body(format!("a request must contain 1 to {MAX_MESSAGES} messages")));
    }
    Ok(batch)
}
