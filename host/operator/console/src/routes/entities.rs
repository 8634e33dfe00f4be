//! Routes that list and delete the entities of the host's engine.

use axum::{Extension, Json, extract::State};
use sprag_api::{
    entities::{DeleteEntity, Entity, EntityDeletion},
    view::Listing,
};

use super::{Answer, By, Input, Ops};
use crate::{
    access::{Access, Role},
    api::{Api, Nothing, Place},
};

const SCOPE: &str = "the engine's entities";

pub(super) fn add(api: Api) -> Api {
    let says = "Delete a queue, topic or subscription that no running host declares, with its messages";
    let route = Place { path: "/entities/delete", id: "deleteEntity", says, role: Role::Owner };
    api.get::<Nothing, Listing<Entity>, _, _>("/entities", "entities", "List queues, topics and subscriptions", list)
        .post::<Nothing, DeleteEntity, EntityDeletion, _, _>(route, delete)
}

async fn list(State(shared): Ops, Extension(access): Extension<Access>) -> Answer<Listing<Entity>> {
    access.unlimited(SCOPE)?;
    Ok(Json(shared.operations.entities().await?))
}

async fn delete(State(shared): Ops, by: By, Input(input): Input<DeleteEntity>) -> Answer<EntityDeletion> {
    by.access.unlimited(SCOPE)?;
    Ok(Json(shared.operations.delete_entity(input, &by.caller).await?))
}
