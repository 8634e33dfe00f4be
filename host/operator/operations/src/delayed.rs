//! Lists, cancels and watches the delayed messages for RabbitMQ and Kafka, which wait in their endpoint's store.

use std::collections::BTreeSet;

use sprag_api::{Error, PlaceFilter, Result, view};
use sprag_core::{
    format::{self, FormatConfig},
    ids::{EndpointName, EntityName, SequenceNumber},
    run::Outgoing,
};
use sprag_endpoints::EndpointDirectory;
use sprag_store::Store;
use sprag_worker::outbox::delayed::{self, DelayedMessage};
use tracing::warn;

use crate::listings::ListingCursor;

/// Starts the cursors of [`list`].
pub(crate) const CURSOR_PREFIX: &str = "delayed-";

/// An endpoint that has delayed messages at some time. It may be another host's, or have been removed.
pub(crate) struct Sender<'a> {
    store: &'a dyn Store,
    endpoint: EndpointName,
    destinations: BTreeSet<EntityName>,
}

impl Sender<'_> {
    /// Whether the filter names this sender or its destination, which need not exist anywhere else.
    pub(crate) fn matches(&self, filter: &PlaceFilter) -> bool {
        match &filter.endpoint {
            Some(endpoint) => *endpoint == self.endpoint,
            None => filter.entity.as_ref().is_some_and(|entity| self.destinations.contains(entity)),
        }
    }
}

/// The senders to `entity`, or all of them.
pub(crate) async fn senders<'a>(
    directory: &'a EndpointDirectory,
    entity: Option<&EntityName>,
) -> Result<Vec<Sender<'a>>> {
    let mut senders = Vec::new();
    for store in directory.stores().iter() {
        for (endpoint, destinations) in delayed::senders(&**store).await? {
            if entity.is_none_or(|entity| destinations.contains(entity)) {
                senders.push(Sender { store: &**store, endpoint, destinations });
            }
        }
    }
    Ok(senders)
}

/// Lists sender by sender, each by due time.
pub(crate) async fn list(
    senders: &[Sender<'_>],
    filter: &PlaceFilter,
    mut from: ListingCursor,
    limit: usize,
) -> Result<view::Listing<view::ScheduledMessage>> {
    let mut items = Vec::new();
    for (index, Sender { store, endpoint, .. }) in senders.iter().enumerate().skip(from.place) {
        let mut after = from.within.take().max(filter.since.map(|since| delayed::sortable(since.0)));
        if filter.endpoint.as_ref().is_some_and(|wanted| wanted != endpoint) {
            continue;
        }
        loop {
            let mut page = delayed::scan(*store, endpoint, after.as_deref(), delayed::PAGE).await?;
            page.retain(|message| filter.until.is_none_or(|until| message.due_at < until.0));
            if page.is_empty() {
                break;
            }
            for message in page {
                let line = describe(endpoint, &message, filter);
                if line.is_some() && items.len() == limit {
                    let next = Some(format!("{CURSOR_PREFIX}{index}:{}", after.unwrap_or_default()));
                    return Ok(view::Listing { items, next });
                }
                items.extend(line);
                after = Some(message.key);
            }
        }
    }
    Ok(view::Listing::whole(items))
}

/// `None` if the filter excludes the message.
fn describe(endpoint: &EndpointName, delayed: &DelayedMessage, filter: &PlaceFilter) -> Option<view::ScheduledMessage> {
    let Outgoing { entity, message } = &delayed.outgoing;
    let decoded = format::decode(message, &FormatConfig::default());
    let mut types = decoded.event_types;
    types.push(message.event_type());
    let is_selected = filter.entity.as_ref().is_none_or(|wanted| wanted == entity)
        && (filter.session.is_none() || filter.session == message.session_id)
        && filter.event_type.as_ref().is_none_or(|wanted| types.contains(wanted));
    let position = || format!("{entity}#{}", delayed.number).into();
    is_selected.then(|| view::ScheduledMessage {
        entity: entity.clone(),
        endpoint: Some(endpoint.clone()),
        sequence_number: delayed.number,
        kind: "outgoing".to_owned(),
        event_id: decoded.event_id.unwrap_or_else(|| message.event_id(position)),
        message_id: message.message_id.clone(),
        event_type: types.swap_remove(0),
        session: message.session_id.clone(),
        attempt: None,
        timer: None,
        cancelled: false,
        is_internal: false,
        due_at: Some(delayed.due_at.into()),
        enqueued_at: delayed.created_at.into(),
    })
}

/// Returns the endpoint of the cancelled message, or `None` if the request is for a queue's scheduled message.
pub(crate) async fn cancel(
    directory: &EndpointDirectory,
    entity: &EntityName,
    number: SequenceNumber,
) -> Result<Option<EndpointName>> {
    if !delayed::is_number(number) && directory.transport_of(entity).await.is_ok() {
        return Ok(None);
    }
    let senders = senders(directory, Some(entity)).await?;
    if senders.is_empty() {
        return Ok(None);
    }
    let mut found = Vec::new();
    for sender in &senders {
        for key in delayed::find_number(sender.store, &sender.endpoint, entity, number).await? {
            found.push((sender, key));
        }
    }
    if found.len() > 1 {
        return Err(Error::Conflict(format!("several messages for {entity} have the number {number}")));
    }
    if let Some((sender, key)) = found.pop()
        && delayed::cancel(sender.store, &sender.endpoint, &key).await?
    {
        return Ok(Some(sender.endpoint.clone()));
    }
    Err(Error::NotFound(format!("{entity} has no delayed message {number}; it may have been sent or cancelled")))
}

/// Each sender's first message, if it is due.
pub(crate) async fn due(directory: &EndpointDirectory) -> Result<Vec<(EndpointName, DelayedMessage)>> {
    let mut due = Vec::new();
    for Sender { store, endpoint, .. } in senders(directory, None).await? {
        if let Some(first) = delayed::scan(store, &endpoint, None, 1).await?.pop()
            && first.due_at <= store.now().await?
        {
            due.push((endpoint, first));
        }
    }
    Ok(due)
}

/// Warns about the messages that this host will not send. `sinks` are its exchanges and Kafka topics.
pub(crate) async fn warn_about_stranded(directory: &EndpointDirectory, sinks: &BTreeSet<EntityName>) -> Result<()> {
    for Sender { store, endpoint, destinations } in senders(directory, None).await? {
        if directory.endpoint(&endpoint).is_err() {
            if !delayed::scan(store, &endpoint, None, 1).await?.is_empty() {
                warn!(
                    "endpoint {endpoint} has delayed messages, but is not in this host's configuration; unless \
                     another host serves it, restore it, or cancel them with `sprag scheduled`"
                );
            }
            continue;
        }
        for entity in destinations.difference(sinks) {
            let count = delayed::find(store, &endpoint, &|outgoing| outgoing.entity == *entity).await?.len();
            if count > 0 {
                warn!(
                    count,
                    "endpoint {endpoint} has delayed messages for {entity}, which is no longer in `exchanges` or \
                     `topics`; restore it, or cancel them with `sprag scheduled`"
                );
            }
        }
    }
    Ok(())
}
