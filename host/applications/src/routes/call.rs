//! `POST /api/call/{entity}` sends a call, and `GET` waits for an earlier one.

use std::{sync::Arc, time::Duration};

use axum::{
    Json,
    extract::{Request, State},
    http::{Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use sprag_api::{
    Error,
    call::{
        Answer, AnswerRequest, CallAccepted, CallRequest, CallState, CallStatus, DEFAULT_TIMEOUT, MAX_TIMEOUT,
        MESSAGE_ID_HEADER, OpenCall,
    },
    duration,
    mask::errors::ErrorMask,
};
use sprag_core::{
    identity,
    ids::{EndpointName, EntityName},
    reserved_ids::mark_unverified,
};
use sprag_endpoints::MessageMasking;
use sprag_server::{
    Route, Shutdown,
    access::{Access, Role},
    body,
    extract::{Authenticated, PathParams, QueryParams},
    idempotency::KeyPolicy,
    problem::{BAD_REQUEST, Problem},
    route,
};
use tokio::time::{Instant, sleep_until, timeout};

use super::{
    aliases::Aliases,
    answer::{self, encoded_header, percent_encode},
    origin::ReservedOrigins,
    waiting::Slots,
};
use crate::{audit::PendingAudit, calls::CallService};

/// How long the read after the timeout may take before the response is 202.
const LAST_READ: Duration = Duration::from_secs(1);

pub(super) struct CallRoutes {
    pub calls: CallService,
    pub aliases: Aliases,
    pub origins: ReservedOrigins,
    pub masking: MessageMasking,
    /// The methods are limited separately, so that callers who wait on blocked sessions do not keep new calls out.
    pub post_slots: Slots,
    pub get_slots: Slots,
    pub shutdown: Shutdown,
}

pub(super) fn routes() -> Vec<Route<Arc<CallRoutes>>> {
    vec![
        route(Method::POST, "/call/{entity}", Role::App, call)
            .held()
            // A call's key is its message id, and the endpoint stores its answer.
            .key_policy(KeyPolicy::Validate)
            .doc("call", "Send a message and wait for the reply")
            .body(answer::describe_body)
            .responses(answer::describe_call),
        route(Method::GET, "/call/{entity}", Role::App, await_call)
            // This route also serves HEAD, whose response would otherwise be saved.
            .key_policy(KeyPolicy::Validate)
            .doc("awaitCall", "Wait for an earlier call")
            .responses(answer::describe_call),
    ]
}

async fn call(
    State(state): State<Arc<CallRoutes>>,
    Authenticated { access, caller, .. }: Authenticated,
    PathParams(entity): PathParams<EntityName>,
    QueryParams(mut request): QueryParams<CallRequest>,
    http_request: Request,
) -> Result<Response, Problem> {
    let (parts, content) = http_request.into_parts();
    let entity = state.aliases.resolve_call(&access, entity).await?;
    let endpoint = state.authorize(&access, &entity, request.endpoint.take())?;
    let limit = state.calls.max_message_size(&entity).await?;
    let content = body::read_message(&parts, content, limit, format!("{entity} (`max_message_size`)")).await?;
    let deadline = deadline(request.timeout.as_deref())?;
    request.id = request.id.or_else(|| caller.idempotency_key.clone());
    let mut message = answer::read_message(request, &parts.headers, content)?;
    state.origins.authorize(&access, &message)?;
    mark_unverified(&mut message);
    let trace = answer::read_trace(&parts.headers);
    let is_allowed = |endpoint: &_| access.authorize_endpoint(&state.calls.directory, endpoint).is_ok();
    let endpoint = state.calls.route(&entity, endpoint.as_ref(), &is_allowed, &message).await?;
    let _slot = endpoint.as_ref().map(|endpoint| state.post_slots.acquire(endpoint)).transpose()?;
    let audit = PendingAudit::new(&state.calls.directory, &entity, std::slice::from_ref(&message), &caller);
    let call = state.calls.call(&entity, endpoint.as_ref(), &is_allowed, message, trace.as_ref()).await?;
    body::BodyCharge::release(&parts);
    if call.repeat().is_none() {
        // The response is the handler's reply, so a failure of the audit is only logged.
        audit.write(&state.calls.directory).await;
    }
    Ok(state.respond(&access, &entity, call, deadline, |status| status == CallStatus::Pending).await)
}

async fn await_call(
    State(state): State<Arc<CallRoutes>>,
    Authenticated { access, .. }: Authenticated,
    PathParams(entity): PathParams<EntityName>,
    QueryParams(request): QueryParams<AnswerRequest>,
) -> Result<Response, Problem> {
    let deadline = deadline(request.timeout.as_deref())?;
    if identity::usable(Some(&request.id)).is_err() {
        let text = format!("`id` must not be blank or exceed {} UTF-16 units", identity::MAX_MESSAGE_ID);
        return Err(Problem::new(BAD_REQUEST, text));
    }
    let earlier = request.request.as_deref().map(str::parse).transpose();
    let earlier = earlier.map_err(|error| Problem::new(BAD_REQUEST, format!("invalid `request`: {error}")))?;
    let entity = state.aliases.resolve_call(&access, entity).await?;
    let endpoint = state.authorize(&access, &entity, request.endpoint)?;
    let is_allowed = |endpoint: &_| access.authorize_endpoint(&state.calls.directory, endpoint).is_ok();
    let call = state.calls.open_call(&entity, endpoint.as_ref(), &is_allowed, request.id, earlier).await?;
    let _slot = state.get_slots.acquire(call.endpoint())?;
    Ok(state.respond(&access, &entity, call, deadline, |_| true).await)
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

impl CallRoutes {
    /// Checks a call's entity and endpoint. Returns the endpoint that the request or the token selects.
    fn authorize(
        &self,
        access: &Access,
        entity: &EntityName,
        endpoint: Option<EndpointName>,
    ) -> Result<Option<EndpointName>, Problem> {
        access.authorize_entity(&self.calls.directory, entity)?;
        if let Some(endpoint) = &endpoint {
            access.authorize_endpoint(&self.calls.directory, endpoint)?;
        }
        access.scope_endpoint(endpoint)
    }

    /// Waits for the answer while `keeps_waiting` accepts the call's status, but not past the deadline or a shutdown.
    async fn respond(
        &self,
        access: &Access,
        entity: &EntityName,
        mut call: Box<dyn OpenCall>,
        deadline: Instant,
        keeps_waiting: fn(CallStatus) -> bool,
    ) -> Response {
        let mut status = CallStatus::Pending;
        let waiting = async {
            loop {
                let response = self.poll(access, &mut *call, &mut status).await;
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
            () = self.shutdown.wait() => None,
        };
        let response = match finished {
            Some(response) => response,
            None => timeout(LAST_READ, self.poll(access, &mut *call, &mut status)).await.ok().flatten(),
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
    async fn poll(&self, access: &Access, call: &mut dyn OpenCall, status: &mut CallStatus) -> Option<Response> {
        match call.state().await {
            Ok(CallState::Answered(answer)) => {
                let answer = self.mask_failure(access, call, answer).await;
                return Some(self.mask_reply(access, call, answer).await.map(answer::respond).into_response());
            }
            Ok(CallState::Waiting(latest)) => *status = latest,
            // The message is stored, so its answer can still come once the store recovers.
            Err(Error::Unavailable(error)) => tracing::debug!(error, "cannot read the state of a call; still waiting"),
            Err(error) => return Some(Problem::from(error).into_response()),
        }
        None
    }

    async fn mask_reply(&self, access: &Access, call: &dyn OpenCall, mut answer: Answer) -> Result<Answer, Problem> {
        if !answer::is_masked_for(access, &self.masking) {
            return Ok(answer);
        }
        let event = self.masking.find_call_event(call.endpoint(), call.message_id()).await?;
        // Only the event leads to the workflow, and to the masked values that its result may have copied.
        if let (None, Answer::Completed(Some(reply))) = (&event, &mut answer)
            && self.has_started_workflow(call).await?
        {
            reply.body = format!("\"{}\"", sprag_api::mask::HIDDEN).into();
        }
        let session = event.and_then(|row| row.outcome.session);
        answer::mask(access, &self.masking, call.endpoint(), session.as_ref(), answer).await
    }

    async fn has_started_workflow(&self, call: &dyn OpenCall) -> sprag_api::Result<bool> {
        let endpoint = self.calls.directory.endpoint(call.endpoint())?;
        let stored = endpoint.call_records().read(call.message_id().as_str()).await?;
        Ok(stored.record.is_some_and(|record| record.is_workflow))
    }

    /// An operator can wait for an application's call. Applications and owners get the whole failure.
    async fn mask_failure(&self, access: &Access, call: &dyn OpenCall, mut answer: Answer) -> Answer {
        if let Answer::Failed { failure, .. } = &mut answer
            && !matches!(access.role, Role::App | Role::Owner)
            && !self.masking.masks().is_empty()
        {
            let mask = self.masking.call_mask(call.endpoint(), call.message_id()).await.unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot read a message to mask its error; the whole text is hidden");
                ErrorMask(None)
            });
            mask.apply(&mut failure.text);
        }
        answer
    }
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
