//! Requests about sessions. But for the listing, they are for who holds the session, and nobody else.

use bytes::Bytes;
use sprag_amqp::value::{Array, Value};
use sprag_core::time::Timestamp;
use sprag_embedded::client::Sessions;

use super::{
    body,
    request::{Answer, Request},
};
use crate::amqp::{context::Context, failure::Failure};

/// `DateTime.MaxValue` as .NET encodes it, rounded up. It selects the sessions that have messages or state.
const END_OF_TIME: i64 = 253_402_300_800_000;
/// The most sessions that one request is answered with.
const MAX_SESSIONS: usize = 1_000;

pub(super) fn renew(request: &Request) -> Result<Answer, Failure> {
    let until = request.held_session()?.renew()?;
    Ok(Answer::ok([("expiration", Value::Timestamp(until.0))]))
}

pub(super) fn state(request: &Request) -> Result<Answer, Failure> {
    let state = request.held_session()?.state()?.map_or(Value::Null, Value::Binary);
    Ok(Answer::ok([("session-state", state)]))
}

pub(super) async fn set_state(request: &Request) -> Result<Answer, Failure> {
    let state = match request.body.get("session-state") {
        None | Some(Value::Null) => None,
        // It is kept for long; the request that it is a part of is not.
        Some(Value::Binary(state)) => Some(Bytes::copy_from_slice(state)),
        Some(Value::String(state)) => Some(Bytes::copy_from_slice(state.as_bytes())),
        Some(_) => return Err(Failure::argument("session-state: a binary or null is required")),
    };
    request.held_session()?.set_state(state).await?;
    Ok(Answer::ok([]))
}

pub(super) fn list(context: &Context, request: &Request) -> Result<Answer, Failure> {
    let since = body::optional(&request.body, "last-updated-time").and_then(Value::as_i64);
    let skip = body::count(&request.body, "skip", 0)?;
    let top = body::count(&request.body, "top", MAX_SESSIONS)?.min(MAX_SESSIONS);
    let which = match since {
        None => Sessions::All,
        Some(time) if time >= END_OF_TIME => Sessions::All,
        // Earlier Sprag clients round down, which Azure treats as an ordinary date.
        Some(time) if time == END_OF_TIME - 1 && !context.is_strict() => Sessions::WithMessages,
        Some(time) => Sessions::UpdatedSince(Timestamp(time)),
    };
    let name = &request.place.name;
    let found = context.engine.source(name)?.sessions(which, skip, top)?;
    if found.is_empty() {
        return Ok(Answer::no_content());
    }
    let next = i32::try_from(skip + found.len()).unwrap_or(i32::MAX);
    let ids = Array::strings(found.iter().map(|id| id.to_string()));
    Ok(Answer::ok([("skip", Value::Int(next)), ("sessions-ids", ids)]))
}
