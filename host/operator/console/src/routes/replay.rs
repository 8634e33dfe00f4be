//! Routes that replay recorded attempts.

use axum::{Extension, Json, extract::Request, http::Method};
use serde_json::json;
use sprag_api::{
    replay::{EventReplay, ReplayRequest},
    view::Listing,
};

use super::{Asked, Context, Input, paging::check_limit};
use crate::{
    MAX_COMPONENT,
    access::{Access, Role},
    api::{Route, route},
    idempotency::Unkept,
    problem::{BAD_REQUEST, Problem},
};

type Replays = Result<(Extension<Unkept>, Json<Listing<EventReplay>>), Problem>;

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(Method::POST, "/replay", Role::Operator, deployed)
            .doc("replayEvents", "Replay recorded attempts on the deployed version, committing nothing"),
        // An uploaded component reads unmasked data and can re-encode it, so no mask can restrict its author.
        route(Method::POST, "/replay/component", Role::Owner, uploaded)
            .doc("replayOnComponent", "Replay recorded attempts on an uploaded component, committing nothing")
            .body(|_| {
                let schema = json!({ "type": "string", "format": "binary" });
                json!({ "required": true, "content": { "application/octet-stream": { "schema": schema } } })
            }),
    ]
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

async fn deployed(context: Context, Input(request): Input<ReplayRequest>) -> Replays {
    let request = admit(request, &context.access)?;
    Ok((Extension(Unkept), Json(context.operations.replay(request, None, &context.caller).await?)))
}

async fn uploaded(context: Context, Asked(request): Asked<ReplayRequest>, upload: Request) -> Replays {
    context.access.unlimited("component uploads")?;
    let request = admit(request, &context.access)?;
    let (parts, content) = upload.into_parts();
    let component = crate::body::read(&parts.headers, content, MAX_COMPONENT).await?;
    Ok((Extension(Unkept), Json(context.operations.replay(request, Some(component), &context.caller).await?)))
}
