//! `POST /api/call/{entity}` sends a call, and `GET` waits for an earlier one.

use std::time::Duration;

use axum::{
    Json,
    body::Body,
    http::{HeaderMap, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use sprag_api::{
    Error,
    call::{
        AnswerRequest, CallAccepted, CallRequest, CallState, CallStatus, DEFAULT_TIMEOUT, MAX_TIMEOUT,
        MESSAGE_ID_HEADER, OpenCall,
    },
};
use sprag_core::{identity, ids::EntityName, reserved_ids::mark_unverified};
use tokio::time::{Instant, sleep_until, timeout};

use super::{Asked, Context, Named};
use crate::{
    access::Role,
    answer::{self, encoded_header, percent_encode},
    api::{Route, route},
    body, duration,
    listener::wait_for_stop,
    problem::{BAD_REQUEST, Problem},
};

/// How long the read after the timeout may take before the response is 202.
const LAST_READ: Duration = Duration::from_secs(1);

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(Method::POST, "/call/{entity}", Role::App, call)
            .doc("call", "Send a message and wait for the reply")
            .body(answer::describe_body)
            .responses(answer::describe_call),
        route(Method::GET, "/call/{entity}", Role::App, await_call)
            .doc("awaitCall", "Wait for an earlier call")
            .responses(answer::describe_call),
    ]
}

async fn call(
    context: Context,
    Named(entity): Named<EntityName>,
    Asked(mut request): Asked<CallRequest>,
    headers: HeaderMap,
    content: Body,
) -> Result<Response, Problem> {
    let endpoint = context.authorize_call(&entity, request.endpoint.take())?;
    let limit = context.operations.max_message_size(&entity).await;
    let content = body::read_message(&headers, content, limit, format!("{entity} (`max_message_size`)")).await?;
    let deadline = deadline(request.timeout.as_deref())?;
    request.id = request.id.or(context.caller.idempotency_key.clone());
    let mut message = answer::read_message(request, &headers, content)?;
    context.authorize_origin(&message)?;
    mark_unverified(&mut message);
    let trace = answer::read_trace(&headers);
    let is_allowed = |endpoint: &_| context.authorize_endpoint(endpoint).is_ok();
    let endpoint = context.operations.route_call(&entity, endpoint.as_ref(), &is_allowed, &message).await?;
    let _slot = endpoint.as_ref().map(|endpoint| context.post_slots.acquire(endpoint)).transpose()?;
    let call = context.operations.call(&entity, endpoint.as_ref(), &is_allowed, message, trace.as_ref()).await?;
    Ok(respond(&context, &entity, call, deadline, |status| status == CallStatus::Pending).await)
}

async fn await_call(
    context: Context,
    Named(entity): Named<EntityName>,
    Asked(request): Asked<AnswerRequest>,
) -> Result<Response, Problem> {
    let deadline = deadline(request.timeout.as_deref())?;
    if identity::usable(Some(&request.id)).is_err() {
        let text = format!("`id` must not be blank or exceed {} UTF-16 units", identity::MAX_MESSAGE_ID);
        return Err(Problem::new(BAD_REQUEST, text));
    }
    let earlier = request.request.as_deref().map(str::parse).transpose();
    let earlier = earlier.map_err(|error| Problem::new(BAD_REQUEST, format!("invalid `request`: {error}")))?;
    let endpoint = context.authorize_call(&entity, request.endpoint)?;
    let is_allowed = |endpoint: &_| context.authorize_endpoint(endpoint).is_ok();
    let call = context.operations.open_call(&entity, endpoint.as_ref(), &is_allowed, request.id, earlier).await?;
    let _slot = context.get_slots.acquire(call.endpoint())?;
    Ok(respond(&context, &entity, call, deadline, |_| true).await)
}

fn deadline(timeout: Option<&str>) -> Result<Instant, Problem> {
    let invalid = |text| Problem::new(BAD_REQUEST, format!("`timeout`: {text}"));
    let timeout = timeout.map_or(Ok(DEFAULT_TIMEOUT), duration::parse).map_err(invalid)?;
    if timeout > MAX_TIMEOUT {
        let maximum = MAX_TIMEOUT.as_secs();
        return Err(invalid(format!(
            "the maximum is {maximum}s; to wait longer, follow the Location of the 202 response"
        )));
    }
    Ok(Instant::now() + timeout)
}

/// Waits for the answer while `keeps_waiting` accepts the call's status, but not past the deadline or a shutdown.
async fn respond(
    context: &Context,
    entity: &EntityName,
    mut call: Box<dyn OpenCall>,
    deadline: Instant,
    keeps_waiting: fn(CallStatus) -> bool,
) -> Response {
    let mut status = CallStatus::Pending;
    let waiting = async {
        loop {
            let response = poll(context, &mut *call, &mut status).await;
            if response.is_some() || !keeps_waiting(status) {
                return response;
            }
            call.changed().await;
        }
    };
    let finished = tokio::select! {
        biased;
        response = waiting => Some(response),
        () = sleep_until(deadline) => None,
        () = wait_for_stop(context.stopped.clone()) => None,
    };
    let response = match finished {
        Some(response) => response,
        None => timeout(LAST_READ, poll(context, &mut *call, &mut status)).await.ok().flatten(),
    };
    let mut response = match response {
        Some(response) => response,
        None => accepted(entity, &*call, status).await.into_response(),
    };
    response.headers_mut().insert(MESSAGE_ID_HEADER, encoded_header(call.message_id().as_str()));
    if let Some(repeat) = call.repeat() {
        answer::mark_repeat(response.headers_mut(), repeat);
    }
    response
}

/// Returns the final response, or else updates `status`.
async fn poll(context: &Context, call: &mut dyn OpenCall, status: &mut CallStatus) -> Option<Response> {
    match call.state().await {
        Ok(CallState::Answered(answer)) => {
            return Some(answer::respond(context, context.mask_failure(call, answer).await));
        }
        Ok(CallState::Waiting(latest)) => *status = latest,
        // The message is stored, so its answer can still come once the store recovers.
        Err(Error::Unavailable(error)) => tracing::debug!(error, "cannot read the state of a call; still waiting"),
        Err(error) => return Some(Problem::from(error).into_response()),
    }
    None
}

async fn accepted(entity: &EntityName, call: &dyn OpenCall, status: CallStatus) -> Result<Response, Problem> {
    call.sync().await?;
    let [entity, id, endpoint] =
        [entity.as_str(), call.message_id().as_str(), call.endpoint().as_str()].map(percent_encode);
    let mut location = format!("/api/call/{entity}?id={id}&endpoint={endpoint}");
    if let Some(request) = call.request() {
        location += &format!("&request={}", percent_encode(&request.to_string()));
    }
    let body = CallAccepted { status, message_id: call.message_id().clone(), location: location.clone() };
    Ok((StatusCode::ACCEPTED, [(header::LOCATION, location)], Json(body)).into_response())
}
