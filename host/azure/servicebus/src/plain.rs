//! Deliveries of entities without sessions.
//!
//! A receive borrows a link, and gives it back for the next one: attaching costs more than receiving. What comes on a link that nobody has
//! borrowed, nor borrows right then, is given back to the entity, uncounted, so nothing sits locked for nobody (A14).

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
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
    link::{Arrival, From, Link},
    management::Management,
    settle::{self, Hand, Hands},
    transport::Shared,
};

/// After the first message: how long the next one may take that is there already. They are on their way together, however far that is.
const NEXT: Duration = Duration::from_millis(20);
/// How long what comes on a link that nobody has borrowed is kept for the next one who does.
const KEPT: Duration = Duration::from_millis(100);
/// A link that the broker has ended sooner was not ended for being idle.
const IDLE_AT_LEAST: Duration = Duration::from_millis(500);
/// How long a link that nobody borrows stays open.
const IDLE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Plain {
    idle: Mutex<HashMap<EntityName, Vec<Arc<Link>>>>,
    hands: Mutex<HashMap<EntityName, Arc<Hands>>>,
}

/// A link on loan. Dropped, wherever that is, it goes back.
struct Loan {
    shared: Arc<Shared>,
    source: EntityName,
    link: Arc<Link>,
}

impl Drop for Loan {
    fn drop(&mut self) {
        if self.link.end().is_some() {
            return;
        }
        let link = Arc::clone(&self.link);
        self.shared.plain.idle.lock().entry(self.source.clone()).or_default().push(Arc::clone(&link));
        let (shared, source) = (Arc::downgrade(&self.shared), self.source.clone());
        tokio::spawn(watch(shared, source, link));
    }
}

/// Gives back what comes while nobody has the link, and closes it after a while.
async fn watch(shared: Weak<Shared>, source: EntityName, link: Arc<Link>) {
    let until = Instant::now() + IDLE;
    loop {
        let arrived = link.arrived(until).await;
        if arrived {
            tokio::time::sleep(KEPT).await;
        }
        let Some(shared) = shared.upgrade() else { return };
        let Some(unwanted) = shared.plain.unwanted(&source, &link, arrived) else { return };
        for arrival in unwanted {
            give_back(&source, &link, arrival).await;
        }
    }
}

async fn give_back(source: &EntityName, link: &Arc<Link>, arrival: Arrival) {
    let hand = Hand { arrival, link: Arc::clone(link), origin: Origin::Main };
    if let Err(fault) = settle::settle(source, &hand, Settlement::Release).await {
        debug!(%source, %fault, "a message that nobody took comes again when its lock has lapsed");
    }
}

/// Gives back what was received for a caller that does not wait any more.
struct Got {
    source: EntityName,
    link: Arc<Link>,
    arrivals: Vec<Arrival>,
}

impl Drop for Got {
    fn drop(&mut self) {
        for arrival in std::mem::take(&mut self.arrivals) {
            let (source, link) = (self.source.clone(), Arc::clone(&self.link));
            tokio::spawn(async move { give_back(&source, &link, arrival).await });
        }
    }
}

impl Plain {
    fn hands(&self, source: &EntityName) -> Arc<Hands> {
        Arc::clone(self.hands.lock().entry(source.clone()).or_default())
    }

    /// What has come on a link that nobody has borrowed. None when it needs no watch any more.
    fn unwanted(&self, source: &EntityName, link: &Arc<Link>, arrived: bool) -> Option<Vec<Arrival>> {
        let mut idle = self.idle.lock();
        let links = idle.get_mut(source)?;
        // On loan again, it has another watch when it comes back.
        let at = links.iter().position(|one| Arc::ptr_eq(one, link))?;
        if !arrived || link.end().is_some() {
            links.swap_remove(at);
            return None;
        }
        Some(link.left_over())
    }

    fn idle(&self, source: &EntityName) -> Option<Arc<Link>> {
        let mut idle = self.idle.lock();
        let links = idle.get_mut(source)?;
        // One on which something has come in the meantime is the first choice.
        if let Some(at) = links.iter().position(|link| link.has_some()) {
            let last = links.len() - 1;
            links.swap(at, last);
        }
        while let Some(link) = links.pop() {
            if link.end().is_none() && !link.connection.is_dead() {
                return Some(link);
            }
        }
        None
    }
}

async fn borrow(shared: &Arc<Shared>, source: &EntityName) -> Result<Loan, Fault> {
    let link = match shared.plain.idle(source) {
        Some(link) => link,
        None => Arc::new(Link::open(&shared.client, &address::path(source), From::Plain).await?),
    };
    Ok(Loan { shared: Arc::clone(shared), source: source.clone(), link })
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
    let many = u32::try_from(max).unwrap_or(u32::MAX);
    let mut made_anew: Option<Instant> = None;
    // The first one as long as the caller waits, the others as long as it takes to find out whether they are there.
    let (loan, first) = loop {
        let loan = borrow(shared, source).await.map_err(|fault| fault.about(source))?;
        loan.link.want(many);
        match loan.link.receive(until).await {
            Ok(Some(first)) => break (loan, first),
            Ok(None) => return Ok(Vec::new()),
            // The broker ends a link on which nothing has come for a while, and nobody has done anything wrong (A79).
            Err(fault)
                if fault.is(condition::DETACH_FORCED)
                    && made_anew.is_none_or(|last| last.elapsed() > IDLE_AT_LEAST) =>
            {
                made_anew = Some(Instant::now());
            }
            Err(fault) => return Err(failed(fault)),
        }
    };
    let link = Arc::clone(&loan.link);
    let mut got = Got { source: source.clone(), link, arrivals: vec![first] };
    while got.arrivals.len() < max {
        match loan.link.receive(Instant::now() + NEXT).await {
            Ok(Some(next)) => got.arrivals.push(next),
            Ok(None) => break,
            Err(fault) => {
                debug!(%source, %fault, "a link has ended under a receive");
                break;
            }
        }
    }
    let settings = shared.settings(source, false);
    let hands = shared.plain.hands(source);
    // What was never settled is not kept for ever: its lock has lapsed long since, unless it was renewed.
    if let Some(lapsed) = Instant::now().checked_sub(settings.lock_duration * 4) {
        hands.forget_before(lapsed);
    }
    let deliveries = std::mem::take(&mut got.arrivals).into_iter().map(|arrival| {
        let lock = shared.locks.next();
        let hand = Hand { arrival: arrival.clone(), link: Arc::clone(&loan.link), origin: Origin::Main };
        hands.put(lock, hand);
        settle::delivery(arrival, lock, Origin::Main, &settings)
    });
    Ok(deliveries.collect())
}

pub(crate) async fn renew(shared: &Arc<Shared>, source: &EntityName, lock: LockToken) -> Result<Duration, Error> {
    let hands = shared.plain.hands(source);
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
    let hands = shared.plain.hands(source);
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
