//! Cursors and lookups that the listings share, and the listings of queued messages.

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use sprag_api::{Error, Page, Part, PeekFilter, PlaceFilter, Queues, Result, view};
use sprag_core::{
    ids::{EndpointName, EntityName, SequenceNumber},
    outcome::Outcome,
};
use sprag_store::query;
use sprag_transport::{Peeked, SCAN_LIMIT, Scan, Transport};

use super::{
    Host, convert,
    labels::{Label, Labeller},
};
use sprag_worker::config::EndpointConfig;

/// A listing over several places: the cursor says which place and, after a colon, where in it.
pub(super) struct Cursor {
    pub(super) place: usize,
    pub(super) within: Option<String>,
}

pub(super) fn cursor(page: &Page) -> Result<Cursor> {
    let Some(text) = &page.after else { return Ok(Cursor { place: 0, within: None }) };
    let wrong = || invalid_cursor(text);
    let (place, within) = text.split_once(':').ok_or_else(wrong)?;
    Ok(Cursor { place: place.parse().map_err(|_| wrong())?, within: (!within.is_empty()).then(|| within.to_owned()) })
}

fn number(within: Option<&str>) -> Result<i64> {
    within.map_or(Ok(0), |text| text.parse().map_err(|_| invalid_cursor(text)))
}

pub(super) fn invalid_cursor(text: &str) -> Error {
    Error::Invalid(format!("{text:?} is not a cursor of this listing"))
}

/// Asks one of the stores after another, or of the inboxes, and gives what fills the page.
macro_rules! across {
    ($stores:expr, $page:expr, $method:ident($($filter:expr),*), |$index:ident, $row:ident| $convert:expr) => {{
        let from = $crate::listings::cursor(&$page)?;
        let mut items = Vec::new();
        let mut next = None;
        let mut within = from.within;
        for ($index, store) in $stores.iter().enumerate().skip(from.place) {
            let left = $page.limit - u32::try_from(items.len()).unwrap_or($page.limit);
            if left == 0 {
                next = Some(format!("{}:", $index));
                break;
            }
            let page = query::Page { after: within.take(), limit: left.min(Page::MAX) };
            let listing = store.$method($($filter,)* &page).await?;
            items.extend(listing.items.into_iter().map(|$row| $convert));
            if let Some(inner) = listing.next {
                next = Some(format!("{}:{inner}", $index));
                break;
            }
        }
        Ok(view::Listing { items, next })
    }};
}
pub(super) use across;

/// The events that an id names, at least one: by event id, else by the id of a message that carried them, else by prefix.
pub(super) async fn find_all(
    host: &Host,
    id: &str,
    endpoint: Option<&EndpointName>,
) -> Result<Vec<(usize, query::EventRow)>> {
    if let Some(name) = endpoint {
        host.directory.endpoint(name)?;
    }
    let mut found = host.directory.stores().find_events(id).await?;
    found.retain(|(_, row)| endpoint.is_none_or(|name| row.endpoint == *name));
    if found.iter().any(|(_, row)| row.outcome.event_id.as_str() == id) {
        found.retain(|(_, row)| row.outcome.event_id.as_str() == id);
    }
    if found.is_empty() {
        found = find_by_prefix(host, id, endpoint).await?;
    }
    if found.is_empty() {
        let place = endpoint.map(|name| format!(" at endpoint {:?}", name.as_str())).unwrap_or_default();
        return Err(Error::NotFound(format!("there is no event {id:?}{place}")));
    }
    Ok(found)
}

/// Completes an abbreviated hash or UUID, among the newest [`query::EVENTS_READ`] events of each outcome.
///
/// Other ids are never completed: an action on a purged `order-1` must not reach `order-12`.
async fn find_by_prefix(
    host: &Host,
    prefix: &str,
    endpoint: Option<&EndpointName>,
) -> Result<Vec<(usize, query::EventRow)>> {
    const SHORTEST_PREFIX: usize = 8;
    const SHORTEST_ID: usize = 32;
    let is_hex = |text: &str| text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    let mut found = Vec::new();
    if !(SHORTEST_PREFIX..SHORTEST_ID).contains(&prefix.len()) || !is_hex(prefix) {
        return Ok(found);
    }
    for (index, store) in host.directory.stores().iter().enumerate() {
        for outcome in Outcome::ALL {
            let (endpoint, id_prefix) = (endpoint.cloned(), Some(prefix.to_owned()));
            let filter = query::EventFilter { endpoint, id_prefix, outcomes: vec![outcome], ..Default::default() };
            let rows = store.events(&filter, &query::Page::default()).await?.items;
            found.extend(rows.into_iter().map(|row| (index, row)));
        }
    }
    let ids: BTreeSet<&str> = found.iter().map(|(_, row)| row.outcome.event_id.as_str()).collect();
    if !ids.iter().any(|id| id.len() >= SHORTEST_ID && is_hex(id)) {
        return Ok(Vec::new());
    }
    if ids.len() > 1 {
        return Err(Error::Conflict(format!("several event ids start with {prefix:?}; give more of the id")));
    }
    Ok(found)
}

/// The one event that an id names (P29).
pub(super) async fn find(host: &Host, id: &str, endpoint: Option<&EndpointName>) -> Result<(usize, query::EventRow)> {
    let mut found = find_all(host, id, endpoint).await?;
    if found.len() > 1 {
        let mut choices: Vec<String> = found.iter().map(|(_, row)| row.endpoint.to_string()).collect();
        choices.sort();
        choices.dedup();
        if choices.len() == 1 {
            let ids = found.iter().map(|(_, row)| row.outcome.event_id.to_string()).collect::<Vec<_>>().join(", ");
            return Err(Error::Conflict(format!(
                "the message id {id:?} carried several events; name one of them: {ids}"
            )));
        }
        return Err(Error::Ambiguous { id: id.to_owned(), choices });
    }
    Ok(found.swap_remove(0))
}

/// An entity to look at, where it is, and the endpoint that reads it.
pub(super) struct Place<'h> {
    transport: &'h Arc<dyn Transport>,
    entity: EntityName,
    pub(super) endpoint: Option<&'h EndpointConfig>,
}

impl<'h> Place<'h> {
    fn of(endpoint: &'h EndpointConfig) -> Self {
        Self { transport: &endpoint.transport, entity: endpoint.source.clone(), endpoint: Some(endpoint) }
    }
}

/// The entities that a filter means: those of its endpoint, the one it names, or every endpoint's source. With `all`, every entity there is.
pub(super) async fn places<'h>(
    host: &'h Host,
    endpoint: Option<&EndpointName>,
    entity: Option<&EntityName>,
    all: bool,
) -> Result<Vec<Place<'h>>> {
    if let Some(name) = endpoint {
        let endpoint = host.directory.endpoint(name)?;
        if entity.is_some_and(|entity| *entity != endpoint.source) {
            return Ok(Vec::new());
        }
        return Ok(vec![Place::of(endpoint)]);
    }
    if let Some(entity) = entity {
        let place = match host.directory.reader_of(entity) {
            Some(endpoint) => Place::of(endpoint),
            None => {
                Place { transport: host.directory.transport_of(entity).await?, entity: entity.clone(), endpoint: None }
            }
        };
        return Ok(vec![place]);
    }
    let mut places: Vec<Place<'h>> = host.directory.endpoints().iter().map(Place::of).collect();
    if all {
        for transport in host.directory.transports() {
            for entity in transport.names().await? {
                let is_there = |place: &Place<'_>| place.entity == entity && Arc::ptr_eq(place.transport, transport);
                if !places.iter().any(is_there) {
                    places.push(Place { transport, entity, endpoint: None });
                }
            }
        }
        places.sort_by(|left, right| left.entity.cmp(&right.entity));
    }
    Ok(places)
}

/// The place, and the one beside it for what could not be forwarded.
fn with_transfers(place: Place<'_>) -> impl Iterator<Item = Place<'_>> {
    let letters = place.transport.transfer_dead_letters(&place.entity);
    let beside = letters.map(|entity| Place { entity, ..place });
    std::iter::once(place).chain(beside)
}

/// Whether a message is one of those that are asked for, by its type and by since when it is where it is.
fn takes(filter: &PlaceFilter, labeller: &Labeller<'_>, peeked: &Peeked) -> bool {
    let since = match peeked.part {
        sprag_transport::Part::Scheduled => peeked.message.scheduled_for,
        _ => peeked.moved_at,
    };
    let at = since.unwrap_or(peeked.enqueued_at);
    filter.event_type.as_ref().is_none_or(|wanted| labeller.has_type(peeked, wanted))
        && filter.since.is_none_or(|since| at >= since.0)
        && filter.until.is_none_or(|until| at < until.0)
}

/// How many messages are looked at together, at least, where some may be left out: they are in memory with their bodies.
const AT_ONCE: usize = 100;

/// A page of messages with their bodies ends with the one that reaches this size.
const MAX_PEEK_BYTES: usize = 16 << 20;

/// Messages of a part of several entities, in order of their numbers.
pub(super) async fn peek_places<T>(
    host: &Host,
    filter: &PlaceFilter,
    all: bool,
    part: Part,
    page: Page,
    max_body_bytes: usize,
    make: impl Fn(&EntityName, Option<&EndpointName>, Label, Peeked) -> Option<T>,
) -> Result<view::Listing<T>> {
    let from = cursor(&page)?;
    let limit = page.limit as usize;
    let (mut items, mut body_bytes) = (Vec::new(), 0);
    let mut start = number(from.within.as_deref())?;
    let is_narrow = filter.event_type.is_some() || filter.since.is_some() || filter.until.is_some();
    let mut places = places(host, filter.endpoint.as_ref(), filter.entity.as_ref(), all).await?;
    if all && part == Part::DeadLetters {
        places = places.into_iter().flat_map(with_transfers).collect();
    }
    for (place, at) in places.iter().enumerate().skip(from.place) {
        let Place { transport, entity, endpoint } = at;
        let mut labeller = Labeller::new(host, entity, *endpoint);
        let mut examined = 0;
        loop {
            let left = limit - items.len();
            if left == 0 || transport.metered().is_some() && examined >= SCAN_LIMIT {
                return Ok(view::Listing { items, next: Some(format!("{place}:{start}")) });
            }
            let many = if is_narrow { left.max(AT_ONCE) } else { left };
            let Scan { messages: mut peeked, resume_at, .. } = transport
                .peek_bounded(entity, convert::part(part), filter.session.as_ref(), SequenceNumber(start), many)
                .await?;
            // A local page also ends at a size limit. On a remote broker, another peek would cost credits.
            let whole = peeked.is_empty() || transport.metered().is_some() && peeked.len() < many;
            examined += peeked.len();
            peeked.sort_by_key(|message| message.sequence);
            for message in peeked {
                if items.len() == limit || body_bytes >= max_body_bytes {
                    return Ok(view::Listing { items, next: Some(format!("{place}:{start}")) });
                }
                start = message.sequence.0.saturating_add(1);
                if takes(filter, &labeller, &message) {
                    let label = labeller.label(&message).await;
                    body_bytes += message.message.body.len();
                    items.extend(make(entity, endpoint.map(|it| &it.name), label, message));
                }
            }
            if let Some(resume_at) = resume_at {
                return Ok(view::Listing { items, next: Some(format!("{place}:{resume_at}")) });
            }
            if whole {
                break;
            }
        }
        start = 0;
    }
    Ok(view::Listing { items, next: None })
}

/// Most parked messages of one session that are looked at in their order.
const MOST_IN_SESSION: usize = 100_000;

#[async_trait]
impl Queues for Host {
    async fn peek(&self, filter: PeekFilter, page: Page) -> Result<view::Listing<view::PeekedMessage>> {
        let PeekFilter { entity, part, session } = filter;
        let filter = PlaceFilter { entity: Some(entity), session, ..PlaceFilter::default() };
        peek_places(self, &filter, false, part, page, MAX_PEEK_BYTES, |entity, _, label, peeked| {
            Some(view::PeekedMessage {
                event_id: Some(label.event_id),
                event_type: Some(label.event_type),
                entity: entity.clone(),
                part,
                sequence_number: peeked.sequence,
                enqueued_at: peeked.enqueued_at.into(),
                due_at: peeked.message.scheduled_for.map(Into::into),
                delivery_count: peeked.delivery_count,
                message: self.masking.view(&peeked.message),
            })
        })
        .await
    }

    async fn parked(&self, filter: PlaceFilter, page: Page) -> Result<view::Listing<view::ParkedMessage>> {
        let line = |_: &EntityName, endpoint: Option<&EndpointName>, label: Label, peeked: Peeked| {
            Some(view::ParkedMessage {
                endpoint: endpoint?.clone(),
                session: peeked.message.session_id.clone(),
                position: peeked.parked_as,
                event_id: label.event_id,
                message_id: peeked.message.message_id.clone(),
                event_type: label.event_type,
                sequence_number: peeked.sequence,
                enqueued_at: peeked.enqueued_at.into(),
                parked_at: peeked.moved_at.map(Into::into),
            })
        };
        let places = places(self, filter.endpoint.as_ref(), filter.entity.as_ref(), false).await?;
        // A remote broker numbers copies as they are parked, so paging by sequence number keeps their order.
        if filter.session.is_none() || places.iter().any(|place| place.transport.metered().is_some()) {
            return peek_places(self, &filter, false, Part::Parked, page, usize::MAX, line).await;
        }
        // One session comes in parking order, which is not the order of numbers: page by position.
        let from = cursor(&page)?;
        let skip = usize::try_from(number(from.within.as_deref())?).unwrap_or(0);
        let mut items = Vec::new();
        let (mut position, end) = (0, skip.saturating_add(page.limit as usize));
        for at in places {
            let Place { transport, entity, endpoint } = &at;
            let mut labeller = Labeller::new(self, entity, *endpoint);
            let read = async |from| {
                let part = sprag_transport::Part::Parked;
                let page = transport.peek(entity, part, filter.session.as_ref(), from, MOST_IN_SESSION).await?;
                let next = page.iter().map(|it| SequenceNumber(it.sequence.0.saturating_add(1))).max();
                Ok::<_, Error>(next.map(|next| (page, next)))
            };
            // The bodies may not fit in memory together, so one pass finds the order and another reads the page's messages.
            let (mut order, mut from) = (Vec::new(), SequenceNumber(0));
            while let Some((page, next)) = read(from).await? {
                order.extend(
                    page.iter().filter(|it| takes(&filter, &labeller, it)).map(|it| (it.parked_as, it.sequence)),
                );
                from = next;
            }
            order.sort_unstable();
            let on_page = order.iter().take(end - position).skip(skip.saturating_sub(position));
            let (mut wanted, mut lines) = (BTreeSet::from_iter(on_page.map(|(_, sequence)| *sequence)), Vec::new());
            while let Some(first) = wanted.first().copied()
                && let Some((page, next)) = read(first).await?
            {
                for message in page.into_iter().filter(|it| wanted.contains(&it.sequence)) {
                    let label = labeller.label(&message).await;
                    lines.extend(line(entity, endpoint.map(|it| &it.name), label, message));
                }
                wanted = wanted.split_off(&next);
            }
            lines.sort_by_key(|it| (it.position, it.sequence_number));
            items.append(&mut lines);
            position += order.len();
            if position > end {
                return Ok(view::Listing { items, next: Some(format!("0:{end}")) });
            }
        }
        Ok(view::Listing::whole(items))
    }
}
