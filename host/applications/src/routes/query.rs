//! `POST /api/query/{endpoint}`.

use std::sync::Arc;

use axum::{
    Extension,
    extract::{Request, State},
    http::Method,
    response::Response,
};
use sprag_api::{call::CallRequest, query::QueryRequest};
use sprag_core::ids::EndpointName;
use sprag_endpoints::MessageMasking;
use sprag_server::{
    Route,
    access::{Access, Role},
    body,
    extract::{PathParams, QueryParams},
    idempotency::KeyPolicy,
    problem::Problem,
    route,
};

use super::{answer, origin::ReservedOrigins};
use crate::queries::QueryService;

pub(super) struct QueryRoutes {
    pub queries: QueryService,
    pub origins: ReservedOrigins,
    pub masking: MessageMasking,
}

pub(super) fn routes() -> Vec<Route<Arc<QueryRoutes>>> {
    vec![
        route(Method::POST, "/query/{endpoint}", Role::App, query)
            // A repeated query must see the current data.
            .key_policy(KeyPolicy::Ignore)
            .doc("query", "Run a read-only query and return the handler's reply")
            .body(answer::describe_body)
            .responses(answer::describe_answer),
    ]
}

async fn query(
    State(state): State<Arc<QueryRoutes>>,
    // `Authenticated` would reject an invalid `Idempotency-Key`.
    Extension(access): Extension<Access>,
    PathParams(endpoint): PathParams<EndpointName>,
    QueryParams(QueryRequest { event_type, session, headers }): QueryParams<QueryRequest>,
    request: Request,
) -> Result<Response, Problem> {
    access.authorize_endpoint(&state.queries.directory, &endpoint)?;
    let (parts, content) = request.into_parts();
    let limit = state.queries.max_body(&endpoint).map(|limit| Some(limit as u64));
    let content = body::read_message(&parts.headers, content, limit, format!("endpoint {endpoint}")).await?;
    let parameters = CallRequest { event_type, session, headers, ..CallRequest::default() };
    let message = answer::read_message(parameters, &parts.headers, content)?;
    state.origins.authorize(&access, &message)?;
    let result = state.queries.query(&endpoint, message, answer::read_trace(&parts.headers)).await?;
    Ok(answer::respond(&access, state.masking.masks(), result))
}
