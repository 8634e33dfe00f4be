//! Routes that list and delete the entities of the host's engine.

use axum::{Json, http::Method};
use sprag_api::{
    entities::{DeleteEntity, Entity, EntityDeletion},
    view::Listing,
};

use super::{Answer, Context, Input};
use crate::{
    access::Role,
    api::{Route, route},
};

const SCOPE: &str = "the engine's entities";

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(Method::GET, "/entities", Role::Reader, list).doc("entities", "List queues, topics and subscriptions"),
        route(Method::POST, "/entities/delete", Role::Owner, delete).doc(
            "deleteEntity",
            "Delete a queue, topic or subscription that no running host declares, with its messages",
        ),
    ]
}

async fn list(context: Context) -> Answer<Listing<Entity>> {
    context.access.unlimited(SCOPE)?;
    Ok(Json(context.operations.entities().await?))
}

async fn delete(context: Context, Input(input): Input<DeleteEntity>) -> Answer<EntityDeletion> {
    context.access.unlimited(SCOPE)?;
    Ok(Json(context.operations.delete_entity(input, &context.caller).await?))
}
