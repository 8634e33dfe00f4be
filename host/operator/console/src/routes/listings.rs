//! What can be read. A token for one endpoint sees that endpoint's things and no others.

use axum::{Json, http::Method};
use sprag_api::{
    AuditFilter, EventFilter, EventLookup, HandlerFilter, InboxFilter, OutboxFilter, Page, PeekFilter, PlaceFilter,
    Scope, SessionFilter,
    mask::HIDDEN,
    view::{
        AuditLine, BlockedSessions, DeadLetter, Endpoint, Event, EventDetail, Flow, Group, Handler, Health, InboxLine,
        Listing, MessageView, OutboxLine, Overview, ParkedMessage, PeekedMessage, ScheduledMessage, SessionLine,
    },
};
use sprag_server::{
    access::{Access, Role},
    extract::{JsonBody, PathParams, QueryParams, invalid_body},
    idempotency::KeyPolicy,
    problem::Problem,
    route,
};

use super::{paging::ListQuery, path_id::PathId};
use crate::context::{ConsoleRoute, Context, JsonResult};

pub(super) fn routes() -> Vec<ConsoleRoute> {
    vec![
        route(Method::GET, "/events", Role::Reader, events)
            .doc("listEvents", "List events, most recently changed first"),
        route(Method::GET, "/events/{id}", Role::Reader, event)
            .doc("getEvent", "Get an event with its history and message"),
        route(Method::POST, "/event-lookups", Role::Reader, look_up_events).key_policy(KeyPolicy::Ignore).doc(
            "lookUpEvents",
            "Get several events of one endpoint, in the order of their ids; null for an unknown id",
        ),
        route(Method::GET, "/events/{id}/flow", Role::Reader, flow)
            .doc("getFlow", "Get the tree of messages that an event belongs to"),
        route(Method::GET, "/groups", Role::Reader, groups).doc("listGroups", "List failures grouped by cause"),
        route(Method::GET, "/sessions", Role::Reader, sessions)
            .doc("listSessions", "List sessions that are blocked or have messages"),
        route(Method::GET, "/sessions/blocked", Role::Reader, blocked_sessions)
            .doc("countBlockedSessions", "Count blocked sessions per endpoint"),
        route(Method::GET, "/parked", Role::Reader, parked)
            .doc("listParked", "List messages waiting in blocked sessions"),
        route(Method::GET, "/scheduled", Role::Reader, scheduled).doc("listScheduled", "List scheduled messages"),
        route(Method::GET, "/dead-letters", Role::Reader, dead_letters).doc("listDeadLetters", "List dead letters"),
        route(Method::GET, "/inbox", Role::Reader, inbox).doc("listInbox", "List deduplication records and leases"),
        route(Method::GET, "/outbox", Role::Reader, outbox).doc("listOutbox", "List unsent outgoing messages"),
        route(Method::GET, "/handlers", Role::Reader, handlers)
            .doc("listHandlers", "List handlers and their endpoints"),
        route(Method::GET, "/endpoints", Role::Reader, endpoints)
            .doc("listEndpoints", "List endpoints with their state and backlog"),
        route(Method::GET, "/audit", Role::Reader, audit).doc("listAudit", "List audit log entries"),
        route(Method::GET, "/peek", Role::Reader, peek).doc(
            "peek",
            "Read queued messages without receiving them; `after=0:NUMBER` starts at that sequence number",
        ),
        route(Method::GET, "/overview", Role::Reader, overview).doc("getOverview", "Get statistics for the last hour"),
        route(Method::GET, "/map", Role::Reader, message_map)
            .doc("getMap", "Get the entities and endpoints, with the message types between them"),
        route(Method::GET, "/health", Role::Reader, health).doc("getHealth", "Get the results of the health checks"),
        route(Method::GET, "/me", Role::Reader, me).doc("getMe", "Get the caller's name and role"),
    ]
}

/// Defines the route that passes a filter, restricted to the token's endpoint, to a service's method.
macro_rules! listing {
    ($service:ident.$name:ident, $query:ty, $item:ty) => {
        async fn $name(context: Context, mut query: $query) -> JsonResult<Listing<$item>> {
            query.filter.endpoint = context.access.scope_endpoint(query.filter.endpoint)?;
            Ok(Json(context.operations.$service.$name(query.filter, query.page).await?))
        }
    };
}
listing!(sessions.sessions, ListQuery<SessionFilter>, SessionLine);
listing!(queues.parked, ListQuery<PlaceFilter>, ParkedMessage);
listing!(scheduled.scheduled, ListQuery<PlaceFilter>, ScheduledMessage);
listing!(dead_letters.dead_letters, ListQuery<PlaceFilter>, DeadLetter);
listing!(inboxes.inbox, ListQuery<InboxFilter>, InboxLine);
listing!(outbox.outbox, ListQuery<OutboxFilter>, OutboxLine);
listing!(audit.audit, ListQuery<AuditFilter>, AuditLine);

async fn events(context: Context, mut query: ListQuery<EventFilter>) -> JsonResult<Listing<Event>> {
    query.filter.endpoint = context.access.scope_endpoint(query.filter.endpoint)?;
    Ok(Json(context.masked_events(query.filter, query.page).await?))
}

/// Groups are few, and a caller that counts them needs them all.
async fn groups(context: Context, mut query: ListQuery<EventFilter, { Page::MAX }>) -> JsonResult<Listing<Group>> {
    query.filter.endpoint = context.access.scope_endpoint(query.filter.endpoint)?;
    Ok(Json(context.masked_groups(query.filter, query.page).await?))
}

async fn event(
    context: Context,
    PathParams(PathId(id)): PathParams<PathId>,
    QueryParams(which): QueryParams<Scope>,
) -> JsonResult<EventDetail> {
    let endpoint = context.access.scope_endpoint(which.endpoint)?;
    let mut event = context.operations.events.event(&id, endpoint.as_ref()).await?;
    restrict(&context, &mut event).await?;
    Ok(Json(event))
}

async fn look_up_events(
    context: Context,
    JsonBody(EventLookup { endpoint, ids }): JsonBody<EventLookup>,
) -> JsonResult<Listing<Option<EventDetail>>> {
    if ids.len() > EventLookup::MAX_IDS {
        return Err(invalid_body(format!("send at most {} ids at a time", EventLookup::MAX_IDS)));
    }
    context.access.scope_endpoint(Some(endpoint.clone()))?;
    let mut items = Vec::with_capacity(ids.len());
    for id in &ids {
        let mut event = context.operations.events.lookup(id, &endpoint).await?;
        if let Some(event) = &mut event {
            restrict(&context, event).await?;
        }
        items.push(event);
    }
    Ok(Json(Listing::whole(items)))
}

/// Removes what the caller may not see.
async fn restrict(context: &Context, event: &mut EventDetail) -> Result<(), Problem> {
    if context.masks_errors() {
        context.operations.error_masks.mask_detail(event).await?;
    }
    if !context.sees_values() {
        event.history.iter_mut().for_each(|entry| entry.withhold_log("it requires the operator role"));
        if event.recording.take().is_some() {
            event.why_no_recording = Some("it requires the operator role".to_owned());
        }
        event.message.iter_mut().chain(&mut event.original).for_each(MessageView::withhold_values);
        event.signal.iter_mut().for_each(|signal| signal.payload = None);
    }
    let related = event.cause.iter_mut().map(|cause| &mut cause.events);
    let published = event.history.iter_mut().flat_map(|line| &mut line.published).map(|sending| &mut sending.events);
    for events in related.chain(published).flatten().chain([&mut event.elsewhere]) {
        events.retain(|other| context.access.can_see(Some(&other.endpoint)));
    }
    Ok(())
}

async fn flow(
    context: Context,
    PathParams(PathId(id)): PathParams<PathId>,
    QueryParams(which): QueryParams<Scope>,
) -> JsonResult<Flow> {
    let endpoint = context.access.scope_endpoint(which.endpoint)?;
    let mut flow = context.operations.events.flow(&id, endpoint.as_ref(), context.access.endpoint.as_ref()).await?;
    let events = flow.nodes.iter_mut().filter_map(|node| node.event.as_mut()).collect();
    context.mask_events(events).await?;
    Ok(Json(flow))
}

async fn blocked_sessions(context: Context) -> JsonResult<Listing<BlockedSessions>> {
    let all = context.operations.sessions.blocked_sessions().await.into_iter();
    let seen = all.filter(|(endpoint, _)| context.access.can_see(Some(endpoint)));
    Ok(Json(Listing::whole(seen.map(|(endpoint, count)| BlockedSessions { endpoint, count }).collect())))
}

async fn handlers(
    context: Context,
    QueryParams(mut filter): QueryParams<HandlerFilter>,
) -> JsonResult<Listing<Handler>> {
    filter.endpoint = context.access.scope_endpoint(filter.endpoint)?;
    Ok(Json(context.operations.handlers.handlers(filter).await?))
}

async fn endpoints(context: Context) -> JsonResult<Listing<Endpoint>> {
    let mut endpoints = context.operations.endpoints.endpoints().await?;
    endpoints.items.retain(|line| context.access.can_see(Some(&line.endpoint)));
    if !context.sees_values() {
        let held = endpoints.items.iter_mut().flat_map(|line| &mut line.limits).flat_map(|limits| &mut limits.held);
        held.flat_map(|held| &mut held.key).for_each(|key| HIDDEN.clone_into(key));
    }
    Ok(Json(endpoints))
}

async fn peek(context: Context, query: ListQuery<PeekFilter>) -> JsonResult<Listing<PeekedMessage>> {
    context.access.authorize_source(&*context.operations.sources, &query.filter.entity)?;
    let mut listing = context.operations.queues.peek(query.filter, query.page).await?;
    if !context.sees_values() {
        listing.items.iter_mut().for_each(|peeked| peeked.message.withhold_values());
    }
    Ok(Json(listing))
}

async fn overview(context: Context, QueryParams(asked): QueryParams<Scope>) -> JsonResult<Overview> {
    let endpoint = context.access.scope_endpoint(asked.endpoint)?;
    Ok(Json(context.operations.monitoring.overview(endpoint.as_ref()).await?))
}

async fn message_map(context: Context, QueryParams(asked): QueryParams<Scope>) -> JsonResult<sprag_api::MessageMap> {
    let endpoint = context.access.scope_endpoint(asked.endpoint)?;
    Ok(Json(context.operations.monitoring.message_map(endpoint.as_ref()).await?))
}

async fn health(context: Context) -> JsonResult<Health> {
    let mut health = context.operations.monitoring.health().await;
    health.stalls.retain(|stall| context.access.endpoint.is_none() || context.access.endpoint == stall.endpoint);
    health.stalls.iter_mut().for_each(|stall| context.mask_stall(stall));
    Ok(Json(health))
}

async fn me(context: Context) -> Json<Access> {
    Json(context.access)
}
