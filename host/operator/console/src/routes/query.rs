//! `POST /api/query/{endpoint}`.

use axum::{
    Extension,
    extract::{Request, State},
    http::Method,
    response::Response,
};
use sprag_api::{call::CallRequest, query::QueryRequest};
use sprag_core::ids::EndpointName;

use super::{Asked, Named, Ops};
use crate::{
    MAX_REQUEST,
    access::{Access, Role},
    answer,
    api::{Api, Place},
    body,
    problem::Problem,
};

pub(super) fn add(api: Api) -> Api {
    let says = "Run a read-only query and return the handler's reply";
    let route = Place { path: "/query/{endpoint}", id: "query", says, role: Role::App };
    api.answer::<QueryRequest, _, _>(Method::POST, route, None, query)
}

async fn query(
    State(shared): Ops,
    Extension(access): Extension<Access>,
    Named(endpoint): Named<EndpointName>,
    Asked(QueryRequest { event_type, session, headers }): Asked<QueryRequest>,
    request: Request,
) -> Result<Response, Problem> {
    shared.authorize_endpoint(&access, &endpoint)?;
    let (parts, content) = request.into_parts();
    let content = body::read(&parts.headers, content, MAX_REQUEST).await?;
    let parameters = CallRequest { event_type, session, headers, ..CallRequest::default() };
    let message = answer::read_message(parameters, &parts.headers, content)?;
    let result = shared.operations.query(&endpoint, message, answer::read_trace(&parts.headers)).await?;
    Ok(answer::respond(&shared, &access, result))
}
