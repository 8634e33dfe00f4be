//! Routes for handlers' key-value state. Keys are not in the path, where clients would normalise `.` and `..`.

use axum::{Json, http::Method};
use sprag_api::{
    duration,
    state::{DeleteState, Expiry, GetState, SetState, StateEntry, StateFilter, StateUpdate, StateValue},
    view::{Done, Listing, base64_decode},
};
use sprag_server::{
    access::Role,
    extract::{JsonBody, QueryParams, invalid_body},
    route,
};

use super::paging::ListQuery;
use crate::context::{ConsoleRoute, Context, JsonResult};

pub(super) fn routes() -> Vec<ConsoleRoute> {
    vec![
        route(Method::GET, "/state", Role::Reader, list).doc("listState", "List state keys in byte order"),
        // Like logs, values can hold credentials and copies of masked fields, so readers see only the keys.
        route(Method::GET, "/state/value", Role::Operator, get).doc("getState", "Get a state value and its version"),
        route(Method::POST, "/state/set", Role::Operator, set).doc("setState", "Create or replace a value"),
        route(Method::POST, "/state/delete", Role::Operator, delete).doc("deleteState", "Delete a key"),
    ]
}

async fn list(context: Context, mut query: ListQuery<StateFilter>) -> JsonResult<Listing<StateEntry>> {
    query.filter.endpoint = context.access.scope_endpoint(query.filter.endpoint)?;
    let mut listing = context.operations.state.list_state(query.filter, query.page).await?;
    if !context.sees_values() {
        for entry in &mut listing.items {
            entry.preview = None;
        }
    }
    Ok(Json(listing))
}

async fn get(context: Context, QueryParams(mut query): QueryParams<GetState>) -> JsonResult<StateValue> {
    if query.unmasked {
        context.access.require_role(Role::Owner)?;
    }
    query.endpoint = context.access.scope_endpoint(query.endpoint)?;
    Ok(Json(context.operations.state.get_state(query, &context.caller).await?))
}

async fn set(context: Context, JsonBody(input): JsonBody<SetState>) -> JsonResult<Done> {
    let endpoint = context.access.scope_endpoint(input.endpoint)?;
    let key = input.key;
    let value = match (input.value, input.value_base64) {
        (Some(text), None) => text.into_bytes(),
        (None, Some(text)) => base64_decode(&text).ok_or_else(|| invalid_body("`value_base64` is not base64"))?,
        _ => return Err(invalid_body("give exactly one of `value` and `value_base64`")),
    };
    let expiry = match input.ttl.as_deref().map(str::trim) {
        None => Expiry::Keep,
        Some("none") => Expiry::Never,
        Some(text) => Expiry::After(duration::parse(text).map_err(sprag_api::Error::Invalid)?),
    };
    let update = StateUpdate { endpoint, key, version: input.version, value: Some(value.into()), expiry };
    Ok(Json(context.operations.state.update_state(update, &context.caller.because(input.reason)).await?))
}

async fn delete(context: Context, JsonBody(input): JsonBody<DeleteState>) -> JsonResult<Done> {
    let endpoint = context.access.scope_endpoint(input.endpoint)?;
    let key = input.key;
    let update = StateUpdate { endpoint, key, version: input.version, value: None, expiry: Expiry::Never };
    Ok(Json(context.operations.state.update_state(update, &context.caller.because(input.reason)).await?))
}
