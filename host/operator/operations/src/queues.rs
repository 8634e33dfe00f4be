//! Lists the messages in queues.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use sprag_api::{Error, Page, Part, PeekFilter, PlaceFilter, Queues, Result, mask::workflows::is_answer, view};
use sprag_core::{
    ids::{EndpointName, EntityName, SequenceNumber},
    seal::Seal,
};
use sprag_endpoints::{DataMask, EndpointDirectory, MaskBudget, MessageMasking, caller_of};
use sprag_macros::async_trait;
use sprag_transport::{Peeked, SCAN_LIMIT, Scan, Transport};
use sprag_worker::config::EndpointConfig;

use crate::{
    convert,
    labels::{Label, Labeller},
    listings::{cursor, number},
};

/// An entity with its transport, and the endpoint that reads it.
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

/// The entities that a filter selects. Without a filter, these are the endpoints' sources or, with `all`, every entity.
pub(super) async fn places<'h>(
    directory: &'h EndpointDirectory,
    endpoint: Option<&EndpointName>,
    entity: Option<&EntityName>,
    all: bool,
) -> Result<Vec<Place<'h>>> {
    if let Some(name) = endpoint {
        let endpoint = directory.endpoint(name)?;
        if entity.is_some_and(|entity| *entity != endpoint.source) {
            return Ok(Vec::new());
        }
        return Ok(vec![Place::of(endpoint)]);
    }
    if let Some(entity) = entity {
        let place = match directory.reader_of(entity) {
            Some(endpoint) => Place::of(endpoint),
            None => Place { transport: directory.transport_of(entity).await?, entity: entity.clone(), endpoint: None },
        };
        return Ok(vec![place]);
    }
    let mut places: Vec<Place<'h>> = directory.endpoints().iter().map(Place::of).collect();
    if all {
        for transport in directory.transports() {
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

/// The entity, followed by its transfer dead-letter queue if it has one.
fn with_transfers(place: Place<'_>) -> impl Iterator<Item = Place<'_>> {
    let letters = place.transport.transfer_dead_letters(&place.entity);
    let transfers = letters.map(|entity| Place { entity, ..place });
    std::iter::once(place).chain(transfers)
}

/// Whether the message has the filter's type, and entered its part of the queue within the filter's period.
pub(super) fn matches_filter(filter: &PlaceFilter, labeller: &Labeller<'_>, peeked: &Peeked) -> bool {
    let since = match peeked.part {
        sprag_transport::Part::Scheduled => peeked.message.scheduled_for,
        _ => peeked.moved_at,
    };
    let at = since.unwrap_or(peeked.enqueued_at);
    filter.event_type.as_ref().is_none_or(|wanted| labeller.has_type(peeked, wanted))
        && filter.since.is_none_or(|since| at >= since.0)
        && filter.until.is_none_or(|until| at < until.0)
}

/// The smallest batch to peek when a filter may drop messages. A batch is in memory with its bodies.
const MIN_BATCH: usize = 100;

/// A page of messages with their bodies ends with the one that reaches this size.
const MAX_PEEK_BYTES: usize = 16 << 20;

/// The most parked messages of a session in one peek.
const MAX_PARKED_BATCH: usize = 100_000;

pub(crate) struct QueueService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) masking: MessageMasking,
    pub(crate) seal: Seal,
}

#[async_trait]
impl Queues for QueueService {
    async fn peek(&self, filter: PeekFilter, page: Page) -> Result<view::Listing<view::PeekedMessage>> {
        let PeekFilter { entity, part, session } = filter;
        let reader = self.directory.reader_of(&entity);
        let filter = PlaceFilter { entity: Some(entity), session, ..PlaceFilter::default() };
        let describe = |entity: &EntityName, _: Option<&EndpointName>, label: Label, peeked: Peeked| {
            let line = view::PeekedMessage {
                event_id: Some(label.event_id),
                event_type: Some(label.event_type),
                entity: entity.clone(),
                part,
                sequence_number: peeked.sequence,
                enqueued_at: peeked.enqueued_at.into(),
                due_at: peeked.message.scheduled_for.map(Into::into),
                delivery_count: peeked.delivery_count,
                message: self.masking.view(&peeked.message),
            };
            Some((line, caller_of(&peeked.message)))
        };
        let found = self.peek_places(&filter, false, part, page, MAX_PEEK_BYTES, describe).await?;
        let budget = &mut MaskBudget::for_listing();
        let mut listing = view::Listing { items: Vec::new(), next: found.next };
        for (mut line, caller) in found.items {
            if let Some(caller) = caller {
                DataMask::of_caller(&self.masking, &caller, budget).await?.mask_body(&mut line.message);
            }
            listing.items.push(line);
        }
        if let Some(endpoint) = reader {
            self.mask_answers(&endpoint.name, &mut listing.items, budget).await?;
        }
        Ok(listing)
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
        let places = places(&self.directory, filter.endpoint.as_ref(), filter.entity.as_ref(), false).await?;
        // A remote broker numbers copies as they are parked, so paging by sequence number keeps their order.
        if filter.session.is_none() || places.iter().any(|place| place.transport.metered().is_some()) {
            return self.peek_places(&filter, false, Part::Parked, page, usize::MAX, line).await;
        }
        // A session is listed in parking order, which differs from sequence order, so the cursor is a position.
        let from = cursor(&page)?;
        let skip = usize::try_from(number(from.within.as_deref())?).unwrap_or(0);
        let mut items = Vec::new();
        let mut position = 0;
        let end = skip.saturating_add(page.limit as usize);
        for at in places {
            let Place { transport, entity, endpoint } = &at;
            let mut labeller = Labeller::new(&self.seal, entity, *endpoint);
            let read = async |from| {
                let part = sprag_transport::Part::Parked;
                let page = transport.peek(entity, part, filter.session.as_ref(), from, MAX_PARKED_BATCH).await?;
                let next = page.iter().map(|it| SequenceNumber(it.sequence.0.saturating_add(1))).max();
                Ok::<_, Error>(next.map(|next| (page, next)))
            };
            // The bodies may not fit in memory together, so one pass finds the order and another reads the page.
            let mut order = Vec::new();
            let mut from = SequenceNumber(0);
            while let Some((page, next)) = read(from).await? {
                order.extend(
                    page.iter()
                        .filter(|it| matches_filter(&filter, &labeller, it))
                        .map(|it| (it.parked_as, it.sequence)),
                );
                from = next;
            }
            order.sort_unstable();
            let on_page = order.iter().take(end - position).skip(skip.saturating_sub(position));
            let mut wanted = BTreeSet::from_iter(on_page.map(|(_, sequence)| *sequence));
            let mut lines = Vec::new();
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

impl QueueService {
    async fn mask_answers(
        &self,
        endpoint: &EndpointName,
        messages: &mut [view::PeekedMessage],
        budget: &mut MaskBudget,
    ) -> Result<()> {
        let mut by_session = BTreeMap::<_, Vec<&mut view::MessageView>>::new();
        for peeked in messages {
            if peeked.event_id.as_ref().zip(peeked.event_type.as_ref()).is_some_and(|(id, name)| is_answer(id, name)) {
                by_session.entry(peeked.message.session.clone()).or_default().push(&mut peeked.message);
            }
        }
        for (session, answers) in by_session {
            let mask = DataMask::of_session(&self.masking, endpoint, session.as_ref(), budget).await?;
            answers.into_iter().for_each(|answer| mask.mask_body(answer));
        }
        Ok(())
    }

    /// Lists one part of each selected entity, by sequence number.
    pub(super) async fn peek_places<T>(
        &self,
        filter: &PlaceFilter,
        all: bool,
        part: Part,
        page: Page,
        max_body_bytes: usize,
        make: impl Fn(&EntityName, Option<&EndpointName>, Label, Peeked) -> Option<T>,
    ) -> Result<view::Listing<T>> {
        let from = cursor(&page)?;
        let limit = page.limit as usize;
        let mut items = Vec::new();
        let mut body_bytes = 0;
        let mut start = number(from.within.as_deref())?;
        let is_narrow = filter.event_type.is_some() || filter.since.is_some() || filter.until.is_some();
        let mut places = places(&self.directory, filter.endpoint.as_ref(), filter.entity.as_ref(), all).await?;
        if all && part == Part::DeadLetters {
            places = places.into_iter().flat_map(with_transfers).collect();
        }
        for (place, at) in places.iter().enumerate().skip(from.place) {
            let Place { transport, entity, endpoint } = at;
            let mut labeller = Labeller::new(&self.seal, entity, *endpoint);
            let mut examined = 0;
            loop {
                let left = limit - items.len();
                if left == 0 || transport.metered().is_some() && examined >= SCAN_LIMIT {
                    return Ok(view::Listing { items, next: Some(format!("{place}:{start}")) });
                }
                let count = if is_narrow { left.max(MIN_BATCH) } else { left };
                let Scan { messages: mut peeked, resume_at, .. } = transport
                    .peek_bounded(entity, convert::part(part), filter.session.as_ref(), SequenceNumber(start), count)
                    .await?;
                // A local page also ends at a size limit. On a remote broker, another peek would cost credits.
                let is_last = peeked.is_empty() || transport.metered().is_some() && peeked.len() < count;
                examined += peeked.len();
                peeked.sort_by_key(|message| message.sequence);
                for message in peeked {
                    if items.len() == limit || body_bytes >= max_body_bytes {
                        return Ok(view::Listing { items, next: Some(format!("{place}:{start}")) });
                    }
                    start = message.sequence.0.saturating_add(1);
                    if matches_filter(filter, &labeller, &message) {
                        let label = labeller.label(&message).await;
                        body_bytes += message.message.body.len();
                        items.extend(make(entity, endpoint.map(|it| &it.name), label, message));
                    }
                }
                if let Some(resume_at) = resume_at {
                    return Ok(view::Listing { items, next: Some(format!("{place}:{resume_at}")) });
                }
                if is_last {
                    break;
                }
            }
            start = 0;
        }
        Ok(view::Listing { items, next: None })
    }
}
