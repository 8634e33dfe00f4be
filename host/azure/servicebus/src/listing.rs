//! Listing messages, and replaying or removing dead letters.
//!
//! Dead letters of an entity are those
//! of its own dead-letter queue and those of its parked side (P24); the numbers of the latter are set apart by a bit that no number of a
//! queue reaches ([`OF_PARKED`]).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use sprag_core::{
    ids::{EntityName, SequenceNumber, SessionId},
    message::{Message, Origin, property},
};
use sprag_transport::{Error, Part, Peeked, Place, SCAN_LIMIT, Scan, Settlement};
use tokio::time::Instant;
use tracing::debug;

use crate::{
    address,
    browser::Browser,
    counts,
    fault::{Fault, condition},
    link::{Arrival, From, Link},
    management::Management,
    message::{Received, State},
    settle::{self, Hand},
    transport::Shared,
    way::Way,
};

/// Added to the number of a dead letter of the parked side. A queue's numbers have 48 bits; only partitioned entities use those above, and an
/// endpoint's queues are never partitioned (P21).
const OF_PARKED: i64 = 1 << 62;
/// How long a dead letter that was seen may take to come.
const DEAD_WAIT: Duration = Duration::from_secs(5);

/// Nothing, where the entity has no such side.
pub(crate) fn or_nothing<T: Default>(result: Result<T, Fault>) -> Result<T, Fault> {
    match result {
        Err(fault) if fault.is(condition::NOT_FOUND) => Ok(T::default()),
        other => other,
    }
}

fn peeked(received: Received, part: Part, way: &Way) -> Peeked {
    let parked_as = received.parked_as().filter(|_| part == Part::Parked);
    let mut message = received.message;
    way.read(&mut message);
    let mut text = |name: &str| match part {
        Part::DeadLetters => message.properties.remove(name).and_then(|value| value.as_str().map(str::to_owned)),
        _ => None,
    };
    let (reason, description) = (text(property::DEAD_LETTER_REASON), text(property::DEAD_LETTER_DESCRIPTION));
    Peeked {
        sequence: received.sequence,
        part,
        enqueued_at: received.enqueued_at,
        delivery_count: received.delivery_count,
        parked_as,
        // A copy is as old as its parking; when a message died is not told.
        moved_at: (part == Part::Parked).then_some(received.enqueued_at),
        dead_letter_reason: reason,
        dead_letter_description: description,
        id_assigned: received.id_assigned,
        message,
    }
}

/// Where messages of the endpoint that reads `source` can have been given up: there, among its parked ones (an endpoint without sessions has none),
/// or on the subscription that was to hand them on.
pub(crate) fn dead_letter_places(shared: &Shared, source: &EntityName) -> Vec<Place> {
    let kinds = |entity: &EntityName, is_optional: bool, is_transports: bool| {
        let place = |entity| Place { is_optional, ..Place::new(entity, Part::Active) };
        let transfer = Place { is_transports: true, ..place(address::transfer_dead_letters(entity)) };
        [Place { is_transports, ..place(address::dead_letters(entity)) }, transfer]
    };
    let parked = shared.parking(source).into_iter().flat_map(|parking| kinds(&parking, true, false));
    let ingress = shared.client.config.ingress.iter().filter(|(fed, _)| fed == source);
    let ingress = ingress.flat_map(|(_, subscription)| kinds(subscription, true, true));
    kinds(source, false, false).into_iter().chain(parked).chain(ingress).collect()
}

/// Selects up to `max` messages, examining at most `limit` in each queue.
#[derive(Clone, Copy)]
pub(crate) struct Query<'a> {
    pub(crate) part: Part,
    pub(crate) session: Option<&'a SessionId>,
    pub(crate) from: SequenceNumber,
    pub(crate) max: usize,
    pub(crate) limit: usize,
}

/// Runs a query on one queue or subqueue.
async fn collect(shared: &Shared, queue: &EntityName, way: &Way, query: Query<'_>) -> Result<Scan, Fault> {
    let Query { part, session, from, max, limit } = query;
    let browser = match part {
        Part::Active | Part::Parked => Browser::open(shared, queue, session).await?,
        // Topics and dead-letter queues have no sessions, and a scheduled message is not yet in its session.
        Part::Scheduled | Part::DeadLetters => Browser::unlocked(shared, queue, session),
    };
    let mut messages = Vec::new();
    let scanned = browser.scan(from, max, limit, |received| {
        let is_wanted = match part {
            Part::Active => received.state == State::Active,
            Part::Scheduled => received.state == State::Scheduled && way.leads_here(&received.message),
            Part::Parked | Part::DeadLetters => true,
        };
        messages.extend(is_wanted.then(|| peeked(received, part, way)));
        is_wanted
    });
    let resume_at = scanned.await?;
    Ok(Scan { messages, resume_at })
}

pub(crate) async fn scan(shared: &Shared, entity: &EntityName, query: Query<'_>) -> Result<Scan, Fault> {
    let way = shared.way_into(entity);
    match query.part {
        Part::Active if address::without_dead_letters(entity) != *entity => {
            let scan = collect(shared, entity, &way, Query { part: Part::DeadLetters, ..query }).await;
            // Some emulators cannot peek a transfer dead-letter queue. A count of zero also proves it empty.
            if scan.is_err() && counts::dead_letters(shared, entity, Duration::ZERO).await == Some(0) {
                return Ok(Scan::default());
            }
            scan
        }
        Part::Active => collect(shared, entity, &way, query).await,
        Part::Scheduled => {
            let way = shared.way(entity);
            let entry = way.entry(entity);
            let mut scan = collect(shared, &entry, &way, query).await?;
            // Scheduled messages lie among the backlog. The count can show that none is left to find.
            if scan.resume_at.is_some()
                && query.limit >= SCAN_LIMIT
                && let Some(counts) = counts::reported(shared, &entry, Duration::ZERO).await
                && counts.scheduled <= scan.messages.len() as u64
            {
                scan.resume_at = None;
            }
            Ok(scan)
        }
        Part::Parked => {
            Management::of(&shared.client, entity).exists().await?;
            let Some(parking) = shared.parking(entity) else { return Ok(Scan::default()) };
            let mut scan = or_nothing(collect(shared, &parking, &way, query).await)?;
            scan.messages.sort_by_key(|peeked| (peeked.parked_as, peeked.sequence));
            Ok(scan)
        }
        Part::DeadLetters => dead(shared, entity, &way, query).await,
    }
}

async fn dead(shared: &Shared, entity: &EntityName, way: &Way, query: Query<'_>) -> Result<Scan, Fault> {
    let mut scan = match query.from.0 < OF_PARKED {
        true => collect(shared, &address::dead_letters(entity), way, query).await?,
        false => Scan::default(),
    };
    if let Some(parking) = shared.parking(entity).filter(|_| scan.resume_at.is_none()) {
        let from = SequenceNumber(query.from.0.saturating_sub(OF_PARKED).max(0));
        let query = Query { from, max: query.max - scan.messages.len(), ..query };
        let rest = or_nothing(collect(shared, &address::dead_letters(&parking), way, query).await)?;
        let mark = |number: SequenceNumber| SequenceNumber(number.0.saturating_add(OF_PARKED));
        scan.messages.extend(rest.messages.into_iter().map(|it| Peeked { sequence: mark(it.sequence), ..it }));
        scan.resume_at = rest.resume_at.map(mark);
    }
    Ok(scan)
}

/// The message without what a broker writes into a dead letter.
fn without_death(mut message: Message) -> Message {
    for name in [property::DEAD_LETTER_REASON, property::DEAD_LETTER_DESCRIPTION] {
        message.properties.remove(name);
    }
    if let Some(rare) = message.rare.as_mut() {
        rare.dead_letter_source = None;
    }
    message.rare = message.rare.filter(|rare| **rare != Default::default());
    message
}

/// How dead letters are ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ended {
    /// Sent anew to where they came from.
    Replayed,
    Removed,
}

/// Received, sent anew where they are replayed, completed; what was not meant goes back uncounted. Between the last two a crash leaves both, under
/// one id.
pub(crate) async fn end_dead_letters(
    shared: &Arc<Shared>,
    entity: &EntityName,
    sequences: &[SequenceNumber],
    how: Ended,
) -> Result<u64, Error> {
    let (beside, own): (BTreeSet<i64>, BTreeSet<i64>) =
        sequences.iter().map(|number| number.0).partition(|number| *number >= OF_PARKED);
    let beside = beside.into_iter().map(|number| number - OF_PARKED).collect();
    let way = shared.way(entity);
    let entry = (how == Ended::Replayed).then(|| way.entry(entity));
    let again = |message| shared.aliased(entity, way.again(message, Origin::Main));
    let own = end_from(shared, entity, own, entry, again).await;
    let own = own.map_err(|fault| fault.about(entity))?;
    let parked = way.parked(entity);
    let entry = (how == Ended::Replayed).then(|| way.parked_entry(entity));
    let again = |message| way.again(message, Origin::Parked);
    let beside = end_from(shared, &parked, beside, entry, again).await;
    Ok(own + beside.map_err(|fault| fault.about(&parked))?)
}

async fn end_from(
    shared: &Arc<Shared>,
    entity: &EntityName,
    wanted: BTreeSet<i64>,
    entry: Option<EntityName>,
    again: impl Fn(Message) -> Message + Send,
) -> Result<u64, Fault> {
    let Some(first) = wanted.first() else { return Ok(0) };
    let place = address::dead_letters(entity);
    let mut there = BTreeSet::new();
    let (first, last) = (*first, *wanted.last().expect("there is a first one"));
    let seen = Browser::unlocked(shared, &place, None).scan(SequenceNumber(first), 1, usize::MAX, |received| {
        if wanted.contains(&received.sequence.0) {
            there.insert(received.sequence.0);
        }
        received.sequence.0 >= last
    });
    or_nothing(seen.await)?;
    if there.is_empty() {
        return Ok(0);
    }
    let link = Arc::new(Link::open(&shared.client, &address::path(&place), From::Plain).await?);
    let hand = |arrival: Arrival| Hand { arrival, link: Arc::clone(&link), origin: Origin::Main };
    let mut aside = Vec::new();
    let mut ended = 0;
    let result = async {
        while !there.is_empty() {
            let Some(arrival) = link.receive(Instant::now() + DEAD_WAIT).await? else { break };
            if !there.remove(&arrival.received.sequence.0) {
                aside.push(arrival);
                continue;
            }
            if let Some(entry) = &entry {
                let message = again(without_death(arrival.received.message.clone()));
                shared.put(entry, &[message]).await?;
            }
            settle::settle(&place, &hand(arrival), Settlement::Complete).await?;
            ended += 1;
        }
        Ok(ended)
    };
    let result = result.await;
    for arrival in aside {
        if let Err(fault) = settle::settle(&place, &hand(arrival), Settlement::Release).await {
            debug!(%place, %fault, "cannot release a dead letter; its lock will expire");
        }
    }
    link.close().await;
    result
}
