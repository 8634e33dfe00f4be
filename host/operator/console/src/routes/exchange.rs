//! Whether a parked message is there, and messages into files and out of them.

use axum::{Extension, Json, http::Method};
use sprag_api::{
    Scope,
    exchange::{Export, ExportedEvent, Import, Imported},
    record::{RecordCheck, RecordSkipped, SkipRecord},
};

use super::{Answer, Asked, Context, Input, Named};
use crate::{
    access::Role,
    api::{Route, route},
    idempotency::Unkept,
    problem::Problem,
};

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(Method::GET, "/parked/{id}/check", Role::Reader, check)
            .doc("checkParked", "Check whether the broker still has a deferred event's message"),
        route(Method::POST, "/parked/{id}/skip-record", Role::Operator, skip_record)
            .doc("skipRecord", "Mark a deferred event as skipped when its message no longer exists"),
        route(Method::POST, "/events/{id}/export", Role::Reader, export)
            .doc("exportEvent", "Export an event's message"),
        route(Method::POST, "/import", Role::Operator, import).doc("importEvent", "Send an exported message"),
    ]
}

async fn check(context: Context, Named(id): Named<String>, Asked(which): Asked<Scope>) -> Answer<RecordCheck> {
    let endpoint = context.access.only(which.endpoint)?;
    let mut check = context.operations.check_record(&id, endpoint.as_ref()).await?;
    context.mask_events(vec![&mut check.event]).await?;
    Ok(Json(check))
}

async fn skip_record(
    context: Context,
    Named(id): Named<String>,
    Input(mut input): Input<SkipRecord>,
) -> Answer<RecordSkipped> {
    input.endpoint = context.access.only(input.endpoint)?;
    Ok(Json(context.operations.skip_record(&id, input, &context.caller).await?))
}

async fn export(
    context: Context,
    Named(id): Named<String>,
    Input(mut input): Input<Export>,
) -> Result<(Extension<Unkept>, Json<ExportedEvent>), Problem> {
    if input.unmasked {
        context.access.needs(Role::Owner)?;
    }
    input.endpoint = context.access.only(input.endpoint)?;
    let exported = context.operations.export(&id, input, &context.caller).await?;
    Ok((Extension(Unkept), Json(exported)))
}

async fn import(context: Context, Input(mut input): Input<Import>) -> Answer<Imported> {
    context.access.only(Some(input.to.as_ref().unwrap_or(&input.file.event.endpoint).clone()))?;
    context.authorize_reply_to(input.file.message.reply_to.as_deref())?;
    input.only.clone_from(&context.access.endpoint);
    Ok(Json(context.operations.import(input, &context.caller).await?))
}
