//! Whether a parked message is there, and messages into files and out of them.

use axum::{Extension, Json, extract::State};
use sprag_api::{
    Scope,
    exchange::{Export, ExportedEvent, Import, Imported},
    record::{RecordCheck, RecordSkipped, SkipRecord},
};

use super::{Answer, Asked, By, Input, Named, Ops};
use crate::{
    access::Role,
    api::{Api, Nothing, Place},
    idempotency::Unkept,
    problem::Problem,
};

pub(super) fn add(api: Api) -> Api {
    api.get::<Scope, RecordCheck, _, _>(
        "/parked/{id}/check",
        "checkParked",
        "Check whether the broker still has a deferred event's message",
        check,
    )
    .post::<Nothing, SkipRecord, RecordSkipped, _, _>(
        Place {
            path: "/parked/{id}/skip-record",
            id: "skipRecord",
            says: "Mark a deferred event as skipped when its message no longer exists",
            role: Role::Operator,
        },
        skip_record,
    )
    .post::<Nothing, Export, ExportedEvent, _, _>(
        Place { path: "/events/{id}/export", id: "exportEvent", says: "Export an event's message", role: Role::Reader },
        export,
    )
    .post::<Nothing, Import, Imported, _, _>(
        Place { path: "/import", id: "importEvent", says: "Send an exported message", role: Role::Operator },
        import,
    )
}

async fn check(
    State(shared): Ops,
    Named(id): Named<String>,
    Asked(which): Asked<Scope>,
    by: By,
) -> Answer<RecordCheck> {
    let endpoint = by.access.only(which.endpoint)?;
    Ok(Json(shared.operations.check_record(&id, endpoint.as_ref()).await?))
}

async fn skip_record(
    State(shared): Ops,
    Named(id): Named<String>,
    by: By,
    Input(mut input): Input<SkipRecord>,
) -> Answer<RecordSkipped> {
    input.endpoint = by.access.only(input.endpoint)?;
    Ok(Json(shared.operations.skip_record(&id, input, &by.caller).await?))
}

async fn export(
    State(shared): Ops,
    Named(id): Named<String>,
    by: By,
    Input(mut input): Input<Export>,
) -> Result<(Extension<Unkept>, Json<ExportedEvent>), Problem> {
    if input.unmasked {
        by.access.needs(Role::Owner)?;
    }
    input.endpoint = by.access.only(input.endpoint)?;
    let exported = shared.operations.export(&id, input, &by.caller).await?;
    Ok((Extension(Unkept), Json(exported)))
}

async fn import(State(shared): Ops, by: By, Input(mut input): Input<Import>) -> Answer<Imported> {
    by.access.only(Some(input.to.as_ref().unwrap_or(&input.file.event.endpoint).clone()))?;
    input.only = by.access.endpoint;
    Ok(Json(shared.operations.import(input, &by.caller).await?))
}
