//! Freeing storage.

use axum::{Json, http::Method};
use sprag_api::{PurgeEvents, view::Done};
use sprag_server::{access::Role, extract::JsonBody, route};

use crate::context::{ConsoleRoute, Context, JsonResult};

pub(super) fn routes() -> Vec<ConsoleRoute> {
    vec![
        route(Method::POST, "/storage/purge", Role::Owner, purge_events)
            .doc("purgeEvents", "Free storage by deleting the stored messages of completed and skipped events"),
    ]
}

async fn purge_events(context: Context, JsonBody(mut request): JsonBody<PurgeEvents>) -> JsonResult<Done> {
    request.endpoint = context.access.scope_endpoint(request.endpoint)?;
    Ok(Json(context.operations.storage.purge_events(request, &context.caller).await?))
}
