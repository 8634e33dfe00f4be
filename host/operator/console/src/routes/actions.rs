//! What can be done. Each needs a role, and a token for one endpoint acts on that endpoint alone.

use std::time::Duration;

use axum::{
    Extension, Json,
    http::{Method, StatusCode},
    response::{IntoResponse, Response},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sprag_api::{
    CancelScheduled, DropDeadLetters, EventAction, EventActionRequest, EventFilter, GroupAction, OutboxResolution,
    Page, Pause, PurgeInbox, Reason, RepairSession, ReplayDeadLetters, SkipSession, Wait,
    jobs::JobName,
    time::Time,
    view::{Action, Copied, Done, Dropped, EndpointTurned, GroupResult, Replayed, SessionSkip},
};
use sprag_core::{
    action::ActionKind,
    ids::{ActionId, EndpointName, SequenceNumber},
};
use sprag_server::{
    access::Role,
    extract::{JsonBody, PathParams, QueryParams},
    idempotency::NotSaved,
    problem::{BAD_REQUEST, Problem},
    route,
    wire::NewMessage,
};

use super::path_id::PathId;
use crate::context::{ConsoleRoute, ConsoleState, Context, JsonResult, finish};

/// Longest that a request waits for an action.
const LONGEST_WAIT: Duration = Duration::from_secs(60);

pub(super) fn routes() -> Vec<ConsoleRoute> {
    vec![
        on_event("/events/{id}/resubmit", ActionKind::Resubmit)
            .doc("resubmitEvent", "Resubmit an event, optionally edited or to another endpoint")
            .returns::<Resubmitted>(),
        on_event("/events/{id}/skip", ActionKind::Skip).doc("skipEvent", "Skip an event").json_body::<SkipEventInput>(),
        on_event("/events/{id}/handoff/complete", ActionKind::HandoffComplete)
            .doc("completeHandoff", "Complete a handoff"),
        on_event("/events/{id}/handoff/fail", ActionKind::HandoffFail).doc("failHandoff", "Fail a handoff"),
        on_group("/groups/{key}/resubmit", ActionKind::Resubmit)
            .doc("resubmitGroup", "Resubmit failure groups (comma-separated keys)"),
        on_group("/groups/{key}/skip", ActionKind::Skip)
            .doc("skipGroup", "Skip failure groups (comma-separated keys)")
            .json_body::<SkipGroupInput>(),
        route(Method::POST, "/sessions/{session}/skip", Role::Operator, skip_session)
            .doc("skipSession", "Skip all waiting messages of a session")
            .returns::<SessionSkip>(),
        route(Method::POST, "/sessions/{session}/mend", Role::Operator, repair_session)
            .held()
            .doc("mendSession", "Rebuild a session's unreadable or reset state")
            .returns::<Action>(),
        route(Method::GET, "/actions/{number}", Role::Reader, action).doc("getAction", "Get an action's status"),
        route(Method::POST, "/scheduled/cancel", Role::Operator, cancel_scheduled)
            .doc("cancelScheduled", "Cancel a scheduled message or retry"),
        route(Method::POST, "/dead-letters/replay", Role::Operator, replay)
            .doc("replayDeadLetters", "Replay dead letters"),
        route(Method::POST, "/dead-letters/drop", Role::Operator, drop_letters)
            .doc("dropDeadLetters", "Delete dead letters permanently"),
        on_outbox("/outbox/{number}/retry", OutboxResolution::Retry)
            .doc("retryOutbox", "Retry a poison outbox message"),
        on_outbox("/outbox/{number}/drop", OutboxResolution::Drop)
            .doc("dropOutbox", "Delete an outbox message without sending it"),
        route(Method::POST, "/endpoints/{name}/pause", Role::Operator, pause_endpoint)
            .doc("pauseEndpoint", "Pause an endpoint"),
        route(Method::POST, "/endpoints/{name}/resume", Role::Operator, resume_endpoint)
            .doc("resumeEndpoint", "Resume an endpoint and close its circuit breaker"),
        route(Method::POST, "/inbox/purge", Role::Owner, purge_inbox)
            .doc("purgeInbox", "Delete deduplication records; later duplicates are processed again"),
    ]
}

fn on_event(path: &'static str, kind: ActionKind) -> ConsoleRoute {
    let handler = move |context, PathParams(PathId(event)), QueryParams(wait), JsonBody(input): JsonBody<_>| {
        act(context, kind, event, input, wait)
    };
    route(Method::POST, path, Role::Operator, handler).held().returns::<Action>()
}

fn on_group(path: &'static str, kind: ActionKind) -> ConsoleRoute {
    let handler = move |context, PathParams(keys), QueryParams(job), JsonBody(input): JsonBody<_>| {
        act_on_group(context, kind, keys, job, input)
    };
    route(Method::POST, path, Role::Operator, handler).returns::<GroupResult>()
}

fn on_outbox(path: &'static str, resolution: OutboxResolution) -> ConsoleRoute {
    let handler =
        move |context, PathParams(id), JsonBody(why): JsonBody<_>| resolve_outbox(context, id, resolution, why);
    route(Method::POST, path, Role::Operator, handler)
}

/// An event action with a required reason.
#[derive(JsonSchema)]
#[schemars(transform = with_reason)]
#[expect(dead_code, reason = "only its schema is used")]
struct SkipEventInput(EventActionRequest);

/// Says of a body with an optional `reason` that it is needed.
fn with_reason(schema: &mut schemars::Schema) {
    schema.insert("required".to_owned(), json!(["reason"]));
    schema.insert("properties".to_owned(), json!({ "reason": { "type": "string", "minLength": 1 } }));
}

/// The accepted action, or the result of a copy to another endpoint.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[expect(dead_code, reason = "it is there for the document")]
enum Resubmitted {
    Action(Action),
    Copied(Copied),
}

async fn act(
    context: Context,
    kind: ActionKind,
    event: String,
    input: EventActionRequest,
    wait: Wait,
) -> Result<Response, Problem> {
    let wait = waiting(wait)?;
    let endpoint = context.access.scope_endpoint(input.endpoint)?;
    let has_body = input.body.is_some() || input.body_base64.is_some();
    let is_other = has_body || !input.headers.is_empty() || input.original || !input.steps.is_empty();
    if kind != ActionKind::Resubmit && (is_other || input.again || input.to.is_some()) {
        let detail = "`body`, `headers`, `original`, `again`, `steps` and `to` are only valid for a resubmission";
        return Err(Problem::new(BAD_REQUEST, detail));
    }
    let EventActionRequest { body, body_base64, headers, .. } = input;
    let message = NewMessage { body, body_base64, headers, ..NewMessage::default() };
    let message = message.into_message().map_err(|error| Problem::new(BAD_REQUEST, error))?;
    if let Some(to) = input.to {
        if is_other || input.again {
            let detail = "`to` cannot be combined with `body`, `headers`, `original`, `again` or `steps`";
            return Err(Problem::new(BAD_REQUEST, detail));
        }
        context.access.scope_endpoint(Some(to.clone()))?;
        let caller = context.caller.because(input.reason);
        return Ok(
            Json(context.operations.actions.copy_to(&event, endpoint.as_ref(), &to, &caller).await?).into_response()
        );
    }
    let action = EventAction {
        kind,
        event,
        endpoint,
        reason: input.reason,
        body: has_body.then_some(message.body),
        headers: message.properties.into_iter().map(|(name, value)| (name.to_string(), value)).collect(),
        original: input.original,
        again: input.again,
        steps: input.steps,
        seen_attempts: input.seen_attempts,
        seen_failure: input.seen_failure,
    };
    let action = context.operations.actions.act(action, &context.caller).await?;
    followed(&context, action, wait).await
}

/// 202 while the action is open, and 200 when it has ended.
async fn followed(context: &Context, action: Action, wait: Duration) -> Result<Response, Problem> {
    let action = if wait.is_zero() || !action.is_open() { action } else { ended(context, action.id, wait).await? };
    let action = context.mask_action(action).await;
    let status = if action.is_open() { StatusCode::ACCEPTED } else { StatusCode::OK };
    Ok((status, [("location", format!("/api/actions/{}", action.id))], Json(action)).into_response())
}

/// How the action stands when it has ended, `wait` has passed or the host stops.
async fn ended(console: &ConsoleState, id: ActionId, wait: Duration) -> Result<Action, Problem> {
    tokio::select! {
        action = console.operations.actions.action(id, wait) => return Ok(action?),
        () = console.shutdown.wait() => {}
    }
    Ok(console.operations.actions.action(id, Duration::ZERO).await?)
}

/// A number of seconds, or a duration.
fn waiting(wait: Wait) -> Result<Duration, Problem> {
    let Some(text) = wait.wait else { return Ok(Duration::ZERO) };
    let wait = text.parse().map(Duration::from_secs).or_else(|_| sprag_api::duration::parse(&text));
    Ok(wait.map_err(|error| Problem::new(BAD_REQUEST, format!("`wait`: {error}")))?.min(LONGEST_WAIT))
}

/// A dry run is over with its answer; what was accepted is not.
fn begun(is_dry_run: bool, result: impl Serialize) -> Response {
    match is_dry_run {
        true => (Extension(NotSaved), Json(result)).into_response(),
        false => (StatusCode::ACCEPTED, Json(result)).into_response(),
    }
}

/// A group action with a required reason.
#[derive(JsonSchema)]
#[schemars(transform = with_reason)]
#[expect(dead_code, reason = "only its schema is used")]
struct SkipGroupInput(GroupAction);

async fn act_on_group(
    mut context: Context,
    kind: ActionKind,
    group: String,
    job: JobName,
    input: GroupAction,
) -> Result<Response, Problem> {
    context.caller.job = job.into_id()?;
    if let Some(only) = &context.access.endpoint {
        for key in group.split(',') {
            let filter =
                EventFilter { endpoint: Some(only.clone()), group: Some(key.to_owned()), ..EventFilter::default() };
            if !context.operations.events.groups(filter, Page::default()).await?.items.iter().any(|own| own.key == key)
            {
                return Err(context.access.endpoint_refusal(only, "groups of other endpoints"));
            }
        }
    }
    // A search that only matches the hidden part of an error would confirm a guessed value.
    if input.error.is_some() && context.masks_errors() {
        for key in group.split(',') {
            let filter =
                EventFilter { group: Some(key.to_owned()), error: input.error.clone(), ..EventFilter::default() };
            if context.masked_groups(filter, Page::default()).await?.items.is_empty() {
                return Err(sprag_api::Error::NotFound(format!("no failure in group {key:?} has that text")).into());
            }
        }
    }
    let result = context.operations.actions.act_on_group(kind, &group, input, &context.caller).await?;
    Ok(begun(result.dry_run, result))
}

async fn skip_session(
    context: Context,
    PathParams(PathId(session)): PathParams<PathId>,
    JsonBody(mut input): JsonBody<SkipSession>,
) -> Result<Response, Problem> {
    input.endpoint = context.access.scope_endpoint(input.endpoint)?;
    let result = context.operations.sessions.skip_session(&session.into(), input, &context.caller).await?;
    Ok(begun(result.dry_run, result))
}

async fn repair_session(
    context: Context,
    PathParams(PathId(session)): PathParams<PathId>,
    QueryParams(wait): QueryParams<Wait>,
    JsonBody(mut input): JsonBody<RepairSession>,
) -> Result<Response, Problem> {
    let wait = waiting(wait)?;
    input.endpoint = context.access.scope_endpoint(input.endpoint)?;
    let action = context.operations.sessions.repair_session(&session.into(), input, &context.caller).await?;
    followed(&context, action, wait).await
}

async fn action(
    context: Context,
    PathParams(id): PathParams<i64>,
    QueryParams(wait): QueryParams<Wait>,
) -> JsonResult<Action> {
    let wait = waiting(wait)?;
    let action = ended(&context, ActionId(id), wait).await?;
    context.access.scope_endpoint(Some(action.endpoint.clone()))?;
    Ok(Json(context.mask_action(action).await))
}

async fn cancel_scheduled(context: Context, JsonBody(input): JsonBody<CancelScheduled>) -> JsonResult<Done> {
    context.access.authorize_source(&*context.operations.sources, &input.entity)?;
    Ok(Json(context.operations.scheduled.cancel_scheduled(input, &context.caller).await?))
}

/// None of the numbers means all of them, so that is said twice.
fn either(sequence_numbers: &[SequenceNumber], all: bool) -> Result<(), Problem> {
    if all == sequence_numbers.is_empty() {
        return Ok(());
    }
    Err(Problem::new(BAD_REQUEST, "give either `sequence_numbers` or `all`"))
}

async fn replay(context: Context, JsonBody(input): JsonBody<ReplayDeadLetters>) -> JsonResult<Replayed> {
    either(&input.sequence_numbers, input.all)?;
    context.access.authorize_source(&*context.operations.sources, &input.entity)?;
    finish(async move { context.operations.dead_letters.replay_dead_letters(input, &context.caller).await }).await
}

async fn drop_letters(context: Context, JsonBody(input): JsonBody<DropDeadLetters>) -> JsonResult<Dropped> {
    either(&input.sequence_numbers, input.all)?;
    context.access.authorize_source(&*context.operations.sources, &input.entity)?;
    finish(async move { context.operations.dead_letters.drop_dead_letters(input, &context.caller).await }).await
}

async fn purge_inbox(context: Context, JsonBody(input): JsonBody<PurgeInbox>) -> JsonResult<Done> {
    context.access.scope_endpoint(Some(input.endpoint.clone()))?;
    Ok(Json(context.operations.inboxes.purge_inbox(input, &context.caller).await?))
}

async fn resolve_outbox(context: Context, id: i64, resolution: OutboxResolution, why: Reason) -> JsonResult<Done> {
    context.access.require_unrestricted("outbox messages by id")?;
    Ok(Json(context.operations.outbox.resolve_outbox(id, resolution, &context.caller.because(why.reason)).await?))
}

async fn pause_endpoint(
    context: Context,
    PathParams(name): PathParams<EndpointName>,
    JsonBody(input): JsonBody<Pause>,
) -> JsonResult<EndpointTurned> {
    context.access.scope_endpoint(Some(name.clone()))?;
    Ok(Json(context.operations.endpoints.pause_endpoint(&name, input, &context.caller).await?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ResumeInput {
    /// Reason for the audit log.
    pub(super) reason: Option<String>,
    /// The pause that you have seen. If an operator has begun another since, the request is a conflict.
    pub(super) previewed: Option<PausePreview>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PausePreview {
    pub(super) paused_at: Option<Time>,
}

async fn resume_endpoint(
    context: Context,
    PathParams(name): PathParams<EndpointName>,
    JsonBody(ResumeInput { reason, previewed }): JsonBody<ResumeInput>,
) -> JsonResult<EndpointTurned> {
    context.access.scope_endpoint(Some(name.clone()))?;
    let endpoints = &context.operations.endpoints;
    if let Some(previewed) = previewed
        && let Some(now) = endpoints.endpoints().await?.items.into_iter().find(|it| it.endpoint == name)
        && now.paused_at.is_some_and(|at| Some(at) != previewed.paused_at)
    {
        let text = format!("endpoint {name} has changed since the preview: {}", now.reasons.join("; "));
        return Err(sprag_api::Error::Conflict(text).into());
    }
    Ok(Json(endpoints.resume_endpoint(&name, Reason { reason }, &context.caller).await?))
}
