//! A session's parked messages: copies in the parking queue, or in NimBus's subscription `Deferred` (P16 to P21).
//!
//! A drain locks the session there and receives, and only an empty receive means that nothing is parked. Peeking, which
//! can miss messages on Azure, only looks ahead for copies that are out of order. Unprocessed copies are released by
//! closing the link, which does not increment their delivery count.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use sprag_core::{
    ids::{EntityName, SequenceNumber, SessionId},
    message::{Delivery, LockToken, Message, Origin},
};
use sprag_transport::{Error, Parked, SCAN_LIMIT, Settlement};
use tokio::{sync::Mutex, time::Instant};
use tracing::{debug, warn};

use super::{
    namespace::Namespace,
    settlement::{Unsettled, settle},
};
use crate::{
    fault::{Fault, ForEntity as _, condition},
    links::{
        management::{Management, PAGE},
        receive::{Arrival, ReceiveLink},
    },
    message::{Received, State},
    route::Route,
};

/// A session that was just released may still appear locked, so it counts as busy only after this time.
const BUSY_AFTER: Duration = Duration::from_millis(300);
/// A peeked copy arrives within this time, unless another receiver has it.
const COPY_WAIT: Duration = Duration::from_secs(5);

pub(crate) struct ParkedMessages {
    namespace: Arc<Namespace>,
    /// Holds the copies.
    entity: EntityName,
    /// Where copies are sent.
    entry: EntityName,
    route: Route,
    id: SessionId,
    drain: Mutex<Option<Drain>>,
    /// The drain's link, so that a renewal does not wait while the drain passes many copies.
    link: parking_lot::Mutex<Weak<ReceiveLink>>,
    /// At most one copy.
    unsettled: Unsettled,
}

/// The lock on the parked messages, and the order in which to return them.
struct Drain {
    link: Arc<ReceiveLink>,
    /// Copies that were peeked or received, and not yet returned.
    upcoming: BTreeSet<Position>,
    /// Copies that arrived before one with a lower parking number. Only [`SCAN_LIMIT`] of them are kept in memory. The
    /// others are `None`, and the drain restarts to receive them again.
    early: BTreeMap<Position, Option<Arrival>>,
    /// On NimBus's topology the next copy can be behind any number of others, because replays are parked late (P45).
    peeks_all: bool,
    peek_from: SequenceNumber,
    previous: Option<Position>,
}

/// The parking number, then the sequence number. A copy without a parking number comes last.
type Position = (u32, SequenceNumber);

impl Drain {
    fn track(&mut self, received: &Received) -> Position {
        let position = (received.parked_as().unwrap_or(u32::MAX), received.sequence);
        self.peek_from = self.peek_from.max(received.next_sequence());
        if received.state == State::Active {
            self.upcoming.insert(position);
        }
        position
    }

    /// Peeks until a page of copies is known, so the cost of starting a drain does not depend on its length. Among
    /// messages that cannot be received it stops after [`SCAN_LIMIT`], and the next call continues. Neither limit
    /// applies with `peeks_all`.
    async fn look_ahead(&mut self) -> Result<(), Fault> {
        let mut examined = 0;
        while self.peeks_all || self.upcoming.len() < PAGE && examined < SCAN_LIMIT {
            let from = self.peek_from;
            let page = Management::of_link(&self.link).peek(from, PAGE).await?;
            examined += page.len();
            for received in &page {
                self.track(received);
            }
            if self.peek_from == from {
                break;
            }
        }
        Ok(())
    }

    /// `None` if no copy arrives. `upcoming` then shows whether one was expected.
    async fn next(&mut self) -> Result<Option<Arrival>, Fault> {
        self.look_ahead().await?;
        // The copies that have arrived although the broker enqueued them after the awaited one.
        let mut overtaking = 0;
        loop {
            if let Some(kept) = self.upcoming.first().and_then(|first| self.early.remove(first)) {
                let Some(arrival) = kept else { return Ok(None) };
                let position = self.upcoming.pop_first();
                if position < std::mem::replace(&mut self.previous, position) {
                    warn!(session = ?self.link.session, "a replayed parked message runs after newer ones");
                }
                return Ok(Some(arrival));
            }
            if overtaking >= SCAN_LIMIT {
                let session = &self.link.session;
                warn!(?session, "a peeked parked message is not among the next {SCAN_LIMIT}; restarting the drain");
                return Ok(None);
            }
            // The credit stays open after an empty result, so a caller that expects more can wait and ask again.
            let wait = if self.upcoming.is_empty() { self.link.delivery_time() } else { COPY_WAIT };
            let Some(arrival) = self.link.receive(Instant::now() + wait).await? else { return Ok(None) };
            let position = self.track(&arrival.received);
            // A delivered message counts whatever its state annotation says.
            self.upcoming.insert(position);
            let awaited = self.upcoming.first().copied().unwrap_or(position);
            overtaking += usize::from(position.1 > awaited.1);
            let is_kept = position == awaited || self.early.len() < SCAN_LIMIT;
            self.early.insert(position, is_kept.then_some(arrival));
        }
    }
}

impl ParkedMessages {
    pub(super) fn new(namespace: Arc<Namespace>, source: &EntityName, id: SessionId) -> Self {
        let route = namespace.route(source);
        let (entity, entry) = (route.parked(source), route.parked_entry(source));
        Self {
            namespace,
            entity,
            entry,
            route,
            id,
            drain: Mutex::default(),
            link: parking_lot::Mutex::default(),
            unsettled: Unsettled::default(),
        }
    }

    /// Locks the copy with the lowest parking number.
    pub(crate) async fn receive(&self) -> Result<Parked, Error> {
        let mut drain = self.drain.lock().await;
        if !self.unsettled.all().is_empty() {
            return Err(Error::Refused("the previous parked message is still unsettled".into()));
        }
        let result = match self.next(&mut drain).await {
            Err(fault) if fault.is(condition::SESSION_HELD) => Ok(Parked::Busy),
            result => result.for_entity(&self.entity),
        };
        if matches!(result, Ok(Parked::Busy) | Err(_)) {
            *drain = None;
        }
        result
    }

    async fn next(&self, slot: &mut Option<Drain>) -> Result<Parked, Fault> {
        slot.take_if(|drain| drain.link.end().is_some());
        let drain = match slot {
            Some(drain) => drain,
            None => {
                let (link, _requested_at) = self.namespace.lock_session(&self.entity, &self.id, BUSY_AFTER).await?;
                let link = self.namespace.register(&self.entity, &self.id, link);
                *self.link.lock() = Arc::downgrade(&link);
                slot.insert(Drain {
                    link,
                    peeks_all: matches!(self.route, Route::Nimbus(_)),
                    upcoming: BTreeSet::new(),
                    early: BTreeMap::new(),
                    peek_from: SequenceNumber(0),
                    previous: None,
                })
            }
        };
        let Some(mut arrival) = drain.next().await? else {
            // A peeked copy that does not arrive is not the same as no copy (P17).
            return Ok(if drain.upcoming.is_empty() { Parked::Empty { certain: false } } else { Parked::Busy });
        };
        self.route.restore(&mut arrival.received.message);
        let settings = self.namespace.settings(&self.entity);
        Ok(Parked::Copy(self.unsettled.deliver(arrival, &drain.link, Origin::Parked, &settings)))
    }

    /// Sends the signed copy of a delivery (P31).
    pub(crate) async fn park(&self, delivery: &Delivery, copy: &Message) -> Result<(), Error> {
        if delivery.origin == Origin::Parked {
            return Err(Error::Refused("the message is already parked".into()));
        }
        let copy = self.route.parked_copy(copy, &self.id);
        self.namespace.client.send(&self.entry, &[copy]).await.for_entity(&self.entity)
    }

    pub(crate) async fn settle(&self, lock: LockToken, settlement: Settlement) -> Result<(), Error> {
        let (arrival, link) = self.unsettled.get(lock).ok_or(Error::LockLost)?;
        if matches!(settlement, Settlement::Release | Settlement::Abandon) {
            self.close().await;
            return Ok(());
        }
        let result = settle(&link, arrival, settlement).await;
        if result.as_ref().err().is_none_or(Fault::is_lock_lost) {
            self.unsettled.all().remove(&lock);
        }
        result.for_entity(&self.entity)
    }

    pub(super) async fn renew(&self) -> Result<(), Error> {
        let Some(link) = self.link.lock().upgrade() else { return Ok(()) };
        let result = Management::of_link(&link).renew_session().await.map(drop);
        // A drain that has ended meanwhile needs no lock.
        if result.is_err() && self.drain.lock().await.as_ref().is_none_or(|drain| !Arc::ptr_eq(&drain.link, &link)) {
            return Ok(());
        }
        result.for_entity(&self.entity)
    }

    /// Releases the lock and all received copies.
    pub(crate) async fn close(&self) {
        let mut slot = self.drain.lock().await;
        self.unsettled.all().clear();
        if let Some(drain) = slot.take() {
            debug!(session = %self.id, early = drain.early.len(), "releasing parked messages");
            drain.link.close().await;
        }
    }
}
