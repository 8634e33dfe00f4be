//! What can be read. A token for one endpoint sees that endpoint's things and no others.

use std::collections::BTreeSet;

use axum::{Extension, Json, extract::State};
use schemars::JsonSchema;
use serde::Deserialize;
use sprag_api::{
    AuditFilter, EventFilter, InboxFilter, OutboxFilter, Page, Part, PlaceFilter, SessionFilter,
    time::Time,
    view::{
        AuditLine, BlockedSessions, DeadLetter, Endpoint, Event, EventDetail, Group, Handler, Health, InboxLine,
        Listing, OutboxLine, Overview, ParkedMessage, PeekedMessage, ScheduledMessage, SessionLine,
    },
};
use sprag_core::{
    ids::{EndpointName, EntityName, HandlerName, MessageId, SessionId},
    outcome::Outcome,
};

use super::{Answer, Asked, Named, Ops};
use crate::{
    access::{Access, Role},
    api::{Api, Nothing},
    problem::{BAD_REQUEST, Problem},
};

type May = Extension<Access>;

pub(super) fn add(api: Api) -> Api {
    api.query("/events", "listEvents", "List events, most recently changed first", events)
        .get::<Which, EventDetail, _, _>("/events/{id}", "getEvent", "Get an event with its history and message", event)
        .query("/groups", "listGroups", "List failures grouped by cause", groups)
        .query("/sessions", "listSessions", "List sessions that are blocked or have messages", sessions)
        .get::<Nothing, Listing<BlockedSessions>, _, _>(
            "/sessions/blocked",
            "countBlockedSessions",
            "Count blocked sessions per endpoint",
            blocked_sessions,
        )
        .query("/parked", "listParked", "List messages waiting in blocked sessions", parked)
        .query("/scheduled", "listScheduled", "List scheduled messages", scheduled)
        .query("/dead-letters", "listDeadLetters", "List dead letters", dead_letters)
        .query("/inbox", "listInbox", "List deduplication records and leases", inbox)
        .query("/outbox", "listOutbox", "List unsent outgoing messages", outbox)
        .query("/handlers", "listHandlers", "List handlers and their endpoints", handlers)
        .get::<Nothing, Listing<Endpoint>, _, _>(
            "/endpoints",
            "listEndpoints",
            "List endpoints with their state and backlog",
            endpoints,
        )
        .query("/audit", "listAudit", "List audit log entries", audit)
        .query("/peek", "peek", "Read queued messages without receiving them", peek)
        .query("/overview", "getOverview", "Get statistics for the last hour", overview)
        .get::<Nothing, Health, _, _>("/health", "getHealth", "Get the results of the health checks", health)
        .get::<Nothing, Access, _, _>("/me", "getMe", "Get the caller's name and role", me)
}

pub(super) fn page(after: Option<String>, limit: Option<u32>) -> Result<Page, Problem> {
    let limit = limit.unwrap_or(Page::default().limit);
    if !(1..=Page::MAX).contains(&limit) {
        return Err(Problem::new(BAD_REQUEST, format!("`limit` must be 1 to {}, not {limit}", Page::MAX)));
    }
    Ok(Page { after, limit })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct EventsAsked {
    endpoint: Option<EndpointName>,
    session: Option<SessionId>,
    #[serde(rename = "type")]
    event_type: Option<String>,
    /// Comma-separated outcomes.
    outcome: Option<String>,
    since: Option<Time>,
    until: Option<Time>,
    id: Option<String>,
    error: Option<String>,
    group: Option<String>,
    /// Digest prefix of the handler version that ran last.
    digest: Option<String>,
    after: Option<String>,
    #[schemars(range(min = 1, max = 1_000))]
    limit: Option<u32>,
}

impl EventsAsked {
    fn split(self, access: &Access) -> Result<(EventFilter, Page), Problem> {
        let mut outcomes = Vec::new();
        for name in self.outcome.iter().flat_map(|names| names.split(',')) {
            outcomes.push(Outcome::from_name(name).ok_or_else(|| {
                let known = Outcome::ALL.map(Outcome::name).join(", ");
                Problem::new(BAD_REQUEST, format!("unknown outcome {name:?}; expected one of {known}"))
            })?);
        }
        let filter = EventFilter {
            endpoint: access.only(self.endpoint)?,
            session: self.session,
            event_type: self.event_type.map(Into::into),
            outcomes,
            since: self.since.map(|at| at.0),
            until: self.until.map(|at| at.0),
            id_prefix: self.id,
            error_text: self.error,
            group: self.group,
            digest: self.digest,
        };
        Ok((filter, page(self.after, self.limit)?))
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Which {
    endpoint: Option<EndpointName>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct SessionsAsked {
    endpoint: Option<EndpointName>,
    entity: Option<EntityName>,
    session: Option<SessionId>,
    /// Only blocked sessions.
    #[serde(default)]
    blocked: bool,
    after: Option<String>,
    #[schemars(range(min = 1, max = 1_000))]
    limit: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct PlacesAsked {
    endpoint: Option<EndpointName>,
    entity: Option<EntityName>,
    session: Option<SessionId>,
    #[serde(rename = "type")]
    event_type: Option<String>,
    /// Parked, dead or due at this time or later.
    since: Option<Time>,
    /// Before this time.
    until: Option<Time>,
    after: Option<String>,
    #[schemars(range(min = 1, max = 1_000))]
    limit: Option<u32>,
}

impl PlacesAsked {
    fn split(self, access: &Access) -> Result<(PlaceFilter, Page), Problem> {
        let filter = PlaceFilter {
            endpoint: access.only(self.endpoint)?,
            entity: self.entity,
            session: self.session,
            event_type: self.event_type.map(Into::into),
            since: self.since.map(|at| at.0),
            until: self.until.map(|at| at.0),
        };
        Ok((filter, page(self.after, self.limit)?))
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct InboxAsked {
    endpoint: Option<EndpointName>,
    message_id: Option<String>,
    /// Recorded at this time or later.
    since: Option<Time>,
    /// Recorded before this time.
    until: Option<Time>,
    after: Option<String>,
    #[schemars(range(min = 1, max = 1_000))]
    limit: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct OutboxAsked {
    endpoint: Option<EndpointName>,
    session: Option<SessionId>,
    /// Published at this time or later.
    since: Option<Time>,
    /// Published before this time.
    until: Option<Time>,
    /// Only poison messages, which are no longer retried automatically.
    #[serde(default)]
    poison: bool,
    after: Option<String>,
    #[schemars(range(min = 1, max = 1_000))]
    limit: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct AuditAsked {
    endpoint: Option<EndpointName>,
    /// Token name.
    by: Option<String>,
    /// Action, such as `resubmit`.
    verb: Option<String>,
    /// Prefix of the target: an event id, session, group key, entity or token name.
    target: Option<String>,
    since: Option<Time>,
    /// Before this time.
    until: Option<Time>,
    after: Option<String>,
    #[schemars(range(min = 1, max = 1_000))]
    limit: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct HandlersAsked {
    endpoint: Option<EndpointName>,
    #[serde(rename = "type")]
    event_type: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct OverviewAsked {
    endpoint: Option<EndpointName>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct PeekAsked {
    entity: EntityName,
    #[serde(default)]
    part: Part,
    session: Option<SessionId>,
    /// The `next` value of the previous page, or `0:NUMBER` to start at that sequence number.
    after: Option<String>,
    #[schemars(range(min = 1, max = 1_000))]
    limit: Option<u32>,
}

async fn events(
    State(shared): Ops,
    Extension(access): May,
    Asked(asked): Asked<EventsAsked>,
) -> Answer<Listing<Event>> {
    let (filter, page) = asked.split(&access)?;
    Ok(Json(shared.operations.events(filter, page).await?))
}

async fn groups(
    State(shared): Ops,
    Extension(access): May,
    Asked(asked): Asked<EventsAsked>,
) -> Answer<Listing<Group>> {
    // They are few, and who counts them wants all.
    let limit = asked.limit.or(Some(Page::MAX));
    let (filter, page) = EventsAsked { limit, ..asked }.split(&access)?;
    Ok(Json(shared.operations.groups(filter, page).await?))
}

async fn event(
    State(shared): Ops,
    Extension(access): May,
    Named(id): Named<String>,
    Asked(which): Asked<Which>,
) -> Answer<EventDetail> {
    let endpoint = access.only(which.endpoint)?;
    let mut event = shared.operations.event(&id, endpoint.as_ref()).await?;
    // A handler can log its state and secrets, which `mask` knows nothing about.
    if access.needs(Role::Operator).is_err() {
        event.history.iter_mut().for_each(|entry| entry.withhold_log("it requires the operator role"));
    }
    let related = event.cause.iter_mut().map(|cause| &mut cause.events);
    let published = event.history.iter_mut().flat_map(|line| &mut line.published).map(|sending| &mut sending.events);
    for events in related.chain(published).flatten().chain([&mut event.elsewhere]) {
        events.retain(|other| access.sees(Some(&other.endpoint)));
    }
    Ok(Json(event))
}

async fn sessions(
    State(shared): Ops,
    Extension(access): May,
    Asked(asked): Asked<SessionsAsked>,
) -> Answer<Listing<SessionLine>> {
    let page = page(asked.after, asked.limit)?;
    let endpoint = access.only(asked.endpoint)?;
    let filter = SessionFilter { endpoint, entity: asked.entity, session: asked.session, blocked: asked.blocked };
    Ok(Json(shared.operations.sessions(filter, page).await?))
}

async fn blocked_sessions(State(shared): Ops, Extension(access): May) -> Answer<Listing<BlockedSessions>> {
    let all = shared.operations.blocked_sessions().await.into_iter();
    let seen = all.filter(|(endpoint, _)| access.sees(Some(endpoint)));
    Ok(Json(Listing::whole(seen.map(|(endpoint, count)| BlockedSessions { endpoint, count }).collect())))
}

async fn parked(
    State(shared): Ops,
    Extension(access): May,
    Asked(asked): Asked<PlacesAsked>,
) -> Answer<Listing<ParkedMessage>> {
    let (filter, page) = asked.split(&access)?;
    Ok(Json(shared.operations.parked(filter, page).await?))
}

async fn scheduled(
    State(shared): Ops,
    Extension(access): May,
    Asked(asked): Asked<PlacesAsked>,
) -> Answer<Listing<ScheduledMessage>> {
    let (filter, page) = asked.split(&access)?;
    Ok(Json(shared.operations.scheduled(filter, page).await?))
}

async fn dead_letters(
    State(shared): Ops,
    Extension(access): May,
    Asked(asked): Asked<PlacesAsked>,
) -> Answer<Listing<DeadLetter>> {
    let (filter, page) = asked.split(&access)?;
    Ok(Json(shared.operations.dead_letters(filter, page).await?))
}

async fn inbox(
    State(shared): Ops,
    Extension(access): May,
    Asked(asked): Asked<InboxAsked>,
) -> Answer<Listing<InboxLine>> {
    let page = page(asked.after, asked.limit)?;
    let filter = InboxFilter {
        endpoint: access.only(asked.endpoint)?,
        message_id: asked.message_id.map(MessageId::from),
        since: asked.since.map(|at| at.0),
        until: asked.until.map(|at| at.0),
    };
    Ok(Json(shared.operations.inbox(filter, page).await?))
}

async fn audit(
    State(shared): Ops,
    Extension(access): May,
    Asked(asked): Asked<AuditAsked>,
) -> Answer<Listing<AuditLine>> {
    let page = page(asked.after, asked.limit)?;
    let filter = AuditFilter {
        endpoint: access.only(asked.endpoint)?,
        by: asked.by,
        verb: asked.verb,
        target: asked.target,
        since: asked.since.map(|at| at.0),
        until: asked.until.map(|at| at.0),
    };
    Ok(Json(shared.operations.audit(filter, page).await?))
}

async fn outbox(
    State(shared): Ops,
    Extension(access): May,
    Asked(asked): Asked<OutboxAsked>,
) -> Answer<Listing<OutboxLine>> {
    let page = page(asked.after, asked.limit)?;
    let filter = OutboxFilter {
        endpoint: access.only(asked.endpoint)?,
        session: asked.session,
        since: asked.since.map(|at| at.0),
        until: asked.until.map(|at| at.0),
        poison: asked.poison,
    };
    Ok(Json(shared.operations.outbox(filter, page).await?))
}

async fn handlers(
    State(shared): Ops,
    Extension(access): May,
    Asked(asked): Asked<HandlersAsked>,
) -> Answer<Listing<Handler>> {
    let endpoint = access.only(asked.endpoint)?;
    let mut handlers = shared.operations.handlers().await?;
    let of_type = asked.event_type.map(|event_type| takers(&handlers.items, &event_type, endpoint.as_ref()));
    handlers.items.retain(|handler| {
        endpoint.as_ref().is_none_or(|endpoint| handler.endpoints.contains(endpoint))
            && of_type.as_ref().is_none_or(|names| names.contains(&handler.name))
    });
    Ok(Json(handlers))
}

/// Who gets the events of a type: a handler that names it and, where none does, the one that takes any.
fn takers(handlers: &[Handler], event_type: &str, only: Option<&EndpointName>) -> BTreeSet<HandlerName> {
    let claims = |handler: &Handler, event_type: &str| handler.event_types.iter().any(|own| own == event_type);
    let is_named_at = |endpoint: &EndpointName| {
        handlers.iter().any(|other| claims(other, event_type) && other.endpoints.contains(endpoint))
    };
    let takes = |handler: &&Handler| {
        let mut endpoints = handler.endpoints.iter().filter(|endpoint| only.is_none_or(|only| only == *endpoint));
        claims(handler, event_type) || claims(handler, "*") && endpoints.any(|endpoint| !is_named_at(endpoint))
    };
    handlers.iter().filter(takes).map(|handler| handler.name.clone()).collect()
}

async fn endpoints(State(shared): Ops, Extension(access): May) -> Answer<Listing<Endpoint>> {
    let mut endpoints = shared.operations.endpoints().await?;
    endpoints.items.retain(|line| access.sees(Some(&line.endpoint)));
    Ok(Json(endpoints))
}

async fn peek(
    State(shared): Ops,
    Extension(access): May,
    Asked(asked): Asked<PeekAsked>,
) -> Answer<Listing<PeekedMessage>> {
    let page = page(asked.after, asked.limit)?;
    shared.entity_of(&access, &asked.entity).await?;
    Ok(Json(shared.operations.peek(&asked.entity, asked.part, asked.session.as_ref(), page).await?))
}

async fn overview(State(shared): Ops, Extension(access): May, Asked(asked): Asked<OverviewAsked>) -> Answer<Overview> {
    let endpoint = access.only(asked.endpoint)?;
    Ok(Json(shared.operations.overview(endpoint.as_ref()).await?))
}

async fn health(State(shared): Ops, Extension(access): Extension<Access>) -> Answer<Health> {
    let mut health = shared.operations.health().await;
    health.stalls.retain(|stall| access.endpoint.is_none() || access.endpoint == stall.endpoint);
    Ok(Json(health))
}

async fn me(Extension(access): May) -> Json<Access> {
    Json(access)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_handler_of_any_type_takes_what_no_other_names() {
        let handler = |name: &str, types: &[&str], endpoints: &[&str]| {
            let handler = json!({
                "name": name, "file": null, "digest": null, "event_types": types, "endpoints": endpoints, "state": "serving", "error": null,
                "loaded_at": null, "isolation": null, "grants": [], "limits": {}, "running": [],
            });
            serde_json::from_value::<Handler>(handler).expect("a handler")
        };
        let handlers = [
            handler("payment", &["Paid", "Refunded"], &["billing"]),
            handler("rest", &["*"], &["billing"]),
            handler("archive", &["*"], &["audit"]),
            handler("idle", &["*"], &[]),
        ];
        let names = |event_type, only: Option<&str>| {
            let only = only.map(EndpointName::from);
            takers(&handlers, event_type, only.as_ref()).iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(names("Paid", None), "archive payment");
        assert_eq!(names("Paid", Some("billing")), "payment");
        assert_eq!(names("Shipped", None), "archive rest");
        assert_eq!(names("Shipped", Some("audit")), "archive");
    }
}
