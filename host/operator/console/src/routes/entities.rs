//! Routes that list and delete the entities of the host's engine.

use axum::{Json, http::Method};
use sprag_api::{
    entities::{DeleteEntity, Entity, EntityDeletion},
    view::Listing,
};
use sprag_server::{access::Role, extract::JsonBody, route};

use crate::context::{ConsoleRoute, Context, JsonResult};

const SCOPE: &str = "the engine's entities";

pub(super) fn routes() -> Vec<ConsoleRoute> {
    vec![
        route(Method::GET, "/entities", Role::Reader, list).doc("entities", "List queues, topics and subscriptions"),
        route(Method::POST, "/entities/delete", Role::Owner, delete).doc(
            "deleteEntity",
            "Delete a queue, topic or subscription that no running host declares, with its messages",
        ),
    ]
}

async fn list(context: Context) -> JsonResult<Listing<Entity>> {
    context.access.require_unrestricted(SCOPE)?;
    Ok(Json(context.operations.entities.entities().await?))
}

async fn delete(context: Context, JsonBody(input): JsonBody<DeleteEntity>) -> JsonResult<EntityDeletion> {
    context.access.require_unrestricted(SCOPE)?;
    Ok(Json(context.operations.entities.delete_entity(input, &context.caller).await?))
}
