//! What can be done. Each needs a role, and a token for one endpoint acts on that endpoint alone.

use std::{collections::BTreeMap, future::Future, time::Duration};

use axum::{
    Extension, Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{json, value::RawValue};
use sprag_api::{
    EventAction, EventFilter, GroupAction, OutboxResolution, Page, SkipSession,
    time::Time,
    view::{Action, Copied, Done, EndpointTurned, GroupResult, Replayed, SessionSkip},
};
use sprag_core::{
    action::ActionKind,
    ids::{ActionId, EndpointName, EntityName, SequenceNumber, SessionId},
};

use super::{Answer, Asked, By, Input, Named, Ops, Shared};
use crate::{
    access::Role,
    api::{Api, Nothing, Place},
    idempotency::Unkept,
    problem::{BAD_REQUEST, Problem},
    wire::{self, NewMessage},
};

/// Longest that a request waits for an action.
const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// A place of an operator's.
fn place(path: &'static str, id: &'static str, says: &'static str) -> Place {
    Place { path, id, says, role: Role::Operator }
}

pub(super) fn add(api: Api) -> Api {
    api.post::<Wait, ActionInput, Resubmitted, _, _>(
        place("/events/{id}/resubmit", "resubmitEvent", "Resubmit an event, optionally edited or to another endpoint"),
        resubmit,
    )
    .post::<Wait, SkipEventInput, Action, _, _>(place("/events/{id}/skip", "skipEvent", "Skip an event"), skip)
    .post::<Wait, ActionInput, Action, _, _>(
        place("/events/{id}/handoff/complete", "completeHandoff", "Complete a handoff"),
        handoff_complete,
    )
    .post::<Wait, ActionInput, Action, _, _>(
        place("/events/{id}/handoff/fail", "failHandoff", "Fail a handoff"),
        handoff_fail,
    )
    .post::<Nothing, GroupInput, GroupResult, _, _>(
        place("/groups/{key}/resubmit", "resubmitGroup", "Resubmit failure groups (comma-separated keys)"),
        group_resubmit,
    )
    .post::<Nothing, SkipGroupInput, GroupResult, _, _>(
        place("/groups/{key}/skip", "skipGroup", "Skip failure groups (comma-separated keys)"),
        group_skip,
    )
    .post::<Nothing, SkipSessionInput, SessionSkip, _, _>(
        place("/sessions/{session}/skip", "skipSession", "Skip all waiting messages of a session"),
        skip_session,
    )
    .post::<Wait, MendSessionInput, Action, _, _>(
        place("/sessions/{session}/mend", "mendSession", "Rebuild a session's unreadable state"),
        mend_session,
    )
    .get::<Wait, Action, _, _>("/actions/{number}", "getAction", "Get an action's status", action)
    .post::<Nothing, CancelInput, Done, _, _>(
        place("/scheduled/cancel", "cancelScheduled", "Cancel a scheduled message or retry"),
        cancel_scheduled,
    )
    .post::<Nothing, ReplayInput, Replayed, _, _>(
        place("/dead-letters/replay", "replayDeadLetters", "Replay dead letters"),
        replay,
    )
    .post::<Nothing, DropInput, Done, _, _>(
        place("/dead-letters/drop", "dropDeadLetters", "Delete dead letters permanently"),
        drop_letters,
    )
    .post::<Nothing, Why, Done, _, _>(
        place("/outbox/{number}/retry", "retryOutbox", "Retry a poison outbox message"),
        outbox_retry,
    )
    .post::<Nothing, Why, Done, _, _>(
        place("/outbox/{number}/drop", "dropOutbox", "Delete an outbox message without sending it"),
        outbox_drop,
    )
    .post::<Nothing, PauseInput, EndpointTurned, _, _>(
        place("/endpoints/{name}/pause", "pauseEndpoint", "Pause an endpoint"),
        pause_endpoint,
    )
    .post::<Nothing, ResumeInput, EndpointTurned, _, _>(
        place("/endpoints/{name}/resume", "resumeEndpoint", "Resume an endpoint and close its circuit breaker"),
        resume_endpoint,
    )
    .post::<Nothing, PurgeInput, Done, _, _>(
        Place {
            path: "/inbox/purge",
            id: "purgeInbox",
            says: "Delete deduplication records; later duplicates are processed again",
            role: Role::Owner,
        },
        purge_inbox,
    )
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ActionInput {
    endpoint: Option<EndpointName>,
    reason: Option<String>,
    /// Replacement body. A string is sent as its text, any other value as JSON exactly as written.
    #[schemars(with = "Option<serde_json::Value>")]
    body: Option<Box<RawValue>>,
    body_base64: Option<String>,
    /// Application properties to add or replace.
    #[serde(default, deserialize_with = "wire::read_headers")]
    headers: BTreeMap<String, serde_json::Value>,
    /// Use the original message, without the edits of earlier resubmissions.
    #[serde(default)]
    original: bool,
    #[serde(default)]
    again: bool,
    /// The event's `attempts` when you read it. The request is refused if another action has run the event since.
    seen_attempts: Option<u32>,
    /// Send a copy to this endpoint instead.
    to: Option<EndpointName>,
}

/// An event action with a required reason.
#[derive(JsonSchema)]
#[schemars(transform = with_reason)]
#[expect(dead_code, reason = "only its schema is used")]
struct SkipEventInput(ActionInput);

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

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Wait {
    /// How long to wait for the action, at most one minute: seconds, or a duration such as `500ms` or `PT10S`.
    wait: Option<String>,
}

/// 202 while it is open; 200 when it has ended.
fn accepted(action: Action) -> Response {
    let status = if action.is_open() { StatusCode::ACCEPTED } else { StatusCode::OK };
    (status, [("location", format!("/api/actions/{}", action.id))], Json(action)).into_response()
}

async fn act(
    shared: &Shared,
    by: By,
    kind: ActionKind,
    event: String,
    input: ActionInput,
    wait: Wait,
) -> Result<Response, Problem> {
    let wait = waiting(wait)?;
    let endpoint = by.access.only(input.endpoint)?;
    let has_body = input.body.is_some() || input.body_base64.is_some();
    let is_other = has_body || !input.headers.is_empty() || input.original;
    if kind != ActionKind::Resubmit && (is_other || input.again || input.to.is_some()) {
        let detail = "`body`, `headers`, `original`, `again` and `to` are only valid for a resubmission";
        return Err(Problem::new(BAD_REQUEST, detail));
    }
    let ActionInput { body, body_base64, headers, .. } = input;
    let message = NewMessage { body, body_base64, headers, ..NewMessage::default() };
    let message = message.into_message().map_err(|error| Problem::new(BAD_REQUEST, error))?;
    if let Some(to) = input.to {
        if is_other || input.again {
            let detail = "`to` cannot be combined with `body`, `headers`, `original` or `again`";
            return Err(Problem::new(BAD_REQUEST, detail));
        }
        by.access.only(Some(to.clone()))?;
        let caller = by.because(input.reason);
        return Ok(Json(shared.operations.copy_to(&event, endpoint.as_ref(), &to, &caller).await?).into_response());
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
        seen_attempts: input.seen_attempts,
    };
    let action = shared.operations.act(action, &by.caller).await?;
    followed(shared, action, wait).await
}

async fn followed(shared: &Shared, action: Action, wait: Duration) -> Result<Response, Problem> {
    if wait.is_zero() || !action.is_open() {
        Ok(accepted(action))
    } else {
        Ok(accepted(ended(shared, action.id, wait).await?))
    }
}

/// How the action stands when it has ended, `wait` has passed or the host stops.
async fn ended(shared: &Shared, id: ActionId, wait: Duration) -> Result<Action, Problem> {
    let mut stopped = shared.stopped();
    let waited = shared.operations.action(id, wait);
    let stop = async move {
        // A closed channel means that the host has stopped.
        let _ = stopped.wait_for(|stopped| *stopped).await;
    };
    match until(waited, stop).await {
        Some(action) => Ok(action?),
        None => Ok(shared.operations.action(id, Duration::ZERO).await?),
    }
}

async fn until<T>(work: impl Future<Output = T>, stop: impl Future<Output = ()>) -> Option<T> {
    tokio::select! {
        done = work => Some(done),
        () = stop => None,
    }
}

/// A number of seconds, or a duration.
fn waiting(wait: Wait) -> Result<Duration, Problem> {
    let Some(text) = wait.wait else { return Ok(Duration::ZERO) };
    let wait = text.parse().map(Duration::from_secs).or_else(|_| crate::duration::parse(&text));
    Ok(wait.map_err(|error| Problem::new(BAD_REQUEST, format!("`wait`: {error}")))?.min(LONGEST_WAIT))
}

macro_rules! event_action {
    ($name:ident, $kind:expr) => {
        async fn $name(
            State(shared): Ops,
            Named(id): Named<String>,
            Asked(wait): Asked<Wait>,
            by: By,
            Input(input): Input<ActionInput>,
        ) -> Result<Response, Problem> {
            act(&shared, by, $kind, id, input, wait).await
        }
    };
}
event_action!(resubmit, ActionKind::Resubmit);
event_action!(skip, ActionKind::Skip);
event_action!(handoff_complete, ActionKind::HandoffComplete);
event_action!(handoff_fail, ActionKind::HandoffFail);

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct GroupInput {
    /// Only failures of this session.
    session: Option<SessionId>,
    /// Only failures of the handler version with this digest prefix.
    digest: Option<String>,
    /// Only failures at this time or later.
    since: Option<Time>,
    /// Only failures until this time. Default: now.
    until: Option<Time>,
    reason: Option<String>,
    #[serde(default)]
    dry_run: bool,
}

/// A dry run is over with its answer; what was accepted is not.
fn begun(is_dry_run: bool, result: impl Serialize) -> Response {
    match is_dry_run {
        true => (Extension(Unkept), Json(result)).into_response(),
        false => (StatusCode::ACCEPTED, Json(result)).into_response(),
    }
}

/// A group action with a required reason.
#[derive(JsonSchema)]
#[schemars(transform = with_reason)]
#[expect(dead_code, reason = "only its schema is used")]
struct SkipGroupInput(GroupInput);

async fn act_on_group(
    shared: &Shared,
    by: By,
    kind: ActionKind,
    group: String,
    input: GroupInput,
) -> Result<Response, Problem> {
    if let Some(only) = &by.access.endpoint {
        for key in group.split(',') {
            let filter =
                EventFilter { endpoint: Some(only.clone()), group: Some(key.to_owned()), ..EventFilter::default() };
            if !shared.operations.groups(filter, Page::default()).await?.items.iter().any(|own| own.key == key) {
                return Err(by.access.limited(only, "groups of other endpoints"));
            }
        }
    }
    let action = GroupAction {
        kind,
        group,
        session: input.session,
        digest: input.digest,
        since: input.since.map(|at| at.0),
        until: input.until.map(|at| at.0),
        reason: input.reason,
        dry_run: input.dry_run,
    };
    let result = shared.operations.act_on_group(action, &by.caller).await?;
    Ok(begun(result.dry_run, result))
}

async fn group_resubmit(
    State(shared): Ops,
    Named(key): Named<String>,
    by: By,
    Input(input): Input<GroupInput>,
) -> Result<Response, Problem> {
    act_on_group(&shared, by, ActionKind::Resubmit, key, input).await
}

async fn group_skip(
    State(shared): Ops,
    Named(key): Named<String>,
    by: By,
    Input(input): Input<GroupInput>,
) -> Result<Response, Problem> {
    act_on_group(&shared, by, ActionKind::Skip, key, input).await
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct SkipSessionInput {
    endpoint: Option<EndpointName>,
    reason: String,
    #[serde(default)]
    dry_run: bool,
}

async fn skip_session(
    State(shared): Ops,
    Named(session): Named<String>,
    by: By,
    Input(input): Input<SkipSessionInput>,
) -> Result<Response, Problem> {
    let action = SkipSession {
        session: session.into(),
        endpoint: by.access.only(input.endpoint)?,
        reason: input.reason,
        dry_run: input.dry_run,
    };
    let result = shared.operations.skip_session(action, &by.caller).await?;
    Ok(begun(result.dry_run, result))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct MendSessionInput {
    endpoint: Option<EndpointName>,
    reason: String,
}

async fn mend_session(
    State(shared): Ops,
    Named(session): Named<String>,
    Asked(wait): Asked<Wait>,
    by: By,
    Input(input): Input<MendSessionInput>,
) -> Result<Response, Problem> {
    let wait = waiting(wait)?;
    let endpoint = by.access.only(input.endpoint)?;
    let mended = shared.operations.mend_session(&session.into(), endpoint.as_ref(), &input.reason, &by.caller).await?;
    followed(&shared, mended, wait).await
}

async fn action(State(shared): Ops, Named(id): Named<i64>, Asked(wait): Asked<Wait>, by: By) -> Answer<Action> {
    let wait = waiting(wait)?;
    let action = ended(&shared, ActionId(id), wait).await?;
    by.access.only(Some(action.endpoint.clone()))?;
    Ok(Json(action))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct CancelInput {
    entity: EntityName,
    sequence_number: SequenceNumber,
    reason: Option<String>,
}

async fn cancel_scheduled(State(shared): Ops, by: By, Input(input): Input<CancelInput>) -> Answer<Done> {
    shared.entity_of(&by.access, &input.entity).await?;
    let caller = by.because(input.reason);
    Ok(Json(shared.operations.cancel_scheduled(&input.entity, input.sequence_number, &caller).await?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ReplayInput {
    entity: EntityName,
    #[serde(default)]
    sequence_numbers: Vec<SequenceNumber>,
    #[serde(default)]
    all: bool,
    reason: Option<String>,
}

/// None of the numbers means all of them, so that is said twice.
fn either(sequence_numbers: &[SequenceNumber], all: bool) -> Result<(), Problem> {
    if all == sequence_numbers.is_empty() {
        return Ok(());
    }
    Err(Problem::new(BAD_REQUEST, "give either `sequence_numbers` or `all`"))
}

async fn replay(State(shared): Ops, by: By, Input(input): Input<ReplayInput>) -> Answer<Replayed> {
    either(&input.sequence_numbers, input.all)?;
    shared.entity_of(&by.access, &input.entity).await?;
    let caller = by.because(input.reason);
    Ok(Json(shared.operations.replay_dead_letters(&input.entity, &input.sequence_numbers, &caller).await?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct DropInput {
    entity: EntityName,
    #[serde(default)]
    sequence_numbers: Vec<SequenceNumber>,
    #[serde(default)]
    all: bool,
    reason: String,
}

async fn drop_letters(State(shared): Ops, by: By, Input(input): Input<DropInput>) -> Answer<Done> {
    either(&input.sequence_numbers, input.all)?;
    shared.entity_of(&by.access, &input.entity).await?;
    let caller = by.because(Some(input.reason));
    Ok(Json(shared.operations.drop_dead_letters(&input.entity, &input.sequence_numbers, &caller).await?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct PurgeInput {
    endpoint: EndpointName,
    before: Time,
    reason: Option<String>,
}

async fn purge_inbox(State(shared): Ops, by: By, Input(input): Input<PurgeInput>) -> Answer<Done> {
    by.access.only(Some(input.endpoint.clone()))?;
    let caller = by.because(input.reason);
    Ok(Json(shared.operations.purge_inbox(&input.endpoint, input.before.0, &caller).await?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Why {
    reason: Option<String>,
}

async fn resolve_outbox(shared: &Shared, by: By, id: i64, resolution: OutboxResolution, why: Why) -> Answer<Done> {
    by.access.unlimited("outbox messages by id")?;
    Ok(Json(shared.operations.resolve_outbox(id, resolution, &by.because(why.reason)).await?))
}

async fn outbox_retry(State(shared): Ops, Named(id): Named<i64>, by: By, Input(why): Input<Why>) -> Answer<Done> {
    resolve_outbox(&shared, by, id, OutboxResolution::Retry, why).await
}

async fn outbox_drop(State(shared): Ops, Named(id): Named<i64>, by: By, Input(why): Input<Why>) -> Answer<Done> {
    resolve_outbox(&shared, by, id, OutboxResolution::Drop, why).await
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct PauseInput {
    reason: String,
}

async fn pause_endpoint(
    State(shared): Ops,
    Named(name): Named<EndpointName>,
    by: By,
    Input(input): Input<PauseInput>,
) -> Answer<EndpointTurned> {
    by.access.only(Some(name.clone()))?;
    Ok(Json(shared.operations.pause_endpoint(&name, &input.reason, &by.caller).await?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ResumeInput {
    reason: Option<String>,
}

async fn resume_endpoint(
    State(shared): Ops,
    Named(name): Named<EndpointName>,
    by: By,
    Input(input): Input<ResumeInput>,
) -> Answer<EndpointTurned> {
    by.access.only(Some(name.clone()))?;
    Ok(Json(shared.operations.resume_endpoint(&name, input.reason.as_deref(), &by.caller).await?))
}
