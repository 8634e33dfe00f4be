//! Whether a parked message is there, and messages into files and out of them.

use axum::{Extension, Json, extract::State};
use schemars::JsonSchema;
use serde::Deserialize;
use sprag_api::{
    exchange::{ExportedEvent, Import, Imported},
    record::{RecordCheck, RecordSkipped},
};
use sprag_core::ids::EndpointName;

use super::{Answer, Asked, By, Input, Named, Ops};
use crate::{
    access::Role,
    api::{Api, Nothing, Place},
    idempotency::Unkept,
    problem::Problem,
};

pub(super) fn add(api: Api) -> Api {
    api.get::<Which, RecordCheck, _, _>(
        "/parked/{id}/check",
        "checkParked",
        "Check whether the broker still has a deferred event's message",
        check,
    )
    .post::<Nothing, SkipInput, RecordSkipped, _, _>(
        Place {
            path: "/parked/{id}/skip-record",
            id: "skipRecord",
            says: "Mark a deferred event as skipped when its message no longer exists",
            role: Role::Operator,
        },
        skip_record,
    )
    .post::<Nothing, ExportInput, ExportedEvent, _, _>(
        Place { path: "/events/{id}/export", id: "exportEvent", says: "Export an event's message", role: Role::Reader },
        export,
    )
    .post::<Nothing, ImportInput, Imported, _, _>(
        Place { path: "/import", id: "importEvent", says: "Send an exported message", role: Role::Operator },
        import,
    )
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Which {
    endpoint: Option<EndpointName>,
}

async fn check(
    State(shared): Ops,
    Named(id): Named<String>,
    Asked(which): Asked<Which>,
    by: By,
) -> Answer<RecordCheck> {
    let endpoint = by.access.only(which.endpoint)?;
    Ok(Json(shared.operations.check_record(&id, endpoint.as_ref()).await?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct SkipInput {
    endpoint: Option<EndpointName>,
    reason: String,
}

async fn skip_record(
    State(shared): Ops,
    Named(id): Named<String>,
    by: By,
    Input(input): Input<SkipInput>,
) -> Answer<RecordSkipped> {
    let endpoint = by.access.only(input.endpoint)?;
    Ok(Json(shared.operations.skip_record(&id, endpoint.as_ref(), &input.reason, &by.caller).await?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ExportInput {
    endpoint: Option<EndpointName>,
    /// Include masked values. Requires the owner role.
    #[serde(default)]
    unmasked: bool,
}

async fn export(
    State(shared): Ops,
    Named(id): Named<String>,
    by: By,
    Input(input): Input<ExportInput>,
) -> Result<(Extension<Unkept>, Json<ExportedEvent>), Problem> {
    if input.unmasked {
        by.access.needs(Role::Owner)?;
    }
    let endpoint = by.access.only(input.endpoint)?;
    let exported = shared.operations.export(&id, endpoint.as_ref(), input.unmasked, &by.caller).await?;
    Ok((Extension(Unkept), Json(exported)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ImportInput {
    file: ExportedEvent,
    /// Destination endpoint. Default: the original endpoint.
    to: Option<EndpointName>,
    /// Keep the original ids, so that deduplication applies.
    #[serde(default)]
    keep_id: bool,
}

async fn import(State(shared): Ops, by: By, Input(input): Input<ImportInput>) -> Answer<Imported> {
    let ImportInput { file, to, keep_id } = input;
    by.access.only(Some(to.clone().unwrap_or_else(|| file.event.endpoint.clone())))?;
    let import = Import { file, to, keep_id, only: by.access.endpoint };
    Ok(Json(shared.operations.import(import, &by.caller).await?))
}
