//! Routes for handlers' key-value state. Keys are not in the path, where clients would normalise `.` and `..`.

use axum::{Extension, Json, extract::State};
use sprag_api::{
    state::{DeleteState, Expiry, GetState, SetState, StateEntry, StateFilter, StateKey, StateUpdate, StateValue},
    view::{Done, Listing, base64_decode},
};

use super::{Answer, Asked, By, Input, Ops, invalid_body, paging::ListQuery};
use crate::{
    access::{Access, Role},
    api::{Api, Nothing, Place},
    duration,
};

pub(super) fn add(api: Api) -> Api {
    // Like logs, values can hold credentials and copies of masked fields, so readers see only the keys.
    let route = |path, id, says| Place { path, id, says, role: Role::Operator };
    api.list("/state", "listState", "List state keys in byte order", list)
        .read::<GetState, StateValue, _, _>(route("/state/value", "getState", "Get a state value and its version"), get)
        .post::<Nothing, SetState, Done, _, _>(route("/state/set", "setState", "Create or replace a value"), set)
        .post::<Nothing, DeleteState, Done, _, _>(route("/state/delete", "deleteState", "Delete a key"), delete)
}

async fn list(
    State(shared): Ops,
    Extension(access): Extension<Access>,
    mut query: ListQuery<StateFilter>,
) -> Answer<Listing<StateEntry>> {
    query.filter.endpoint = access.only(query.filter.endpoint)?;
    let mut listing = shared.operations.list_state(query.filter, query.page).await?;
    if access.role < Role::Operator {
        listing.items.iter_mut().for_each(|entry| entry.preview = None);
    }
    Ok(Json(listing))
}

async fn get(State(shared): Ops, by: By, Asked(mut query): Asked<GetState>) -> Answer<StateValue> {
    if query.unmasked {
        by.access.needs(Role::Owner)?;
    }
    query.endpoint = by.access.only(query.endpoint)?;
    Ok(Json(shared.operations.get_state(query, &by.caller).await?))
}

async fn set(State(shared): Ops, by: By, Input(input): Input<SetState>) -> Answer<Done> {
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

async fn delete(State(shared): Ops, by: By, Input(input): Input<DeleteState>) -> Answer<Done> {
    let key = StateKey { endpoint: by.access.only(input.endpoint)?, key: input.key };
    let update = StateUpdate { key, version: input.version, value: None, expiry: Expiry::Never };
    Ok(Json(shared.operations.update_state(update, &by.because(input.reason)).await?))
}
