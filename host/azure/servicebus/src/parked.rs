//! The messages of a session that are parked: copies on the queue beside, or on the subscription `Deferred` of NimBus's (P16 to P21).
//!
//! A drain locks the session there and receives, and only an empty receive means that nothing is parked. Peeking, which
//! can miss messages on Azure, only looks ahead for copies that are out of order. Unprocessed copies are released by
//! closing the link, which does not increment their delivery count.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use sprag_core::{
    ids::{EntityName, SequenceNumber, SessionId},
    message::{Message, Origin},
};
use sprag_transport::{Error, Parked, Settlement};
use tokio::{sync::Mutex, time::Instant};
use tracing::debug;

use crate::{
    fault::{Fault, condition},
    link::{Arrival, Link},
    management::{Management, PAGE},
    message::{Received, State},
    session::ROUND_TRIPS,
    settle::{self, Hand, Hands},
    transport::Shared,
    way::Way,
};

/// A session that was just given back may still look held: this long, it is asked for again before it counts as busy.
const BUSY_AFTER: Duration = Duration::from_millis(300);
/// A copy that was seen comes within this time, or somebody else has it.
const COPY_WAIT: Duration = Duration::from_secs(5);

pub(crate) struct ParkedSide {
    shared: Arc<Shared>,
    /// Where they are, and where they are sent to.
    entity: EntityName,
    entry: EntityName,
    way: Way,
    id: SessionId,
    held: Mutex<Option<Held>>,
}

struct Held {
    link: Arc<Link>,
    management: Management,
    /// Copies that were peeked or received, and not yet returned.
    upcoming: BTreeSet<Position>,
    /// Copies that arrived before one with a lower parking number.
    early: BTreeMap<Position, Arrival>,
    peek_from: SequenceNumber,
    previous: Option<Position>,
}

/// The parking number, then the sequence number. A copy without a parking number comes last.
type Position = (u32, SequenceNumber);

impl Held {
    fn track(&mut self, received: &Received) -> Position {
        let position = (received.parked_as().unwrap_or(u32::MAX), received.sequence);
        self.peek_from = self.peek_from.max(received.next_sequence());
        if received.state == State::Active {
            self.upcoming.insert(position);
        }
        position
    }

    /// Peeks until a page of copies is known, so the cost of starting a drain does not depend on its length.
    async fn look_ahead(&mut self) -> Result<(), Fault> {
        while self.upcoming.len() < PAGE {
            let from = self.peek_from;
            for received in self.management.peek(self.link.session(), from, PAGE).await? {
                self.track(&received);
            }
            if self.peek_from == from {
                break;
            }
        }
        Ok(())
    }

    async fn next(&mut self) -> Result<Found, Fault> {
        self.look_ahead().await?;
        loop {
            if let Some(arrival) = self.upcoming.first().and_then(|first| self.early.remove(first)) {
                let position = self.upcoming.pop_first();
                if position < std::mem::replace(&mut self.previous, position) {
                    tracing::warn!(session = ?self.link.session(), "a replayed parked message runs after newer ones");
                }
                return Ok(Found::Copy(Box::new(arrival), Arc::clone(&self.link)));
            }
            // The credit stays open after an empty result, so a caller that expects more can wait and ask again.
            let (wait, otherwise) = match self.upcoming.is_empty() {
                true => (self.link.connection.round_trip() * ROUND_TRIPS, Found::Nothing),
                false => (COPY_WAIT, Found::Elsewhere),
            };
            let Some(arrival) = self.link.receive(Instant::now() + wait).await? else { return Ok(otherwise) };
            let position = self.track(&arrival.received);
            // A delivered message counts whatever its state annotation says.
            self.upcoming.insert(position);
            self.early.insert(position, arrival);
        }
    }
}

/// What a look has found.
enum Found {
    Copy(Box<Arrival>, Arc<Link>),
    Nothing,
    /// Something was seen, and it does not come: that is not the same as nothing (P17).
    Elsewhere,
}

impl ParkedSide {
    pub(crate) fn new(shared: Arc<Shared>, source: EntityName, id: SessionId) -> Self {
        let way = shared.way(&source);
        let (entity, entry) = (way.parked(&source), way.parked_entry(&source));
        Self { shared, entity, entry, way, id, held: Mutex::default() }
    }

    /// The copy with the lowest parking number.
    pub(crate) async fn receive(&self, hands: &Hands) -> Result<Parked, Error> {
        let mut held = self.held.lock().await;
        if hands.holds(Origin::Parked) {
            return Err(Error::Refused("the previous parked message is still unsettled".into()));
        }
        match self.find(&mut held).await {
            Ok(Found::Copy(mut arrival, link)) => {
                self.way.read(&mut arrival.received.message);
                let hand = Hand { arrival: *arrival, link, origin: Origin::Parked };
                let settings = self.shared.settings(&self.entity, true);
                Ok(Parked::Copy(hands.deliver(self.shared.locks.next(), hand, &settings)))
            }
            Ok(Found::Nothing) => Ok(Parked::Empty { certain: false }),
            Ok(Found::Elsewhere) => {
                *held = None;
                Ok(Parked::Busy)
            }
            Err(fault) if fault.is(condition::SESSION_HELD) => Ok(Parked::Busy),
            Err(fault) => {
                *held = None;
                Err(fault.about(&self.entity))
            }
        }
    }

    async fn find(&self, held: &mut Option<Held>) -> Result<Found, Fault> {
        if held.as_ref().is_some_and(|held| held.link.end().is_some()) {
            *held = None;
        }
        let side = match held {
            Some(side) => side,
            None => {
                let (link, _since) = self.shared.named(&self.entity, &self.id, BUSY_AFTER).await?;
                let management = Management::of_link(&link, &self.entity);
                held.insert(Held {
                    link: self.shared.held.register(&self.entity, &self.id, link),
                    management,
                    upcoming: BTreeSet::new(),
                    early: BTreeMap::new(),
                    peek_from: SequenceNumber(0),
                    previous: None,
                })
            }
        };
        side.next().await
    }

    /// Sends a copy with what it says under the hosts' seal (P31).
    pub(crate) async fn park(&self, copy: &Message) -> Result<(), Error> {
        let copy = self.way.parked_copy(copy, &self.id);
        self.shared.put(&self.entry, &[copy]).await.map_err(|fault| fault.about(&self.entity))
    }

    pub(crate) async fn settle(
        &self,
        hands: &Hands,
        lock: sprag_core::message::LockToken,
        hand: &Hand,
        settlement: Settlement,
    ) -> Result<(), Error> {
        if matches!(settlement, Settlement::Release | Settlement::Abandon) {
            self.close().await;
            hands.forget(Origin::Parked);
            return Ok(());
        }
        let held = self.held.lock().await;
        if !held.as_ref().is_some_and(|side| Arc::ptr_eq(&side.link, &hand.link)) {
            hands.take(lock);
            return Err(Error::LockLost);
        }
        drop(held);
        let result = settle::settle(&self.entity, hand, settlement).await;
        if result.as_ref().is_ok() || result.as_ref().is_err_and(Fault::is_lock_lost) {
            hands.take(lock);
        }
        result.map_err(|fault| fault.about(&self.entity))
    }

    pub(crate) async fn renew(&self) -> Result<(), Error> {
        let held = self.held.lock().await;
        let Some(side) = held.as_ref() else { return Ok(()) };
        side.management.renew_session(&self.id).await.map(drop).map_err(|fault| fault.about(&self.entity))
    }

    /// Gives back what is held, uncounted as far as the broker lets.
    pub(crate) async fn close(&self) {
        if let Some(side) = self.held.lock().await.take() {
            debug!(session = %self.id, early = side.early.len(), "releasing parked messages");
            side.link.close().await;
        }
    }
}
