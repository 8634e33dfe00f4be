//! Routes that replay recorded attempts and rehearse repairs.

use axum::{Extension, Json, extract::Request, http::Method};
use bytes::Bytes;
use sprag_api::{
    replay::{EventReplay, MAX_STUBS, Rehearsal, RehearsalRequest, ReplayRequest},
    view::Listing,
};
use sprag_server::{
    access::{Access, Role},
    body,
    extract::{JsonBody, QueryParams},
    idempotency::NotSaved,
    problem::{BAD_REQUEST, Problem},
    route,
};

use super::paging::check_limit;
use crate::{
    context::{ConsoleRoute, Context},
    limits::MAX_COMPONENT,
};

type Replays = Result<(Extension<NotSaved>, Json<Listing<EventReplay>>), Problem>;
type Rehearsed = Result<(Extension<NotSaved>, Json<Rehearsal>), Problem>;

pub(super) fn routes() -> Vec<ConsoleRoute> {
    vec![
        route(Method::POST, "/replay", Role::Operator, deployed)
            .held()
            .doc("replayEvents", "Replay recorded attempts on the deployed version, committing nothing"),
        // An uploaded component reads unmasked data and can re-encode it, so no mask can restrict its author.
        route(Method::POST, "/replay/component", Role::Owner, uploaded)
            .held()
            .doc("replayOnComponent", "Replay recorded attempts on an uploaded component, committing nothing")
            .binary_body(),
        route(Method::POST, "/replay/session", Role::Operator, rehearse_deployed)
            .held()
            .doc("rehearseSession", "Rehearse the repair of a session on the deployed version, committing nothing"),
        route(Method::POST, "/replay/session/component", Role::Owner, rehearse_uploaded)
            .held()
            .doc("rehearseOnComponent", "Rehearse the repair of a session on an uploaded component, committing nothing")
            .binary_body(),
    ]
}

/// Checks the stubs of a request without an upload. Whether a stub's pattern matches reveals masked values in a URL.
fn admit_stubs(stubs: Option<&str>, stubs_size: Option<usize>, access: &Access) -> Result<(), Problem> {
    if stubs_size.is_some() {
        return Err(Problem::new(BAD_REQUEST, "`stubs_size` applies only to an upload; use `stubs`"));
    }
    stubs.map_or(Ok(()), |_| access.require_role(Role::Owner))
}

/// Returns the component, and moves the `stubs_size` bytes that follow it to `stubs`.
async fn read_upload(upload: Request, stubs: &mut Option<String>, stubs_size: Option<usize>) -> Result<Bytes, Problem> {
    let invalid = |detail: &str| Problem::new(BAD_REQUEST, detail.to_owned());
    let (parts, content) = upload.into_parts();
    let limit = MAX_COMPONENT + stubs_size.unwrap_or(0).min(MAX_STUBS);
    let mut body = body::read(&parts, content, limit).await?;
    let Some(size) = stubs_size else { return Ok(body) };
    let start = body.len().checked_sub(size).ok_or_else(|| invalid("`stubs_size` exceeds the size of the body"))?;
    let text = String::from_utf8(body.split_off(start).into()).map_err(|_| invalid("the stubs are not UTF-8"))?;
    match stubs.replace(text) {
        Some(_) => Err(invalid("`stubs` cannot be combined with `stubs_size`")),
        None => Ok(body),
    }
}

/// Validates a request and restricts it to the token's endpoint.
fn admit(request: ReplayRequest, access: &Access) -> Result<ReplayRequest, Problem> {
    let ReplayRequest { event, group, event_type, after, .. } = &request;
    if event.is_some() && (group.is_some() || event_type.is_some() || after.is_some()) {
        return Err(Problem::new(BAD_REQUEST, "`event` cannot be combined with `group`, `type` or `after`"));
    }
    let endpoint = access.scope_endpoint(request.endpoint)?;
    request.limit.map_or(Ok(()), check_limit)?;
    Ok(ReplayRequest { endpoint, ..request })
}

async fn deployed(context: Context, JsonBody(request): JsonBody<ReplayRequest>) -> Replays {
    admit_stubs(request.stubs.as_deref(), request.stubs_size, &context.access)?;
    let request = admit(request, &context.access)?;
    Ok((Extension(NotSaved), Json(context.operations.replays.replay(request, None, &context.caller).await?)))
}

async fn uploaded(context: Context, QueryParams(request): QueryParams<ReplayRequest>, upload: Request) -> Replays {
    context.access.require_unrestricted("component uploads")?;
    let mut request = admit(request, &context.access)?;
    let component = read_upload(upload, &mut request.stubs, request.stubs_size).await?;
    Ok((Extension(NotSaved), Json(context.operations.replays.replay(request, Some(component), &context.caller).await?)))
}

async fn rehearse_deployed(context: Context, JsonBody(mut request): JsonBody<RehearsalRequest>) -> Rehearsed {
    admit_stubs(request.stubs.as_deref(), request.stubs_size, &context.access)?;
    request.endpoint = context.access.scope_endpoint(request.endpoint)?;
    Ok((Extension(NotSaved), Json(context.operations.replays.rehearse(request, None, &context.caller).await?)))
}

async fn rehearse_uploaded(
    context: Context,
    QueryParams(mut request): QueryParams<RehearsalRequest>,
    upload: Request,
) -> Rehearsed {
    context.access.require_unrestricted("component uploads")?;
    let component = read_upload(upload, &mut request.stubs, request.stubs_size).await?;
    Ok((
        Extension(NotSaved),
        Json(context.operations.replays.rehearse(request, Some(component), &context.caller).await?),
    ))
}
