//! Routes that retire and restore handlers.

use axum::{Json, http::Method};
use sprag_api::{Reason, view::Done};
use sprag_core::ids::HandlerName;

use super::{Answer, Context, Input, Named};
use crate::{
    access::Role,
    api::{Route, route},
};

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(Method::POST, "/handlers/{name}/retire", Role::Operator, set_retired::<true>)
            .doc("retireHandler", "Stop serving a handler and waiting for its file"),
        route(Method::POST, "/handlers/{name}/restore", Role::Operator, set_retired::<false>)
            .doc("restoreHandler", "Load a retired handler again"),
    ]
}

async fn set_retired<const RETIRED: bool>(
    context: Context,
    Named(name): Named<HandlerName>,
    Input(input): Input<Reason>,
) -> Answer<Done> {
    context.access.unlimited("a handler, which can serve several endpoints")?;
    Ok(Json(context.operations.set_handler_retired(&name, RETIRED, &context.caller.because(input.reason)).await?))
}
