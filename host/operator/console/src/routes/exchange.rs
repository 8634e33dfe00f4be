//! Whether a parked message is there, and messages into files and out of them.

use axum::{Extension, Json, http::Method};
use sprag_api::{
    Scope,
    exchange::{Export, ExportedEvent, Import, Imported},
    record::{RecordCheck, RecordSkipped, SkipRecord},
};
use sprag_server::{
    access::Role,
    extract::{JsonBody, PathParams, QueryParams},
    idempotency::NotSaved,
    problem::Problem,
    route,
};

use super::path_id::PathId;
use crate::context::{ConsoleRoute, Context, JsonResult};

pub(super) fn routes() -> Vec<ConsoleRoute> {
    vec![
        route(Method::GET, "/parked/{id}/check", Role::Reader, check)
            .doc("checkParked", "Check whether the broker still has a deferred event's message"),
        route(Method::POST, "/parked/{id}/skip-record", Role::Operator, skip_record)
            .doc("skipRecord", "Mark a deferred event as skipped when its message no longer exists"),
        route(Method::POST, "/events/{id}/export", Role::Operator, export)
            .doc("exportEvent", "Export an event's message"),
        route(Method::POST, "/import", Role::Operator, import).doc("importEvent", "Send an exported message"),
    ]
}

async fn check(
    context: Context,
    PathParams(PathId(id)): PathParams<PathId>,
    QueryParams(which): QueryParams<Scope>,
) -> JsonResult<RecordCheck> {
    let endpoint = context.access.scope_endpoint(which.endpoint)?;
    let mut check = context.operations.records.check_record(&id, endpoint.as_ref()).await?;
    context.mask_events(vec![&mut check.event]).await?;
    Ok(Json(check))
}

async fn skip_record(
    context: Context,
    PathParams(PathId(id)): PathParams<PathId>,
    JsonBody(mut input): JsonBody<SkipRecord>,
) -> JsonResult<RecordSkipped> {
    input.endpoint = context.access.scope_endpoint(input.endpoint)?;
    Ok(Json(context.operations.records.skip_record(&id, input, &context.caller).await?))
}

async fn export(
    context: Context,
    PathParams(PathId(id)): PathParams<PathId>,
    JsonBody(mut input): JsonBody<Export>,
) -> Result<(Extension<NotSaved>, Json<ExportedEvent>), Problem> {
    if input.unmasked {
        context.access.require_role(Role::Owner)?;
    }
    input.endpoint = context.access.scope_endpoint(input.endpoint)?;
    let exported = context.operations.exchange.export(&id, input, &context.caller).await?;
    Ok((Extension(NotSaved), Json(exported)))
}

async fn import(context: Context, JsonBody(mut input): JsonBody<Import>) -> JsonResult<Imported> {
    context.access.scope_endpoint(Some(input.to.as_ref().unwrap_or(&input.file.event.endpoint).clone()))?;
    context.access.authorize_reply_to(&*context.operations.sources, input.file.message.reply_to.as_deref())?;
    input.only.clone_from(&context.access.endpoint);
    Ok(Json(context.operations.exchange.import(input, &context.caller).await?))
}
