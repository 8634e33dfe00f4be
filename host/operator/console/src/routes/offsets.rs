//! Routes that show and set the offsets of sources on Kafka, and hand sources over to other consumers.

use std::sync::Arc;

use axum::{Json, http::Method};
use sprag_api::{
    offsets::{HandOver, HandOverResult, Seek, SeekResult, SourceOffsets},
    view::Listing,
};
use sprag_core::ids::EndpointName;
use sprag_server::{
    access::Role,
    extract::{JsonBody, PathParams},
    route,
};

use crate::context::{ConsoleRoute, Context, JsonResult, finish};

pub(super) fn routes() -> Vec<ConsoleRoute> {
    vec![
        route(Method::GET, "/offsets", Role::Reader, list)
            .doc("offsets", "List the sources on Kafka with their offsets, lag and problems"),
        route(Method::POST, "/offsets/{endpoint}/seek", Role::Operator, seek).doc(
            "seek",
            "Set the offsets from which an endpoint continues to read its Kafka topic, or resume a RabbitMQ source",
        ),
        route(Method::POST, "/offsets/{endpoint}/hand-over", Role::Operator, hand_over).doc(
            "handOver",
            "Stop reading from Kafka or RabbitMQ, and list the work that another consumer must wait for",
        ),
    ]
}

async fn list(context: Context) -> JsonResult<Listing<SourceOffsets>> {
    Ok(Json(context.offsets.offsets(context.access.scope_endpoint(None)?.as_ref())))
}

async fn seek(
    context: Context,
    PathParams(endpoint): PathParams<EndpointName>,
    JsonBody(request): JsonBody<Seek>,
) -> JsonResult<SeekResult> {
    context.access.scope_endpoint(Some(endpoint.clone()))?;
    let offsets = Arc::clone(&context.offsets);
    finish(async move { offsets.seek(&endpoint, request, &context.caller).await }).await
}

async fn hand_over(
    context: Context,
    PathParams(endpoint): PathParams<EndpointName>,
    JsonBody(request): JsonBody<HandOver>,
) -> JsonResult<HandOverResult> {
    context.access.scope_endpoint(Some(endpoint.clone()))?;
    let offsets = Arc::clone(&context.offsets);
    finish(async move { offsets.hand_over(&endpoint, request, &context.caller).await }).await
}
