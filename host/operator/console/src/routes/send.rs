//! Routes that send messages.

use axum::{
    Json,
    http::{HeaderMap, Method},
};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::value::RawValue;
use sprag_api::view::AllSent;
use sprag_core::{ids::EntityName, message::Message};

use super::{Answer, Asked, Context, MAX_HEADERS, MOST_MESSAGES, Named, TextBody, invalid_body, parse};
use crate::{
    access::Role,
    answer::read_trace,
    api::{Route, route},
    problem::Problem,
    wire::{NewMessage, reader::MessageReader},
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

async fn send(context: Context, headers: HeaderMap, TextBody(text): TextBody) -> Answer<AllSent> {
    let SendInput { entity, reason, messages } = parse(&text)?;
    context.authorize_entity(&entity)?;
    let now = context.operations.clock_skew(&entity).await.apply(sprag_clock::now());
    let messages = read_batch(messages.into_iter().enumerate().map(|(index, raw)| {
        let message = NewMessage::from_json(raw).and_then(|message| message.sent_at(now).into_message());
        message.map_err(|error| format!("message {}: {error}", index + 1))
    }))?;
    drop(text);
    submit(&context, &entity, messages, reason, &headers).await
}

async fn send_file(
    context: Context,
    Named(entity): Named<EntityName>,
    Asked(why): Asked<Why>,
    headers: HeaderMap,
    TextBody(text): TextBody,
) -> Answer<AllSent> {
    context.authorize_entity(&entity)?;
    let messages = read_file(&text, context.operations.clock_skew(&entity).await.apply(sprag_clock::now()))?;
    drop(text);
    submit(&context, &entity, messages, why.reason, &headers).await
}

async fn submit(
    context: &Context,
    entity: &EntityName,
    messages: Vec<Message>,
    reason: Option<String>,
    headers: &HeaderMap,
) -> Answer<AllSent> {
    messages.iter().try_for_each(|message| context.authorize_origin(message))?;
    context.access.authorize_side_effects(&messages, reason.as_deref())?;
    let (trace, caller) = (read_trace(headers), context.caller.because(reason));
    Ok(Json(context.operations.send(entity, messages, trace.as_ref(), &caller).await?))
}

fn read_file(text: &str, now: sprag_core::time::Timestamp) -> Result<Vec<Message>, Problem> {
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
