//! Finds, replays and removes dead letters. An entity's dead letters include those of its parking entity (P24).

use std::{collections::BTreeSet, time::Duration};

use sprag_core::{
    ids::{EntityName, SequenceNumber},
    message::{Message, Origin, property},
};
use sprag_transport::{Error, Part, Place, Settlement};
use tokio::time::Instant;
use tracing::debug;

use super::browser::{Browser, or_nothing};
use crate::{
    address,
    fault::{Fault, ForEntity as _},
    links::receive::{ReceiveLink, Scope},
    sessions::{namespace::Namespace, settlement::settle},
};

/// Added to the sequence number of a parking entity's dead letter. Sequence numbers have 48 bits, except in partitioned
/// entities, which endpoints never use (P21).
pub(super) const PARKED_OFFSET: i64 = 1 << 62;
/// How long a peeked dead letter may take to arrive.
const ARRIVAL_WAIT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Replay,
    Remove,
}

/// The dead-letter queues of a source, of its parking entity, and of the subscriptions that forward to it.
pub(super) fn places(namespace: &Namespace, source: &EntityName) -> Vec<Place> {
    let queues = |entity: &EntityName, is_optional: bool, is_transports: bool| {
        let place = |entity| Place { is_optional, ..Place::new(entity, Part::Active) };
        let transfer = Place { is_transports: true, ..place(address::transfer_dead_letters(entity)) };
        [Place { is_transports, ..place(address::dead_letters(entity)) }, transfer]
    };
    let parked = namespace.parking(source).into_iter().flat_map(|parking| queues(&parking, true, false));
    let ingress = namespace.client.config.ingress.iter().filter(|(fed, _)| fed == source);
    let ingress = ingress.flat_map(|(_, subscription)| queues(subscription, true, true));
    queues(source, false, false).into_iter().chain(parked).chain(ingress).collect()
}

/// Returns how many were found. A replay sends before it completes, so a crash in between leaves both under one id.
pub(super) async fn apply(
    namespace: &Namespace,
    entity: &EntityName,
    sequences: &[SequenceNumber],
    action: Action,
) -> Result<u64, Error> {
    let (parked, main): (BTreeSet<_>, _) = sequences.iter().map(|it| it.0).partition(|it| *it >= PARKED_OFFSET);
    let parked = parked.into_iter().map(|number| number - PARKED_OFFSET).collect();
    let (route, is_replay) = (namespace.route(entity), action == Action::Replay);

    let prepare = |message| namespace.aliased(entity, route.replay(message, Origin::Main));
    let entry = is_replay.then(|| route.entry(entity));
    let from_main = take(namespace, entity, main, entry, prepare).await.for_entity(entity)?;

    let prepare = |message| route.replay(message, Origin::Parked);
    let (parking, entry) = (route.parked(entity), is_replay.then(|| route.parked_entry(entity)));
    Ok(from_main + take(namespace, &parking, parked, entry, prepare).await.for_entity(&parking)?)
}

/// Completes the wanted dead letters of one entity, after sending each to `entry` if that is set. Dead letters can only
/// be received in order, so the others are locked meanwhile and then released.
async fn take(
    namespace: &Namespace,
    entity: &EntityName,
    wanted: BTreeSet<i64>,
    entry: Option<EntityName>,
    prepare: impl Fn(Message) -> Message + Send + Sync,
) -> Result<u64, Fault> {
    let (Some(&first), Some(&last)) = (wanted.first(), wanted.last()) else { return Ok(0) };
    let (queue, mut present) = (address::dead_letters(entity), BTreeSet::new());
    let scanned = Browser::unlocked(namespace, &queue, None).scan(SequenceNumber(first), 1, usize::MAX, |received| {
        present.extend(wanted.get(&received.sequence.0).copied());
        received.sequence.0 >= last
    });
    or_nothing(scanned.await)?;
    if present.is_empty() {
        return Ok(0);
    }
    let link = ReceiveLink::open(&namespace.client, &queue, Scope::Plain).await?;
    let (mut others, mut taken) = (Vec::new(), 0);
    let result = async {
        while !present.is_empty() {
            let Some(arrival) = link.receive(Instant::now() + ARRIVAL_WAIT).await? else { break };
            if !present.remove(&arrival.received.sequence.0) {
                others.push(arrival);
                continue;
            }
            if let Some(entry) = &entry {
                let message = prepare(without_dead_letter_fields(arrival.received.message.clone()));
                namespace.client.send(entry, &[message]).await?;
            }
            settle(&link, arrival, Settlement::Complete).await?;
            taken += 1;
        }
        Ok(taken)
    };
    let result = result.await;
    for arrival in others {
        if let Err(fault) = settle(&link, arrival, Settlement::Release).await {
            debug!(%queue, %fault, "cannot release a dead letter; its lock will expire");
        }
    }
    link.close().await;
    result
}

fn without_dead_letter_fields(mut message: Message) -> Message {
    for name in [property::DEAD_LETTER_REASON, property::DEAD_LETTER_DESCRIPTION] {
        message.properties.remove(name);
    }
    if let Some(rare) = message.rare.as_mut() {
        rare.dead_letter_source = None;
    }
    message.rare = message.rare.filter(|rare| **rare != Default::default());
    message
}
