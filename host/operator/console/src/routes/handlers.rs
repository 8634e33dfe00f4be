//! Routes that retire and restore handlers.

use axum::{Json, http::Method};
use sprag_api::{Reason, view::Done};
use sprag_core::ids::HandlerName;
use sprag_server::{
    access::Role,
    extract::{JsonBody, PathParams},
    route,
};

use crate::context::{ConsoleRoute, Context, JsonResult};

pub(super) fn routes() -> Vec<ConsoleRoute> {
    vec![
        route(Method::POST, "/handlers/{name}/retire", Role::Operator, set_retired::<true>)
            .doc("retireHandler", "Stop serving a handler and waiting for its file"),
        route(Method::POST, "/handlers/{name}/restore", Role::Operator, set_retired::<false>)
            .doc("restoreHandler", "Load a retired handler again"),
    ]
}

async fn set_retired<const RETIRED: bool>(
    context: Context,
    PathParams(name): PathParams<HandlerName>,
    JsonBody(input): JsonBody<Reason>,
) -> JsonResult<Done> {
    context.access.require_unrestricted("a handler, which can serve several endpoints")?;
    Ok(Json(
        context.operations.handlers.set_handler_retired(&name, RETIRED, &context.caller.because(input.reason)).await?,
    ))
}
