//! Routes that send messages.

use std::convert::Infallible;

use axum::{
    Json,
    extract::FromRequestParts,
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

use super::{Answer, Asked, Context, MAX_HEADERS, MOST_MESSAGES, Named, TextBody, invalid_body, parse};
use crate::{
    access::Role,
    answer::read_trace,
    api::{Documented, Route, route},
    idempotency::{RequestDigest, key_reused},
    problem::Problem,
    wire::{NewMessage, reader::MessageReader, strict},
};

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(Method::POST, "/send", Role::App, send)
            .doc("send", "Send messages atomically")
            .json_body::<SendInput<'static>>(),
        route(Method::POST, "/send/{entity}", Role::App, send_file)
            .doc("sendFile", "Send a JSON array, a CloudEvents batch or JSON Lines atomically")
            .json_body::<Vec<MessageInput>>(),
    ]
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Why {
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

async fn send(context: Context, Traced(trace): Traced, TextBody(text): TextBody) -> Answer<AllSent> {
    let (entity, reason, messages) = match strict::parse_envelope(&text) {
        Some(strict::Envelope { entity, reason, messages }) => {
            let now = begin_send(&context, &entity).await?;
            (entity, reason, read_list(messages.into_iter().map(Ok), now)?)
        }
        None => {
            let SendInput { entity, reason, messages } = parse(&text)?;
            let now = begin_send(&context, &entity).await?;
            (entity, reason, read_list(messages.into_iter().map(NewMessage::from_json), now)?)
        }
    };
    drop(text);
    submit(context, &entity, messages, reason, trace).await
}

async fn send_file(
    context: Context,
    Named(entity): Named<EntityName>,
    Asked(why): Asked<Why>,
    Traced(trace): Traced,
    TextBody(text): TextBody,
) -> Answer<AllSent> {
    let now = begin_send(&context, &entity).await?;
    let messages = match strict::parse_list(&text).map(|messages| read_list(messages.into_iter().map(Ok), now)) {
        Some(Ok(messages)) => messages,
        // Only the file reader can name the line of an invalid message.
        Some(Err(_)) | None => read_file(&text, now)?,
    };
    drop(text);
    submit(context, &entity, messages, why.reason, trace).await
}

/// Checks that the caller can send to `entity`, and returns the time on the clock of its broker.
async fn begin_send(context: &Context, entity: &EntityName) -> Result<Timestamp, Problem> {
    context.authorize_entity(entity)?;
    Ok(context.operations.clock_skew(entity).await.apply(sprag_clock::now()))
}

async fn submit(
    mut context: Context,
    entity: &EntityName,
    messages: Vec<Message>,
    reason: Option<String>,
    trace: Option<Trace>,
) -> Answer<AllSent> {
    messages.iter().try_for_each(|message| context.authorize_origin(message))?;
    messages.iter().try_for_each(|message| context.authorize_reply_to(message.reply_to.as_deref()))?;
    context.access.authorize_reason(reason.as_deref())?;
    context.caller.reason = reason;
    let Some(RequestDigest(digest)) = context.digest else {
        return Ok(Json(context.operations.send(entity, messages, trace.as_ref(), &context.caller).await?));
    };
    let sent = context.operations.send_once(entity, messages, trace.as_ref(), &context.caller, Digest(digest)).await?;
    sent.map(Json).ok_or_else(key_reused)
}

fn read_list(
    messages: impl Iterator<Item = Result<NewMessage, String>>,
    now: Timestamp,
) -> Result<Vec<Message>, Problem> {
    read_batch(messages.enumerate().map(|(index, message)| {
        let message = message.and_then(|message| message.sent_at(now).into_message());
        message.map_err(|error| format!("message {}: {error}", index + 1))
    }))
}

fn read_file(text: &str, now: Timestamp) -> Result<Vec<Message>, Problem> {
    let mut reader = MessageReader::in_memory(text);
    read_batch(std::iter::from_fn(|| reader.read().transpose()).map(|record| {
        let record = record?;
        let message = record.message.and_then(|message| message.sent_at(now).into_message());
        message.map_err(|error| format!("{}: {error}", record.position))
    }))
}

fn read_batch(messages: impl Iterator<Item = Result<Message, String>>) -> Result<Vec<Message>, Problem> {
    let (mut batch, mut headers) = (Vec::new(), 0);
    for message in messages.take(MOST_MESSAGES + 1) {
        let message = message.map_err(invalid_body)?;
        headers += message.properties.len();
        if headers > MAX_HEADERS {
            return Err(invalid_body(format!("more than {MAX_HEADERS} headers in total; send fewer messages at once")));
        }
        batch.push(message);
    }
    if !(1..=MOST_MESSAGES).contains(&batch.len()) {
        return Err(invalid_body(format!("a request must contain 1 to {MOST_MESSAGES} messages")));
    }
    Ok(batch)
}
