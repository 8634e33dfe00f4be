//! Deliveries of entities without sessions.
//!
//! Concurrent receives share one link per entity, whose credit is the sum of their demands. A message that arrives on
//! leftover credit is released rather than left to expire. Microsoft's Go SDK also does this instead of draining.

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::{
    ids::EntityName,
    message::{Delivery, LockToken, Origin},
};
use sprag_transport::{Error, Settlement};
use tokio::time::Instant;
use tracing::debug;

use crate::{
    address,
    fault::{Fault, condition},
    link::{From, Link},
    management::Management,
    settle::{self, Hand, Hands},
    transport::Shared,
};

/// How long a message that nobody waits for is kept for the next receive.
const KEPT: Duration = Duration::from_millis(100);
/// A link that the broker has ended sooner was not ended for being idle.
const IDLE_AT_LEAST: Duration = Duration::from_millis(500);
/// How often an idle link checks whether its transport still exists.
const IDLE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Plain(Mutex<HashMap<EntityName, Arc<Receiver>>>);

#[derive(Default)]
struct Receiver {
    link: tokio::sync::Mutex<Option<Arc<Link>>>,
    demand: AtomicUsize,
    hands: Hands,
}

/// One receive's share of [`Receiver::demand`].
struct Demand<'a>(&'a Receiver, usize);

impl Drop for Demand<'_> {
    fn drop(&mut self) {
        self.0.demand.fetch_sub(self.1, Relaxed);
    }
}

impl Plain {
    fn receiver(&self, source: &EntityName) -> Arc<Receiver> {
        Arc::clone(self.0.lock().entry(source.clone()).or_default())
    }
}

impl Receiver {
    async fn link(self: &Arc<Self>, shared: &Shared, source: &EntityName) -> Result<Arc<Link>, Fault> {
        let mut slot = self.link.lock().await;
        if let Some(link) = slot.as_ref().filter(|link| link.end().is_none() && !link.connection.is_dead()) {
            return Ok(Arc::clone(link));
        }
        let link = Arc::new(Link::open(&shared.client, &address::path(source), From::Plain).await?);
        tokio::spawn(release_unwanted(Arc::downgrade(self), source.clone(), Arc::clone(&link)));
        Ok(Arc::clone(slot.insert(link)))
    }
}

async fn release_unwanted(receiver: Weak<Receiver>, source: EntityName, link: Arc<Link>) {
    while link.end().is_none() && !link.connection.is_dead() && receiver.strong_count() > 0 {
        link.arrived(Instant::now() + IDLE).await;
        tokio::time::sleep(KEPT).await;
        if receiver.upgrade().is_some_and(|receiver| receiver.demand.load(Relaxed) > 0) {
            continue;
        }
        for arrival in link.take_older_than(KEPT) {
            let hand = Hand { arrival, link: Arc::clone(&link), origin: Origin::Main };
            if let Err(fault) = settle::settle(&source, &hand, Settlement::Release).await {
                debug!(%source, %fault, "cannot release an unwanted message; it is redelivered when its lock expires");
            }
        }
    }
}

pub(crate) async fn receive(
    shared: &Arc<Shared>,
    source: &EntityName,
    max: usize,
    wait: Duration,
) -> Result<Vec<Delivery>, Error> {
    if max == 0 {
        return Ok(Vec::new());
    }
    let until = Instant::now() + wait;
    let failed = |fault: Fault| match fault.is_lock_lost() {
        true => Error::Unavailable(fault.to_string()),
        false => fault.about(source),
    };
    let receiver = shared.plain.receiver(source);
    receiver.demand.fetch_add(max, Relaxed);
    let _demand = Demand(&receiver, max);
    let mut reattached_at: Option<Instant> = None;
    let (link, first) = loop {
        let link = receiver.link(shared, source).await.map_err(|fault| fault.about(source))?;
        link.want(receiver.demand.load(Relaxed));
        match link.receive(until).await {
            Ok(Some(first)) => break (link, first),
            Ok(None) => return Ok(Vec::new()),
            // The broker ends a link on which nothing has come for a while, and nobody has done anything wrong (A79).
            Err(fault)
                if fault.is(condition::DETACH_FORCED)
                    && reattached_at.is_none_or(|last| last.elapsed() > IDLE_AT_LEAST) =>
            {
                reattached_at = Some(Instant::now());
            }
            Err(fault) => return Err(failed(fault)),
        }
    };
    let settings = shared.settings(source, false);
    let hands = &receiver.hands;
    // What was never settled is not kept for ever: its lock has lapsed long since, unless it was renewed.
    if let Some(lapsed) = Instant::now().checked_sub(settings.lock_duration * 4) {
        hands.forget_before(lapsed);
    }
    let deliveries = std::iter::once(first).chain(link.take(max - 1)).map(|arrival| {
        hands.deliver(shared.locks.next(), Hand { arrival, link: Arc::clone(&link), origin: Origin::Main }, &settings)
    });
    Ok(deliveries.collect())
}

pub(crate) async fn renew(shared: &Arc<Shared>, source: &EntityName, lock: LockToken) -> Result<Duration, Error> {
    let hands = &shared.plain.receiver(source).hands;
    let Some(hand) = hands.get(lock) else { return Err(Error::LockLost) };
    let asked = Instant::now();
    let expiry = Management::of_delivery(&hand.link, source).renew(hand.arrival.lock).await.map_err(|fault| {
        if fault.is_lock_lost() {
            hands.take(lock);
        }
        fault.about(source)
    })?;
    shared.check_lock_duration(source, asked, expiry);
    hands.renewed(lock, asked);
    Ok(shared.settings(source, false).lock_duration.saturating_sub(asked.elapsed()))
}

pub(crate) async fn settle(
    shared: &Arc<Shared>,
    source: &EntityName,
    lock: LockToken,
    settlement: Settlement,
) -> Result<(), Error> {
    let hands = &shared.plain.receiver(source).hands;
    let Some(hand) = hands.get(lock) else { return Err(Error::LockLost) };
    let result = settle::settle(source, &hand, settlement).await;
    let over = match &result {
        Ok(()) => true,
        Err(fault) => fault.is_lock_lost() || fault.is(condition::MESSAGE_NOT_FOUND),
    };
    if over {
        hands.take(lock);
    }
    result.map_err(|fault| match fault.is(condition::MESSAGE_NOT_FOUND) {
        true => Error::LockLost,
        false => fault.about(source),
    })
}
