//! Freeing storage.

use axum::{Json, http::Method};
use sprag_api::{PurgeEvents, view::Done};

use super::{Answer, Context, Input};
use crate::{
    access::Role,
    api::{Route, route},
};

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(Method::POST, "/storage/purge", Role::Owner, purge_events)
            .doc("purgeEvents", "Free storage by deleting the stored messages of completed and skipped events"),
    ]
}

async fn purge_events(context: Context, Input(mut request): Input<PurgeEvents>) -> Answer<Done> {
    request.endpoint = context.access.only(request.endpoint)?;
    Ok(Json(context.operations.purge_events(request, &context.caller).await?))
}
