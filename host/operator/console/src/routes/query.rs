//! `POST /api/query/{endpoint}`.

use axum::{
    Extension,
    extract::{Request, State},
    http::Method,
    response::Response,
};
use sprag_api::{call::CallRequest, query::QueryRequest};
use sprag_core::ids::EndpointName;

use super::{Asked, Context, Named, Ops};
use crate::{
    access::{Access, Role},
    answer,
    api::{Route, route},
    body,
    problem::Problem,
};

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(Method::POST, "/query/{endpoint}", Role::App, query)
            .doc("query", "Run a read-only query and return the handler's reply")
            .body(answer::describe_body)
            .responses(answer::describe_answer),
    ]
}

async fn query(
    State(shared): Ops,
    Extension(access): Extension<Access>,
    Named(endpoint): Named<EndpointName>,
    Asked(QueryRequest { event_type, session, headers }): Asked<QueryRequest>,
    request: Request,
) -> Result<Response, Problem> {
    // A query ignores `Idempotency-Key`, even an invalid one.
    let context = Context::new(shared, access, None);
    context.authorize_endpoint(&endpoint)?;
    let (parts, content) = request.into_parts();
    let limit = context.operations.max_query_size(&endpoint).map(|limit| Some(limit as u64));
    let content = body::read_message(&parts.headers, content, limit, format!("endpoint {endpoint}")).await?;
    let parameters = CallRequest { event_type, session, headers, ..CallRequest::default() };
    let message = answer::read_message(parameters, &parts.headers, content)?;
    context.authorize_origin(&message)?;
    let result = context.operations.query(&endpoint, message, answer::read_trace(&parts.headers)).await?;
    Ok(answer::respond(&context, result))
}
