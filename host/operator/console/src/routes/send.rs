//! Routes that send messages.

use axum::{Json, extract::State, http::HeaderMap};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::value::RawValue;
use sprag_api::view::AllSent;
use sprag_core::{ids::EntityName, message::Message};

use super::{Answer, Asked, By, MAX_HEADERS, MOST_MESSAGES, Named, Ops, TextBody, invalid_body, parse};
use crate::{
    access::Role,
    answer::read_trace,
    api::{Api, Nothing, Place},
    problem::Problem,
    wire::{NewMessage, reader::MessageReader},
};

pub(super) fn add(api: Api) -> Api {
    let place = |path, id, says| Place { path, id, says, role: Role::App };
    api.post::<Nothing, SendInput<'_>, AllSent, _, _>(place("/send", "send", "Send messages atomically"), send)
        .post::<Why, Vec<MessageInput>, AllSent, _, _>(
            place("/send/{entity}", "sendFile", "Send a JSON array, a CloudEvents batch or JSON Lines atomically"),
            send_file,
        )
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

async fn send(State(shared): Ops, by: By, headers: HeaderMap, TextBody(text): TextBody) -> Answer<AllSent> {
    let SendInput { entity, reason, messages } = parse(&text)?;
    shared.authorize_entity(&by.access, &entity)?;
    let now = shared.operations.clock_skew(&entity).await.apply(shared.now());
    let messages = read_batch(messages.into_iter().enumerate().map(|(index, raw)| {
        let message = NewMessage::from_json(raw).and_then(|message| message.sent_at(now).into_message());
        message.map_err(|error| format!("message {}: {error}", index + 1))
    }))?;
    drop(text);
    messages.iter().try_for_each(|message| shared.authorize_origin(&by.access, message))?;
    by.access.authorize_side_effects(&messages, reason.as_deref())?;
    Ok(Json(shared.operations.send(&entity, messages, read_trace(&headers).as_ref(), &by.because(reason)).await?))
}

async fn send_file(
    State(shared): Ops,
    Named(entity): Named<EntityName>,
    Asked(why): Asked<Why>,
    by: By,
    headers: HeaderMap,
    TextBody(text): TextBody,
) -> Answer<AllSent> {
    shared.authorize_entity(&by.access, &entity)?;
    let messages = read_file(&text, shared.operations.clock_skew(&entity).await.apply(shared.now()))?;
    drop(text);
    messages.iter().try_for_each(|message| shared.authorize_origin(&by.access, message))?;
    by.access.authorize_side_effects(&messages, why.reason.as_deref())?;
    Ok(Json(shared.operations.send(&entity, messages, read_trace(&headers).as_ref(), &by.because(why.reason)).await?))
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
