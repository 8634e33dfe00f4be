//! What can be read. A token for one endpoint sees that endpoint's things and no others.

use axum::{Extension, Json, extract::State};
use sprag_api::{
    AuditFilter, EventFilter, HandlerFilter, InboxFilter, OutboxFilter, Page, PeekFilter, PlaceFilter, Scope,
    SessionFilter,
    view::{
        AuditLine, BlockedSessions, DeadLetter, Endpoint, Event, EventDetail, Group, Handler, Health, InboxLine,
        Listing, OutboxLine, Overview, ParkedMessage, PeekedMessage, ScheduledMessage, SessionLine,
    },
};

use super::{Answer, Asked, Named, Ops, paging::ListQuery};
use crate::{
    access::{Access, Role},
    api::{Api, Nothing},
};

type May = Extension<Access>;

pub(super) fn add(api: Api) -> Api {
    api.list("/events", "listEvents", "List events, most recently changed first", events)
        .get::<Scope, EventDetail, _, _>("/events/{id}", "getEvent", "Get an event with its history and message", event)
        .list("/groups", "listGroups", "List failures grouped by cause", groups)
        .list("/sessions", "listSessions", "List sessions that are blocked or have messages", sessions)
        .get::<Nothing, Listing<BlockedSessions>, _, _>(
            "/sessions/blocked",
            "countBlockedSessions",
            "Count blocked sessions per endpoint",
            blocked_sessions,
        )
        .list("/parked", "listParked", "List messages waiting in blocked sessions", parked)
        .list("/scheduled", "listScheduled", "List scheduled messages", scheduled)
        .list("/dead-letters", "listDeadLetters", "List dead letters", dead_letters)
        .list("/inbox", "listInbox", "List deduplication records and leases", inbox)
        .list("/outbox", "listOutbox", "List unsent outgoing messages", outbox)
        .query("/handlers", "listHandlers", "List handlers and their endpoints", handlers)
        .get::<Nothing, Listing<Endpoint>, _, _>(
            "/endpoints",
            "listEndpoints",
            "List endpoints with their state and backlog",
            endpoints,
        )
        .list("/audit", "listAudit", "List audit log entries", audit)
        .list(
            "/peek",
            "peek",
            "Read queued messages without receiving them; `after=0:NUMBER` starts at that sequence number",
            peek,
        )
        .query("/overview", "getOverview", "Get statistics for the last hour", overview)
        .get::<Nothing, Health, _, _>("/health", "getHealth", "Get the results of the health checks", health)
        .get::<Nothing, Access, _, _>("/me", "getMe", "Get the caller's name and role", me)
}

/// Defines the route that passes a filter, restricted to the token's endpoint, to the operation of the same name.
macro_rules! listing {
    ($name:ident, $query:ty, $item:ty) => {
        async fn $name(State(shared): Ops, Extension(access): May, mut query: $query) -> Answer<Listing<$item>> {
            query.filter.endpoint = access.only(query.filter.endpoint)?;
            Ok(Json(shared.operations.$name(query.filter, query.page).await?))
        }
    };
}
listing!(events, ListQuery<EventFilter>, Event);
// Groups are few, and a caller that counts them needs them all.
listing!(groups, ListQuery<EventFilter, { Page::MAX }>, Group);
listing!(sessions, ListQuery<SessionFilter>, SessionLine);
listing!(parked, ListQuery<PlaceFilter>, ParkedMessage);
listing!(scheduled, ListQuery<PlaceFilter>, ScheduledMessage);
listing!(dead_letters, ListQuery<PlaceFilter>, DeadLetter);
listing!(inbox, ListQuery<InboxFilter>, InboxLine);
listing!(outbox, ListQuery<OutboxFilter>, OutboxLine);
listing!(audit, ListQuery<AuditFilter>, AuditLine);

async fn event(
    State(shared): Ops,
    Extension(access): May,
    Named(id): Named<String>,
    Asked(which): Asked<Scope>,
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

async fn blocked_sessions(State(shared): Ops, Extension(access): May) -> Answer<Listing<BlockedSessions>> {
    let all = shared.operations.blocked_sessions().await.into_iter();
    let seen = all.filter(|(endpoint, _)| access.sees(Some(endpoint)));
    Ok(Json(Listing::whole(seen.map(|(endpoint, count)| BlockedSessions { endpoint, count }).collect())))
}

async fn handlers(
    State(shared): Ops,
    Extension(access): May,
    Asked(mut filter): Asked<HandlerFilter>,
) -> Answer<Listing<Handler>> {
    filter.endpoint = access.only(filter.endpoint)?;
    Ok(Json(shared.operations.handlers(filter).await?))
}

async fn endpoints(State(shared): Ops, Extension(access): May) -> Answer<Listing<Endpoint>> {
    let mut endpoints = shared.operations.endpoints().await?;
    endpoints.items.retain(|line| access.sees(Some(&line.endpoint)));
    Ok(Json(endpoints))
}

async fn peek(
    State(shared): Ops,
    Extension(access): May,
    query: ListQuery<PeekFilter>,
) -> Answer<Listing<PeekedMessage>> {
    shared.entity_of(&access, &query.filter.entity).await?;
    Ok(Json(shared.operations.peek(query.filter, query.page).await?))
}

async fn overview(State(shared): Ops, Extension(access): May, Asked(asked): Asked<Scope>) -> Answer<Overview> {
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
