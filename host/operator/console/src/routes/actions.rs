//! What can be done. Each needs a role, and a token for one endpoint acts on that endpoint alone.

use std::{future::Future, time::Duration};

use axum::{
    Extension, Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use sprag_api::{
    CancelScheduled, DropDeadLetters, EventAction, EventActionRequest, EventFilter, GroupAction, OutboxResolution,
    Page, Pause, PurgeInbox, Reason, RepairSession, ReplayDeadLetters, SkipSession, Wait,
    view::{Action, Copied, Done, EndpointTurned, GroupResult, Replayed, SessionSkip},
};
use sprag_core::{
    action::ActionKind,
    ids::{ActionId, EndpointName, SequenceNumber},
};

use super::{Answer, Asked, By, Input, Named, Ops, Shared};
use crate::{
    access::Role,
    api::{Api, Nothing, Place},
    idempotency::Unkept,
    problem::{BAD_REQUEST, Problem},
    wire::NewMessage,
};

/// Longest that a request waits for an action.
const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// A place of an operator's.
fn place(path: &'static str, id: &'static str, says: &'static str) -> Place {
    Place { path, id, says, role: Role::Operator }
}

pub(super) fn add(api: Api) -> Api {
    api.post::<Wait, EventActionRequest, Resubmitted, _, _>(
        place("/events/{id}/resubmit", "resubmitEvent", "Resubmit an event, optionally edited or to another endpoint"),
        resubmit,
    )
    .post::<Wait, SkipEventInput, Action, _, _>(place("/events/{id}/skip", "skipEvent", "Skip an event"), skip)
    .post::<Wait, EventActionRequest, Action, _, _>(
        place("/events/{id}/handoff/complete", "completeHandoff", "Complete a handoff"),
        handoff_complete,
    )
    .post::<Wait, EventActionRequest, Action, _, _>(
        place("/events/{id}/handoff/fail", "failHandoff", "Fail a handoff"),
        handoff_fail,
    )
    .post::<Nothing, GroupAction, GroupResult, _, _>(
        place("/groups/{key}/resubmit", "resubmitGroup", "Resubmit failure groups (comma-separated keys)"),
        group_resubmit,
    )
    .post::<Nothing, SkipGroupInput, GroupResult, _, _>(
        place("/groups/{key}/skip", "skipGroup", "Skip failure groups (comma-separated keys)"),
        group_skip,
    )
    .post::<Nothing, SkipSession, SessionSkip, _, _>(
        place("/sessions/{session}/skip", "skipSession", "Skip all waiting messages of a session"),
        skip_session,
    )
    .post::<Wait, RepairSession, Action, _, _>(
        place("/sessions/{session}/mend", "mendSession", "Rebuild a session's unreadable state"),
        repair_session,
    )
    .get::<Wait, Action, _, _>("/actions/{number}", "getAction", "Get an action's status", action)
    .post::<Nothing, CancelScheduled, Done, _, _>(
        place("/scheduled/cancel", "cancelScheduled", "Cancel a scheduled message or retry"),
        cancel_scheduled,
    )
    .post::<Nothing, ReplayDeadLetters, Replayed, _, _>(
        place("/dead-letters/replay", "replayDeadLetters", "Replay dead letters"),
        replay,
    )
    .post::<Nothing, DropDeadLetters, Done, _, _>(
        place("/dead-letters/drop", "dropDeadLetters", "Delete dead letters permanently"),
        drop_letters,
    )
    .post::<Nothing, Reason, Done, _, _>(
        place("/outbox/{number}/retry", "retryOutbox", "Retry a poison outbox message"),
        outbox_retry,
    )
    .post::<Nothing, Reason, Done, _, _>(
        place("/outbox/{number}/drop", "dropOutbox", "Delete an outbox message without sending it"),
        outbox_drop,
    )
    .post::<Nothing, Pause, EndpointTurned, _, _>(
        place("/endpoints/{name}/pause", "pauseEndpoint", "Pause an endpoint"),
        pause_endpoint,
    )
    .post::<Nothing, Reason, EndpointTurned, _, _>(
        place("/endpoints/{name}/resume", "resumeEndpoint", "Resume an endpoint and close its circuit breaker"),
        resume_endpoint,
    )
    .post::<Nothing, PurgeInbox, Done, _, _>(
        Place {
            path: "/inbox/purge",
            id: "purgeInbox",
            says: "Delete deduplication records; later duplicates are processed again",
            role: Role::Owner,
        },
        purge_inbox,
    )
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
    input: EventActionRequest,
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
    let EventActionRequest { body, body_base64, headers, .. } = input;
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
            Input(input): Input<EventActionRequest>,
        ) -> Result<Response, Problem> {
            act(&shared, by, $kind, id, input, wait).await
        }
    };
}
event_action!(resubmit, ActionKind::Resubmit);
event_action!(skip, ActionKind::Skip);
event_action!(handoff_complete, ActionKind::HandoffComplete);
event_action!(handoff_fail, ActionKind::HandoffFail);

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
struct SkipGroupInput(GroupAction);

async fn act_on_group(
    shared: &Shared,
    by: By,
    kind: ActionKind,
    group: String,
    input: GroupAction,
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
    let result = shared.operations.act_on_group(kind, &group, input, &by.caller).await?;
    Ok(begun(result.dry_run, result))
}

async fn group_resubmit(
    State(shared): Ops,
    Named(key): Named<String>,
    by: By,
    Input(input): Input<GroupAction>,
) -> Result<Response, Problem> {
    act_on_group(&shared, by, ActionKind::Resubmit, key, input).await
}

async fn group_skip(
    State(shared): Ops,
    Named(key): Named<String>,
    by: By,
    Input(input): Input<GroupAction>,
) -> Result<Response, Problem> {
    act_on_group(&shared, by, ActionKind::Skip, key, input).await
}

async fn skip_session(
    State(shared): Ops,
    Named(session): Named<String>,
    by: By,
    Input(mut input): Input<SkipSession>,
) -> Result<Response, Problem> {
    input.endpoint = by.access.only(input.endpoint)?;
    let result = shared.operations.skip_session(&session.into(), input, &by.caller).await?;
    Ok(begun(result.dry_run, result))
}

async fn repair_session(
    State(shared): Ops,
    Named(session): Named<String>,
    Asked(wait): Asked<Wait>,
    by: By,
    Input(mut input): Input<RepairSession>,
) -> Result<Response, Problem> {
    let wait = waiting(wait)?;
    input.endpoint = by.access.only(input.endpoint)?;
    let action = shared.operations.repair_session(&session.into(), input, &by.caller).await?;
    followed(&shared, action, wait).await
}

async fn action(State(shared): Ops, Named(id): Named<i64>, Asked(wait): Asked<Wait>, by: By) -> Answer<Action> {
    let wait = waiting(wait)?;
    let action = ended(&shared, ActionId(id), wait).await?;
    by.access.only(Some(action.endpoint.clone()))?;
    Ok(Json(action))
}

async fn cancel_scheduled(State(shared): Ops, by: By, Input(input): Input<CancelScheduled>) -> Answer<Done> {
    shared.entity_of(&by.access, &input.entity).await?;
    Ok(Json(shared.operations.cancel_scheduled(input, &by.caller).await?))
}

/// None of the numbers means all of them, so that is said twice.
fn either(sequence_numbers: &[SequenceNumber], all: bool) -> Result<(), Problem> {
    if all == sequence_numbers.is_empty() {
        return Ok(());
    }
    Err(Problem::new(BAD_REQUEST, "give either `sequence_numbers` or `all`"))
}

async fn replay(State(shared): Ops, by: By, Input(input): Input<ReplayDeadLetters>) -> Answer<Replayed> {
    either(&input.sequence_numbers, input.all)?;
    shared.entity_of(&by.access, &input.entity).await?;
    Ok(Json(shared.operations.replay_dead_letters(input, &by.caller).await?))
}

async fn drop_letters(State(shared): Ops, by: By, Input(input): Input<DropDeadLetters>) -> Answer<Done> {
    either(&input.sequence_numbers, input.all)?;
    shared.entity_of(&by.access, &input.entity).await?;
    Ok(Json(shared.operations.drop_dead_letters(input, &by.caller).await?))
}

async fn purge_inbox(State(shared): Ops, by: By, Input(input): Input<PurgeInbox>) -> Answer<Done> {
    by.access.only(Some(input.endpoint.clone()))?;
    Ok(Json(shared.operations.purge_inbox(input, &by.caller).await?))
}

async fn resolve_outbox(shared: &Shared, by: By, id: i64, resolution: OutboxResolution, why: Reason) -> Answer<Done> {
    by.access.unlimited("outbox messages by id")?;
    Ok(Json(shared.operations.resolve_outbox(id, resolution, &by.because(why.reason)).await?))
}

async fn outbox_retry(State(shared): Ops, Named(id): Named<i64>, by: By, Input(why): Input<Reason>) -> Answer<Done> {
    resolve_outbox(&shared, by, id, OutboxResolution::Retry, why).await
}

async fn outbox_drop(State(shared): Ops, Named(id): Named<i64>, by: By, Input(why): Input<Reason>) -> Answer<Done> {
    resolve_outbox(&shared, by, id, OutboxResolution::Drop, why).await
}

async fn pause_endpoint(
    State(shared): Ops,
    Named(name): Named<EndpointName>,
    by: By,
    Input(input): Input<Pause>,
) -> Answer<EndpointTurned> {
    by.access.only(Some(name.clone()))?;
    Ok(Json(shared.operations.pause_endpoint(&name, input, &by.caller).await?))
}

async fn resume_endpoint(
    State(shared): Ops,
    Named(name): Named<EndpointName>,
    by: By,
    Input(input): Input<Reason>,
) -> Answer<EndpointTurned> {
    by.access.only(Some(name.clone()))?;
    Ok(Json(shared.operations.resume_endpoint(&name, input, &by.caller).await?))
}
