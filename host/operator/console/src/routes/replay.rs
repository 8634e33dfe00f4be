//! Routes that replay recorded attempts.

use axum::{
    Extension, Json,
    extract::{Request, State},
};
use sprag_api::{
    replay::{EventReplay, ReplayRequest},
    view::Listing,
};

use super::{Asked, By, Input, Ops, paging::check_limit};
use crate::{
    MAX_COMPONENT,
    access::{Access, Role},
    api::{Api, Nothing, Place},
    idempotency::Unkept,
    problem::{BAD_REQUEST, Problem},
};

type Replays = Result<(Extension<Unkept>, Json<Listing<EventReplay>>), Problem>;

pub(super) fn add(api: Api) -> Api {
    let says = "Replay recorded attempts on the deployed version, committing nothing";
    let on_deployed = Place { path: "/replay", id: "replayEvents", says, role: Role::Operator };
    // An uploaded component reads unmasked data and can re-encode it, so no mask can restrict its author.
    let says = "Replay recorded attempts on an uploaded component, committing nothing";
    let on_upload = Place { path: "/replay/component", id: "replayOnComponent", says, role: Role::Owner };
    api.post::<Nothing, ReplayRequest, Listing<EventReplay>, _, _>(on_deployed, deployed)
        .upload::<ReplayRequest, Listing<EventReplay>, _, _>(on_upload, "application/octet-stream", uploaded)
}

/// Validates a request and restricts it to the token's endpoint.
fn admit(request: ReplayRequest, access: &Access) -> Result<ReplayRequest, Problem> {
    let ReplayRequest { event, group, event_type, after, .. } = &request;
    if event.is_some() && (group.is_some() || event_type.is_some() || after.is_some()) {
        return Err(Problem::new(BAD_REQUEST, "`event` cannot be combined with `group`, `type` or `after`"));
    }
    let endpoint = access.only(request.endpoint)?;
    request.limit.map_or(Ok(()), check_limit)?;
    Ok(ReplayRequest { endpoint, ..request })
}

async fn deployed(State(shared): Ops, by: By, Input(request): Input<ReplayRequest>) -> Replays {
    let request = admit(request, &by.access)?;
    Ok((Extension(Unkept), Json(shared.operations.replay(request, None, &by.caller).await?)))
}

async fn uploaded(State(shared): Ops, by: By, Asked(request): Asked<ReplayRequest>, upload: Request) -> Replays {
    by.access.unlimited("component uploads")?;
    let request = admit(request, &by.access)?;
    let (parts, content) = upload.into_parts();
    let component = crate::body::read(&parts.headers, content, MAX_COMPONENT).await?;
    Ok((Extension(Unkept), Json(shared.operations.replay(request, Some(component), &by.caller).await?)))
}
