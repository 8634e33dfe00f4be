//! Everything that only reads.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use sprag_api::{AuditFilter, Error, EventFilter, InboxFilter, OutboxFilter, Page, Part, PlaceFilter, Result, view};
use sprag_core::{
    ids::{EndpointName, EntityName, SequenceNumber, SessionId},
    time::Timestamp,
};
use sprag_store::query;
use sprag_transport::{Peeked, SCAN_LIMIT, Scan, Transport};

use super::{
    Host, convert,
    labels::{Label, Labeller},
};
use sprag_worker::config::{EndpointConfig, InboxConfig};

/// A listing over several places: the cursor says which place and, after a colon, where in it.
pub(super) struct Cursor {
    pub(super) place: usize,
    pub(super) within: Option<String>,
}

pub(super) fn cursor(page: &Page) -> Result<Cursor> {
    let Some(text) = &page.after else { return Ok(Cursor { place: 0, within: None }) };
    let wrong = || Error::Invalid(format!("{text:?} is not a cursor of this listing"));
    let (place, within) = text.split_once(':').ok_or_else(wrong)?;
    Ok(Cursor { place: place.parse().map_err(|_| wrong())?, within: (!within.is_empty()).then(|| within.to_owned()) })
}

fn number(within: Option<&str>) -> Result<i64> {
    match within {
        None => Ok(0),
        Some(text) => text.parse().map_err(|_| Error::Invalid(format!("{text:?} is not a cursor of this listing"))),
    }
}

/// Asks one of the stores after another, or of the inboxes, and gives what fills the page.
macro_rules! across {
    ($stores:expr, $page:expr, $method:ident($($filter:expr),*), |$index:ident, $row:ident| $convert:expr) => {{
        let from = cursor(&$page)?;
        let mut items = Vec::new();
        let mut next = None;
        let mut within = from.within;
        for ($index, store) in $stores.iter().enumerate().skip(from.place) {
            let left = $page.limit - u32::try_from(items.len()).unwrap_or($page.limit);
            if left == 0 {
                next = Some(format!("{}:", $index));
                break;
            }
            let page = convert::store_page(&Page { after: within.take(), limit: left });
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

/// Leads the cursors of a search that has begun with the events of exactly the id that was given. The parts that follow leave them out.
const TOLD: char = '~';

pub(super) async fn events(host: &Host, filter: EventFilter, page: Page) -> Result<view::Listing<view::Event>> {
    if let Some(name) = &filter.endpoint {
        host.endpoint(name)?;
    }
    let Some(id) = filter.id_prefix.as_deref().filter(|id| !id.is_empty()) else {
        return listed(host, &filter, page).await;
    };
    let (mut page, mut is_told) = (page, false);
    if let Some(after) = page.after.as_deref().and_then(|after| after.strip_prefix(TOLD)) {
        (page, is_told) = (Page { after: Some(after.to_owned()), ..page }, true);
    }
    let mut items = Vec::new();
    // No index is in the order of ids. Who gives a whole one has its event at once, however many there are to look through for others.
    if page.after.is_none() {
        items = named(host, &filter, id).await?;
        is_told = (1..=page.limit as usize).contains(&items.len());
    }
    if !is_told {
        return listed(host, &filter, page).await;
    }
    page.limit -= u32::try_from(items.len()).unwrap_or(page.limit);
    if page.limit == 0 {
        return Ok(view::Listing { items, next: Some(format!("{TOLD}0:")) });
    }
    let others = listed(host, &filter, page).await?;
    items.extend(others.items.into_iter().filter(|event| event.event_id.as_str() != id));
    Ok(view::Listing { items, next: others.next.map(|next| format!("{TOLD}{next}")) })
}

async fn listed(host: &Host, filter: &query::EventFilter, page: Page) -> Result<view::Listing<view::Event>> {
    across!(host.stores, page, events(filter), |_index, row| convert::event(row))
}

/// The events of exactly this id that the filter lets through, the newest change first.
async fn named(host: &Host, filter: &query::EventFilter, id: &str) -> Result<Vec<view::Event>> {
    let mut found = Vec::new();
    for store in &host.stores {
        let rows = store.find_events(id).await?;
        found.extend(rows.into_iter().filter(|row| row.outcome.event_id.as_str() == id && filter.takes(row)));
    }
    found.sort_by_key(|row| std::cmp::Reverse(row.outcome.at));
    Ok(found.into_iter().map(convert::event).collect())
}

pub(super) async fn inbox(host: &Host, filter: InboxFilter, page: Page) -> Result<view::Listing<view::InboxLine>> {
    // What of an endpoint was recorded in another place before is not asked by its deliveries either.
    let inboxes = match &filter.endpoint {
        Some(name) => vec![host.endpoint(name)?.inbox_at.clone()],
        None => host.inboxes.clone(),
    };
    across!(inboxes, page, list(&filter), |_index, row| convert::inbox(row))
}

pub(super) async fn audit(host: &Host, filter: AuditFilter, page: Page) -> Result<view::Listing<view::AuditLine>> {
    across!(host.stores, page, audit(&filter), |index, row| {
        let id = host.public_id(index, row.id);
        convert::audit(row, id)
    })
}

/// What has not left is little, or there is trouble: it is looked through, and needs no index.
pub(super) async fn outbox(host: &Host, filter: OutboxFilter, page: Page) -> Result<view::Listing<view::OutboxLine>> {
    if let Some(name) = &filter.endpoint {
        host.endpoint(name)?;
    }
    let takes = |row: &query::OutboxListRow| {
        filter.endpoint.as_ref().is_none_or(|endpoint| *endpoint == row.endpoint)
            && (filter.session.is_none() || filter.session == row.session)
            && filter.since.is_none_or(|since| row.created_at >= since)
            && filter.until.is_none_or(|until| row.created_at < until)
            && (row.poison || !filter.poison)
    };
    let Cursor { place, mut within } = cursor(&page)?;
    let mut items = Vec::new();
    for (index, store) in host.stores.iter().enumerate().skip(place) {
        let mut after = within.take();
        loop {
            let part = query::Page { after: after.clone(), limit: Page::MAX };
            let listing = store.outbox(&part).await?;
            for row in listing.items {
                if items.len() == page.limit as usize {
                    return Ok(view::Listing { items, next: Some(format!("{index}:{}", after.unwrap_or_default())) });
                }
                after = Some(row.id.to_string());
                if takes(&row) {
                    let id = host.public_id(index, row.id);
                    items.push(convert::outbox(row, id));
                }
            }
            if listing.next.is_none() {
                break;
            }
        }
    }
    Ok(view::Listing { items, next: None })
}

/// The cursor is the count and the key of the last group.
pub(super) async fn groups(host: &Host, filter: EventFilter, page: Page) -> Result<view::Listing<view::Group>> {
    let wrong = |text: &String| Error::Invalid(format!("{text:?} is not a cursor of this listing"));
    let place = |text: &String| {
        text.split_once(':').and_then(|(count, key)| Some((count.parse::<u64>().ok()?, key.to_owned())))
    };
    let after: Option<(u64, String)> =
        page.after.as_ref().map(|text| place(text).ok_or_else(|| wrong(text))).transpose()?;
    let mut groups = Vec::new();
    for store in &host.stores {
        groups.extend(store.failure_groups(&filter).await?.into_iter().map(convert::group));
    }
    groups.sort_by(|left, right| right.count.cmp(&left.count).then_with(|| left.key.cmp(&right.key)));
    groups.retain(|group| {
        after.as_ref().is_none_or(|(count, key)| group.count < *count || (group.count == *count && group.key > *key))
    });
    let more = groups.len() > page.limit as usize;
    groups.truncate(page.limit as usize);
    let next = groups.last().filter(|_| more).map(|last| format!("{}:{}", last.count, last.key));
    Ok(view::Listing { items: groups, next })
}

/// The one event that an id names (P29): by event id first, else by the id of a message that carried it.
pub(super) async fn find(host: &Host, id: &str, endpoint: Option<&EndpointName>) -> Result<(usize, query::EventRow)> {
    if let Some(name) = endpoint {
        host.endpoint(name)?;
    }
    let mut found = Vec::new();
    for (index, store) in host.stores.iter().enumerate() {
        let rows = store.find_events(id).await?;
        found.extend(
            rows.into_iter().filter(|row| endpoint.is_none_or(|name| row.endpoint == *name)).map(|row| (index, row)),
        );
    }
    if found.iter().any(|(_, row)| row.outcome.event_id.as_str() == id) {
        found.retain(|(_, row)| row.outcome.event_id.as_str() == id);
    }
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
    found.pop().ok_or_else(|| {
        let place = endpoint.map(|name| format!(" at endpoint {:?}", name.as_str())).unwrap_or_default();
        Error::NotFound(format!("there is no event {id:?}{place}"))
    })
}

/// An entity to look at, where it is, and the endpoint that reads it.
pub(super) struct Place<'h> {
    transport: &'h Arc<dyn Transport>,
    entity: EntityName,
    pub(super) endpoint: Option<EndpointName>,
}

impl<'h> Place<'h> {
    fn labeller<'a>(&'a self, host: &'a Host) -> Result<Labeller<'a>> {
        let endpoint = self.endpoint.as_ref().map(|name| host.endpoint(name)).transpose()?;
        Ok(Labeller::new(host, &self.entity, endpoint))
    }

    fn of(endpoint: &'h EndpointConfig) -> Self {
        Self { transport: &endpoint.transport, entity: endpoint.source.clone(), endpoint: Some(endpoint.name.clone()) }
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
        let endpoint = host.endpoint(name)?;
        if entity.is_some_and(|entity| *entity != endpoint.source) {
            return Ok(Vec::new());
        }
        return Ok(vec![Place::of(endpoint)]);
    }
    if let Some(entity) = entity {
        let place = match host.reader_of(entity) {
            Some(endpoint) => Place::of(endpoint),
            None => Place { transport: host.transport_of(entity).await?, entity: entity.clone(), endpoint: None },
        };
        return Ok(vec![place]);
    }
    let mut places: Vec<Place<'h>> = host.config.endpoints.iter().map(Place::of).collect();
    if all {
        for transport in &host.config.transports {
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
    let beside = letters.map(|entity| Place { entity, endpoint: place.endpoint.clone(), ..place });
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
        && filter.since.is_none_or(|since| at >= since)
        && filter.until.is_none_or(|until| at < until)
}

/// How many messages are looked at together, at least, where some may be left out: they are in memory with their bodies.
const AT_ONCE: usize = 100;

/// A page of messages with their bodies ends with the one that reaches this size.
const MAX_PEEK_BYTES: usize = 16 << 20;

/// Messages of a part of several entities, in order of their numbers.
async fn peek_places<T>(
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
        let mut labeller = at.labeller(host)?;
        let mut examined = 0;
        loop {
            let left = limit - items.len();
            if left == 0 || transport.metered().is_some() && examined >= SCAN_LIMIT {
                return Ok(view::Listing { items, next: Some(format!("{place}:{start}")) });
            }
            let many = if is_narrow { left.max(AT_ONCE) } else { left };
            let Scan { messages: mut peeked, resume_at } = transport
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
                    items.extend(make(entity, endpoint.as_ref(), label, message));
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

pub(super) async fn parked(
    host: &Host,
    filter: &PlaceFilter,
    page: Page,
) -> Result<view::Listing<view::ParkedMessage>> {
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
    let places = places(host, filter.endpoint.as_ref(), filter.entity.as_ref(), false).await?;
    // A remote broker numbers copies as they are parked, so paging by sequence number keeps their order.
    if filter.session.is_none() || places.iter().any(|place| place.transport.metered().is_some()) {
        return peek_places(host, filter, false, Part::Parked, page, usize::MAX, line).await;
    }
    // One session comes in parking order, which is not the order of numbers: page by position.
    let from = cursor(&page)?;
    let skip = usize::try_from(number(from.within.as_deref())?).unwrap_or(0);
    let mut items = Vec::new();
    let (mut position, end) = (0, skip.saturating_add(page.limit as usize));
    for at in places {
        let Place { transport, entity, endpoint } = &at;
        let mut labeller = at.labeller(host)?;
        let read = async |from| {
            let part = sprag_transport::Part::Parked;
            let page = transport.peek(entity, part, filter.session.as_ref(), from, MOST_IN_SESSION).await?;
            let next = page.iter().map(|it| SequenceNumber(it.sequence.0.saturating_add(1))).max();
            Ok::<_, Error>(next.map(|next| (page, next)))
        };
        // The bodies may not fit in memory together, so one pass finds the order and another reads the page's messages.
        let (mut order, mut from) = (Vec::new(), SequenceNumber(0));
        while let Some((page, next)) = read(from).await? {
            order.extend(page.iter().filter(|it| takes(filter, &labeller, it)).map(|it| (it.parked_as, it.sequence)));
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
                lines.extend(line(entity, endpoint.as_ref(), label, message));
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

pub(super) async fn scheduled(
    host: &Host,
    filter: &PlaceFilter,
    page: Page,
) -> Result<view::Listing<view::ScheduledMessage>> {
    peek_places(host, filter, true, Part::Scheduled, page, usize::MAX, |entity, endpoint, label, peeked| {
        Some(view::ScheduledMessage {
            entity: entity.clone(),
            endpoint: endpoint.cloned(),
            sequence_number: peeked.sequence,
            kind: convert::scheduled_kind(&peeked.message).to_owned(),
            event_id: label.event_id,
            message_id: peeked.message.message_id.clone(),
            event_type: label.event_type,
            session: peeked.message.session_id.clone(),
            attempt: convert::attempt(&peeked.message),
            due_at: peeked.message.scheduled_for.map(Into::into),
            enqueued_at: peeked.enqueued_at.into(),
        })
    })
    .await
}

pub(super) async fn dead_letters(
    host: &Host,
    filter: &PlaceFilter,
    page: Page,
) -> Result<view::Listing<view::DeadLetter>> {
    peek_places(host, filter, true, Part::DeadLetters, page, usize::MAX, |entity, endpoint, label, peeked| {
        Some(view::DeadLetter {
            entity: entity.clone(),
            endpoint: endpoint.cloned(),
            sequence_number: peeked.sequence,
            event_id: label.event_id,
            message_id: peeked.message.message_id.clone(),
            event_type: label.event_type,
            session: peeked.message.session_id.clone(),
            reason: peeked.dead_letter_reason,
            description: peeked.dead_letter_description,
            delivery_count: peeked.delivery_count,
            enqueued_at: peeked.enqueued_at.into(),
            dead_at: peeked.moved_at.map(Into::into),
        })
    })
    .await
}

pub(super) async fn peek(
    host: &Host,
    entity: &EntityName,
    part: Part,
    session: Option<&SessionId>,
    page: Page,
) -> Result<view::Listing<view::PeekedMessage>> {
    let filter = PlaceFilter { entity: Some(entity.clone()), session: session.cloned(), ..PlaceFilter::default() };
    peek_places(host, &filter, false, part, page, MAX_PEEK_BYTES, |entity, _, label, peeked| {
        Some(view::PeekedMessage {
            event_id: Some(label.event_id),
            event_type: Some(label.event_type),
            entity: entity.clone(),
            part,
            sequence_number: peeked.sequence,
            enqueued_at: peeked.enqueued_at.into(),
            due_at: peeked.message.scheduled_for.map(Into::into),
            delivery_count: peeked.delivery_count,
            message: host.view_of(&peeked.message),
        })
    })
    .await
}

pub(super) async fn endpoints(host: &Host) -> Result<view::Listing<view::Endpoint>> {
    let mut items = Vec::with_capacity(host.config.endpoints.len());
    for endpoint in &host.config.endpoints {
        items.push(self::endpoint(host, endpoint).await);
    }
    Ok(view::Listing::whole(items))
}

/// What is known of it, whether or not its source answers.
pub(super) async fn endpoint(host: &Host, endpoint: &EndpointConfig) -> view::Endpoint {
    let described = endpoint.transport.depth(&endpoint.source).await;
    let (state, mut reasons) = super::intake::state(host, endpoint);
    let depth = described.map_err(|error| reasons.push(format!("cannot count its messages: {error}"))).ok();
    let depth = depth.as_ref();
    reasons.extend(depth.and_then(|depth| depth.caveat.clone()));
    let info = depth.map(|depth| &depth.info);
    let requires_session = match info {
        Some(info) => Some(info.requires_session),
        None => endpoint.engine.settings().await.ok().map(|settings| settings.requires_session),
    };
    view::Endpoint {
        endpoint: endpoint.name.clone(),
        source: endpoint.source.clone(),
        state: state.to_owned(),
        reasons,
        requires_session,
        concurrency: u32::try_from(endpoint.concurrency).unwrap_or(u32::MAX),
        handlers: host.config.listing.of_endpoint(&endpoint.name),
        inbox: endpoint.inbox.as_ref().map(|inbox| mode(endpoint, inbox).to_owned()),
        active: info.map(|info| info.active),
        scheduled: info.map(|info| info.scheduled),
        parked: info.map(|info| info.parked),
        dead_letters: info.map(|info| info.dead_letters),
        oldest_parked_at: depth.and_then(|depth| depth.oldest_parked_at).map(Into::into),
    }
}

/// How long a check may take before it counts as failed.
const CHECK: Duration = Duration::from_secs(5);

pub(super) async fn health(host: &Host) -> view::Health {
    let mut checks = Vec::new();
    let mut note = |name: String, reason: Option<String>| {
        checks.push(view::HealthCheck { name, ok: reason.is_none(), needed: true, reason });
    };
    let late = || Some(format!("no response within {} s", CHECK.as_secs()));
    for endpoint in &host.config.endpoints {
        note(
            format!("source {}", endpoint.source),
            match tokio::time::timeout(CHECK, endpoint.transport.settings(&endpoint.source)).await {
                Ok(Ok(_)) => None,
                Ok(Err(error)) => Some(error.to_string()),
                Err(_) => late(),
            },
        );
    }
    let names: BTreeSet<_> =
        host.stores.iter().map(|it| &it.name).chain(host.inboxes.iter().map(|it| &it.name)).collect();
    for name in names {
        note(
            format!("store {name}"),
            match tokio::time::timeout(CHECK, ask_store(host, name)).await {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some(error.to_string()),
                Err(_) => late(),
            },
        );
    }
    for endpoint in &host.config.endpoints {
        let reason = (!host.config.handlers.is_ready(&endpoint.name)).then(|| {
            let reasons = host.config.listing.reasons(&endpoint.name);
            if reasons.is_empty() { "its handlers are not loaded".to_owned() } else { reasons.join("; ") }
        });
        note(format!("endpoint {}", endpoint.name), reason);
    }
    // Somebody wants it so, or it ends by itself: no reason to take the host out of service.
    checks.extend(host.config.endpoints.iter().map(|endpoint| {
        let reason = super::intake::closed(endpoint).map(|(_, reason)| reason);
        view::HealthCheck { name: format!("intake {}", endpoint.name), ok: reason.is_none(), needed: false, reason }
    }));
    checks.extend(host.config.endpoints.iter().filter_map(|endpoint| purge(host, endpoint)));
    checks.extend(host.config.endpoints.iter().filter_map(|endpoint| outbox_check(host, endpoint)));
    checks.extend(host.cluster.as_ref().map(|cluster| cluster.health()));
    checks.extend(super::entities::checks(host).await);
    checks.extend((host.config.beside)());
    let report = host.report.lock().clone();
    checks.extend(report.checks);
    view::Health { stalls: report.stalls, clock_skew_ms: host.engine_skew().0, ..view::Health::of(checks) }
}

/// Whether what endpoints keep there can be read: a row at most of their records, and of their inboxes what any delivery asks.
async fn ask_store(host: &Host, name: &str) -> std::result::Result<(), sprag_store::Error> {
    if let Some(store) = host.stores.iter().find(|store| *store.name == *name) {
        store.outbox(&query::Page { after: None, limit: 1 }).await?;
    }
    if let Some(inbox) = host.inboxes.iter().find(|inbox| *inbox.name == *name) {
        inbox.recorded(&[("readyz".into(), "readyz".into())]).await?;
    }
    Ok(())
}

/// Whether old records of the endpoint's inbox go. What stays costs room, so the host is ready without. None: this host deletes none.
fn purge(host: &Host, endpoint: &EndpointConfig) -> Option<view::HealthCheck> {
    let interval = endpoint.inbox.as_ref()?.cleanup_interval;
    let counters = host.config.rates.counters(&endpoint.name);
    let done_at = Some(counters.purged_at.load(Relaxed)).filter(|at| *at != 0).map(Timestamp)?;
    // Late by a whole interval, and the minute that it may take: it has failed, or found no end.
    let is_late = (host.config.clock)() > done_at.after(2 * interval + Duration::from_secs(60));
    let reason = is_late.then(|| {
        let failed = counters.purge_errors.load(Relaxed);
        format!("expired records were last purged at {done_at}; {failed} purges failed, see the log")
    });
    Some(view::HealthCheck { name: format!("purge {}", endpoint.name), ok: reason.is_none(), needed: false, reason })
}

/// Whether messages of the endpoint wait for an operator, and those of their sessions behind them. None: nobody has looked yet.
fn outbox_check(host: &Host, endpoint: &EndpointConfig) -> Option<view::HealthCheck> {
    let poison = host.config.rates.counters(&endpoint.name).outbox_poison.load(Relaxed);
    let reason = (poison > 0).then(|| {
        format!("poison messages that block their sessions' later sends: {poison}; see `sprag outbox --poison`")
    });
    let name = format!("outbox {}", endpoint.name);
    (poison >= 0).then(|| view::HealthCheck { name, ok: reason.is_none(), needed: false, reason })
}

/// The mode of an endpoint's inbox, as configuration names it.
fn mode(endpoint: &EndpointConfig, inbox: &InboxConfig) -> &'static str {
    match (inbox.lease, &endpoint.sql) {
        (Some(_), _) => "lease",
        (None, Some(_)) => "transaction",
        (None, None) => "record",
    }
}
