//! `POST /api/query/{endpoint}`.

use std::{sync::Arc, time::Duration};

use axum::{
    Extension,
    extract::{Request, State},
    http::{HeaderValue, Method, StatusCode},
    response::{IntoResponse, Response},
};
use sprag_api::{
    call::{Answer, CallRequest, MAX_TIMEOUT},
    duration,
    query::QueryRequest,
};
use sprag_core::ids::EndpointName;
use sprag_endpoints::MessageMasking;
use sprag_server::{
    Route, Shutdown,
    access::{Access, Role},
    body::{self, BodyCharge},
    extract::{PathParams, QueryParams},
    idempotency::KeyPolicy,
    problem::{BAD_REQUEST, Problem},
    route,
};
use tokio::time::{Instant, sleep_until};

use super::{
    answer,
    etag::{KnownTags, tag_headers, tag_of},
    origin::ReservedOrigins,
    waiting::LiveSlots,
};
use crate::queries::QueryService;

pub(super) struct QueryRoutes {
    pub queries: QueryService,
    pub origins: ReservedOrigins,
    pub masking: MessageMasking,
    pub live_slots: LiveSlots,
    pub shutdown: Shutdown,
}

pub(super) fn routes() -> Vec<Route<Arc<QueryRoutes>>> {
    vec![
        route(Method::POST, "/query/{endpoint}", Role::App, query)
            .held()
            // A repeated query must see the current data.
            .key_policy(KeyPolicy::Ignore)
            .doc("query", "Run a read-only query and return the handler's reply")
            .body(answer::describe_body)
            .responses(answer::describe_query),
    ]
}

async fn query(
    State(state): State<Arc<QueryRoutes>>,
    // `Authenticated` would reject an invalid `Idempotency-Key`.
    Extension(access): Extension<Access>,
    PathParams(endpoint): PathParams<EndpointName>,
    QueryParams(QueryRequest { event_type, session, headers, wait }): QueryParams<QueryRequest>,
    request: Request,
) -> Result<Response, Problem> {
    access.authorize_endpoint(&state.queries.directory, &endpoint)?;
    let (parts, content) = request.into_parts();
    let limit = state.queries.max_body(&endpoint)? as u64;
    let content = body::read_message(&parts, content, Some(limit), format!("endpoint {endpoint}")).await?;
    let wait = read_wait(wait.as_deref(), session.is_some())?;
    let parameters = CallRequest { event_type, session, headers, ..CallRequest::default() };
    let message = answer::read_message(parameters, &parts.headers, content)?;
    state.origins.authorize(&access, &message)?;
    let trace = answer::read_trace(&parts.headers);
    let is_masked = answer::is_masked_for(&access, &state.masking);
    let known = KnownTags::read(&parts.headers);
    let session = message.session_id.clone();
    let mask = |answer: Answer| answer::mask(&access, &state.masking, &endpoint, session.as_ref(), answer);
    if wait.is_zero() || known.is_empty() {
        let answer = mask(state.queries.query(&endpoint, message, trace, is_masked).await?).await?;
        return Ok(respond_unless_known(answer, &known).unwrap_or_else(not_modified));
    }

    let deadline = Instant::now() + wait;
    let _slot = state.live_slots.acquire(message.body.len())?;
    // The slots bound the memory of queries that wait.
    BodyCharge::release(&parts);
    let mut live = state.queries.watch(&endpoint, message, trace, is_masked)?;
    loop {
        let answer = mask(live.run(deadline).await?).await?;
        let tag = match respond_unless_known(answer, &known) {
            Ok(response) => return Ok(response),
            Err(tag) => tag,
        };
        tokio::select! {
            biased;
            () = sleep_until(deadline) => return Ok(not_modified(tag)),
            () = state.shutdown.wait() => return Ok(not_modified(tag)),
            () = live.changed() => {}
        }
    }
}

fn read_wait(text: Option<&str>, has_session: bool) -> Result<Duration, Problem> {
    let invalid = |text: String| Problem::new(BAD_REQUEST, format!("`wait`: {text}"));
    let Some(text) = text else { return Ok(Duration::ZERO) };
    let wait = duration::parse(text).map_err(invalid)?;
    if wait > MAX_TIMEOUT {
        return Err(invalid(format!("the maximum is {}s; to wait longer, repeat the request", MAX_TIMEOUT.as_secs())));
    }
    if !has_session {
        return Err(invalid("a query waits for the commits of its session, so it needs `session`".to_owned()));
    }
    Ok(wait)
}

/// The error is the tag of an answer that the client has.
fn respond_unless_known(answer: Answer, known: &KnownTags) -> Result<Response, HeaderValue> {
    let tag = tag_of(&answer);
    if known.contains(&tag) {
        return Err(tag);
    }
    Ok((tag_headers(tag), answer::respond(answer)).into_response())
}

fn not_modified(tag: HeaderValue) -> Response {
    (StatusCode::NOT_MODIFIED, tag_headers(tag)).into_response()
}
