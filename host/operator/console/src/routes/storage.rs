//! Freeing storage.

use axum::{Json, extract::State};
use schemars::JsonSchema;
use serde::Deserialize;
use sprag_api::{PurgeEvents, time::Time, view::Done};
use sprag_core::ids::EndpointName;

use super::{Answer, By, Input, Ops};
use crate::{
    access::Role,
    api::{Api, Nothing, Place},
};

pub(super) fn add(api: Api) -> Api {
    let says = "Free storage by deleting the stored messages of completed and skipped events";
    let route = Place { path: "/storage/purge", id: "purgeEvents", says, role: Role::Owner };
    api.post::<Nothing, PurgeEventsInput, Done, _, _>(route, purge_events)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct PurgeEventsInput {
    /// Null: every endpoint that the token may act on.
    endpoint: Option<EndpointName>,
    /// Only events that last changed before this time. Null: up to now.
    before: Option<Time>,
    /// Also delete the completed and skipped events themselves, with their history.
    #[serde(default)]
    history: bool,
    /// Also delete the stored messages of dead-lettered events. The dead-letter queue is not changed.
    #[serde(default)]
    dead_lettered: bool,
    reason: Option<String>,
}

async fn purge_events(State(shared): Ops, by: By, Input(input): Input<PurgeEventsInput>) -> Answer<Done> {
    let request = PurgeEvents {
        endpoint: by.access.only(input.endpoint)?,
        before: input.before.map(|time| time.0),
        history: input.history,
        dead_lettered: input.dead_lettered,
    };
    Ok(Json(shared.operations.purge_events(request, &by.because(input.reason)).await?))
}
