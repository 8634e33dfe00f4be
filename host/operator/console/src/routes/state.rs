//! Routes for handlers' key-value state. Keys are not in the path, where clients would normalise `.` and `..`.

use axum::{Json, extract::State};
use schemars::JsonSchema;
use serde::Deserialize;
use sprag_api::{
    state::{Expiry, StateEntry, StateFilter, StateKey, StateUpdate, StateValue},
    view::{Done, Listing, base64_decode},
};
use sprag_core::ids::EndpointName;

use super::{Answer, Asked, By, Input, Ops, invalid_body, listings::page};
use crate::{
    access::Role,
    api::{Api, Nothing, Place},
    duration,
};

pub(super) fn add(api: Api) -> Api {
    // Like logs, values can hold credentials and copies of masked fields, so readers see only the keys.
    let route = |path, id, says| Place { path, id, says, role: Role::Operator };
    api.get::<ListQuery, Listing<StateEntry>, _, _>("/state", "listState", "List state keys in byte order", list)
        .read::<GetQuery, StateValue, _, _>(route("/state/value", "getState", "Get a state value and its version"), get)
        .post::<Nothing, SetStateInput, Done, _, _>(route("/state/set", "setState", "Create or replace a value"), set)
        .post::<Nothing, DeleteStateInput, Done, _, _>(route("/state/delete", "deleteState", "Delete a key"), delete)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ListQuery {
    endpoint: Option<EndpointName>,
    /// Key prefix. Pending timers are listed only under `$sprag/timer/`.
    #[serde(default)]
    prefix: String,
    after: Option<String>,
    #[schemars(range(min = 1, max = 1_000))]
    limit: Option<u32>,
}

async fn list(State(shared): Ops, by: By, Asked(query): Asked<ListQuery>) -> Answer<Listing<StateEntry>> {
    let filter = StateFilter { endpoint: by.access.only(query.endpoint)?, prefix: query.prefix };
    let mut listing = shared.operations.list_state(filter, page(query.after, query.limit)?).await?;
    if by.access.role < Role::Operator {
        listing.items.iter_mut().for_each(|entry| entry.preview = None);
    }
    Ok(Json(listing))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct GetQuery {
    endpoint: Option<EndpointName>,
    key: String,
    /// Include masked values. Requires the owner role, and is audited.
    #[serde(default)]
    unmasked: bool,
}

async fn get(State(shared): Ops, by: By, Asked(query): Asked<GetQuery>) -> Answer<StateValue> {
    if query.unmasked {
        by.access.needs(Role::Owner)?;
    }
    let key = StateKey { endpoint: by.access.only(query.endpoint)?, key: query.key };
    Ok(Json(shared.operations.get_state(key, query.unmasked, &by.caller).await?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct SetStateInput {
    endpoint: Option<EndpointName>,
    key: String,
    /// The version that you read, or 0 to create the key. Any other current version is a conflict.
    version: i64,
    /// The value as text. Give either this or `value_base64`.
    value: Option<String>,
    value_base64: Option<String>,
    /// Time to live, such as `1h`, or `none` to remove the expiry. Null keeps the current expiry.
    ttl: Option<String>,
    reason: Option<String>,
}

async fn set(State(shared): Ops, by: By, Input(input): Input<SetStateInput>) -> Answer<Done> {
    let key = StateKey { endpoint: by.access.only(input.endpoint)?, key: input.key };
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
    let update = StateUpdate { key, version: input.version, value: Some(value.into()), expiry };
    Ok(Json(shared.operations.update_state(update, &by.because(input.reason)).await?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct DeleteStateInput {
    endpoint: Option<EndpointName>,
    key: String,
    /// The version that you read. Any other current version is a conflict.
    version: i64,
    reason: Option<String>,
}

async fn delete(State(shared): Ops, by: By, Input(input): Input<DeleteStateInput>) -> Answer<Done> {
    let key = StateKey { endpoint: by.access.only(input.endpoint)?, key: input.key };
    let update = StateUpdate { key, version: input.version, value: None, expiry: Expiry::Never };
    Ok(Json(shared.operations.update_state(update, &by.because(input.reason)).await?))
}
