//! Freeing storage.

use axum::{Json, extract::State};
use sprag_api::{PurgeEvents, view::Done};

use super::{Answer, By, Input, Ops};
use crate::{
    access::Role,
    api::{Api, Nothing, Place},
};

pub(super) fn add(api: Api) -> Api {
    let says = "Free storage by deleting the stored messages of completed and skipped events";
    let route = Place { path: "/storage/purge", id: "purgeEvents", says, role: Role::Owner };
    api.post::<Nothing, PurgeEvents, Done, _, _>(route, purge_events)
}

async fn purge_events(State(shared): Ops, by: By, Input(mut request): Input<PurgeEvents>) -> Answer<Done> {
    request.endpoint = by.access.only(request.endpoint)?;
    Ok(Json(shared.operations.purge_events(request, &by.caller).await?))
}
