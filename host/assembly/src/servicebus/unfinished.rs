//! Finds work that only an endpoint's previous mode can finish, and says how to finish it.

use std::sync::Arc;

use sprag_core::{
    ids::{EntityName, SequenceNumber},
    message::{Message, MessageType, property},
    outcome::Outcome,
    timer::{self, Timer},
};
use sprag_servicebus::connector::{SourceQueue, has_uncompleted};
use sprag_store::{
    Store,
    query::{EventFilter, Page},
};
use sprag_transport::{Error, Part, Transport};
use sprag_worker::EndpointConfig;

/// The search fails if a store or a broker does.
pub(super) type Search<T = Option<String>> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Without outcomes, any event counts.
pub(super) async fn has_events(endpoint: &EndpointConfig, outcomes: Vec<Outcome>) -> Search<bool> {
    let filter = EventFilter { endpoint: Some(endpoint.name.clone()), outcomes, ..EventFilter::default() };
    Ok(!endpoint.store.events(&filter, &Page { after: None, limit: 1 }).await?.items.is_empty())
}

pub(super) async fn in_store(endpoint: &EndpointConfig) -> Search {
    let name = &endpoint.name;
    if has_events(endpoint, vec![Outcome::Failed, Outcome::Handoff]).await? {
        return Ok(Some(format!(
            "it has blocked sessions or unresolved events; list them with `sprag events --endpoint {name} --outcome \
             failed,handoff`, and resolve them with `sprag resubmit` or `sprag skip`"
        )));
    }
    let outboxes = endpoint.store.outbox_size().await?;
    let has_unsent = outboxes.iter().any(|(owner, size)| owner == name && size.waiting + size.poison > 0);
    Ok(has_unsent.then(|| "it has unsent messages; wait until `sprag outbox` lists none".to_owned()))
}

async fn has_messages(transport: &dyn Transport, entity: &EntityName, part: Part) -> Search<bool> {
    match transport.peek(entity, part, None, SequenceNumber(0), 1).await {
        Err(Error::NoSuchEntity(_)) => Ok(false),
        page => Ok(!page?.is_empty()),
    }
}

fn describe(queue: &EntityName, part: Part) -> String {
    match part {
        Part::Active => format!(
            "messages wait in {queue}; stop the producers, or disable receiving on Service Bus, until `sprag peek \
             {queue}` lists none"
        ),
        Part::Parked => format!("{queue} has parked messages; resolve what `sprag sessions --blocked` lists"),
        Part::Scheduled => format!(
            "{queue} has timers or scheduled messages; list them with `sprag scheduled --entity {queue}`, and wait \
             for them or cancel them"
        ),
        Part::DeadLetters => format!(
            "{queue} has dead letters; list them with `sprag dead-letters --entity {queue}`, and replay or drop them"
        ),
    }
}

/// What direct mode has left in `queue`. A connector that reads the same queue takes its waiting messages and timers.
pub(super) async fn on_broker(endpoint: &EndpointConfig, queue: &SourceQueue, is_still_read: bool) -> Search {
    let mut parts = vec![Part::Parked];
    // The ids of recorded dead letters are final, so a replay through the connector would be dropped as a duplicate.
    if has_events(endpoint, vec![Outcome::DeadLettered]).await? {
        parts.push(Part::DeadLetters);
    }
    if !is_still_read {
        parts.extend([Part::Active, Part::Scheduled]);
    }
    for part in parts {
        if has_messages(&*queue.transport, &queue.name, part).await? {
            return Ok(Some(describe(&queue.name, part)));
        }
    }
    Ok(None)
}

/// The endpoint's queue in the engine, which outlasts connector mode.
pub(super) fn inbound_queue(endpoint: &EndpointConfig) -> EntityName {
    format!("{}.inbound", endpoint.name).into()
}

/// What the connector of `queue` has left in the engine.
pub(super) async fn in_engine(
    endpoint: &EndpointConfig,
    queue: &SourceQueue,
    engine: &dyn Transport,
    engine_store: Arc<dyn Store>,
) -> Search {
    let inbound = inbound_queue(endpoint);
    for part in [Part::Parked, Part::Active, Part::DeadLetters] {
        if has_messages(engine, &inbound, part).await? {
            return Ok(Some(describe(&inbound, part)));
        }
    }
    if has_scheduled_work(endpoint, engine, &inbound).await? {
        return Ok(Some(describe(&inbound, Part::Scheduled)));
    }
    let has_uncompleted = has_uncompleted(engine_store, &inbound, queue).await?;
    Ok(has_uncompleted.then(|| {
        format!("{} has messages that were stored but not completed; let the connector run for a minute", queue.name)
    }))
}

async fn has_scheduled_work(endpoint: &EndpointConfig, engine: &dyn Transport, queue: &EntityName) -> Search<bool> {
    let mut from = SequenceNumber(0);
    loop {
        let page = match engine.peek(queue, Part::Scheduled, None, from, 100).await {
            Err(Error::NoSuchEntity(_)) => return Ok(false),
            page => page?,
        };
        let Some(last) = page.iter().map(|peeked| peeked.sequence).max() else { return Ok(false) };
        for peeked in &page {
            if !is_obsolete(endpoint, &peeked.message).await? {
                return Ok(true);
            }
        }
        from = SequenceNumber(last.0 + 1);
    }
}

/// Cancelled timers, and the wakes and deadlines of finished work, stay scheduled until they are due. Unresolved events
/// and running workflows have their own checks.
async fn is_obsolete(endpoint: &EndpointConfig, message: &Message) -> Search<bool> {
    match message.message_type() {
        MessageType::Event => {}
        MessageType::Resubmission => return Ok(false),
        _ => return Ok(true),
    }
    let Some(timer) = Timer::of(message) else { return Ok(message.property(property::WORKFLOW).is_some()) };
    let key = timer::key(message.session_id.as_ref(), timer.name);
    Ok(endpoint.store.state_get(&endpoint.name, &key).await?.is_none())
}
