//! Routes that list and delete the entities of the host's engine.

use axum::{Extension, Json, extract::State};
use schemars::JsonSchema;
use serde::Deserialize;
use sprag_api::{
    entities::{Entity, EntityDeletion},
    view::Listing,
};
use sprag_core::ids::EntityName;

use super::{Answer, By, Input, Ops};
use crate::{
    access::{Access, Role},
    api::{Api, Nothing, Place},
};

const SCOPE: &str = "the engine's entities";

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct DeleteEntityInput {
    /// A queue, a topic or `topic/subscription`.
    entity: EntityName,
    /// Only report what would be deleted.
    #[serde(default)]
    dry_run: bool,
    /// Reason for the audit log.
    reason: Option<String>,
}

pub(super) fn add(api: Api) -> Api {
    let says = "Delete a queue, topic or subscription that no running host declares, with its messages";
    let route = Place { path: "/entities/delete", id: "deleteEntity", says, role: Role::Owner };
    api.get::<Nothing, Listing<Entity>, _, _>("/entities", "entities", "List queues, topics and subscriptions", list)
        .post::<Nothing, DeleteEntityInput, EntityDeletion, _, _>(route, delete)
}

async fn list(State(shared): Ops, Extension(access): Extension<Access>) -> Answer<Listing<Entity>> {
    access.unlimited(SCOPE)?;
    Ok(Json(shared.operations.entities().await?))
}

async fn delete(State(shared): Ops, by: By, Input(input): Input<DeleteEntityInput>) -> Answer<EntityDeletion> {
    by.access.unlimited(SCOPE)?;
    Ok(Json(shared.operations.delete_entity(&input.entity, input.dry_run, &by.because(input.reason)).await?))
}
