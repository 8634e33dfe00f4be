//! A session that this host holds: a link of its own, and requests over the connection of that link.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::{
    ids::{EntityName, SessionId},
    message::{Delivery, LockToken, Message, Origin},
};
use sprag_transport::{Error, Parked, Session, Settlement};
use tokio::{sync::Notify, time::Instant};
use tracing::{debug, warn};

use crate::{
    config::EntitySettings,
    fault::Fault,
    link::{Arrival, Link},
    management::Management,
    parked::ParkedSide,
    settle::{self, Hand, Hands},
    transport::Shared,
    way::Way,
};

pub(crate) struct HeldSession {
    shared: Arc<Shared>,
    source: EntityName,
    settings: EntitySettings,
    way: Way,
    id: SessionId,
    lock: LockToken,
    link: Arc<Link>,
    management: Management,
    parked: ParkedSide,
    hands: Hands,
    /// Until when the lock holds, counted from before it was asked for. In the past once it is lost or given back.
    until: Mutex<Instant>,
    /// When the messages for the next receive were requested.
    prefetched_at: Mutex<Option<Instant>>,
    /// A delivery was settled, or the session has ended.
    changed: Notify,
}

/// While a session is held back after its release, its lock is renewed when this part of it is left.
const RENEW_AT: u32 = 3;
/// A message that is there comes within so many round trips; else the broker is asked whether it is.
pub(crate) const ROUND_TRIPS: u32 = 2;
/// One that the broker shows comes within this time. What has expired it may show and never hand over.
pub(crate) const SEEN: Duration = Duration::from_secs(1);
/// The most that a session requests ahead. Credit counts messages, so each is assumed to have the maximum size.
const PREFETCH_BYTES: u64 = 16 << 20;
/// The header's largest time to live, about 49 days. Messages without a time to live can arrive with this or more.
const UNLIMITED_TTL: Duration = Duration::from_millis(u32::MAX as u64);
const TTL_WARNING: &str = "a message in a session has a time to live; when it expires, Service Bus expires all \
                           messages of its session; send messages with a session id without a time to live";

impl HeldSession {
    /// `since` is a moment before the lock was asked for.
    pub(crate) fn new(shared: Arc<Shared>, source: EntityName, id: SessionId, link: Link, since: Instant) -> Self {
        let settings = shared.settings(&source, true);
        let management = Management::of_link(&link, &source);
        let link = shared.held.register(&source, &id, link);
        Self {
            lock: shared.locks.next(),
            parked: ParkedSide::new(Arc::clone(&shared), source.clone(), id.clone()),
            until: Mutex::new(since + settings.lock_duration),
            way: shared.way(&source),
            shared,
            source,
            settings,
            id,
            link,
            management,
            hands: Hands::default(),
            prefetched_at: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Known without asking: what the lock's time, the link and the connection say.
    fn check(&self) -> Result<(), Error> {
        if self.remaining().is_zero() {
            return Err(Error::LockLost);
        }
        if let Some(fault) = self.link.end() {
            debug!(session = %self.id, %fault, "the link of a session has ended");
            return Err(self.lost());
        }
        Ok(())
    }

    /// Lost or given back: nothing here works any more.
    fn lost(&self) -> Error {
        *self.until.lock() = Instant::now();
        self.hands.forget(Origin::Main);
        self.changed.notify_waiters();
        Error::LockLost
    }

    fn failed(&self, fault: Fault) -> Error {
        match fault.is_lock_lost() {
            true => self.lost(),
            false => fault.about(&self.source),
        }
    }

    async fn renew_main(&self) -> Result<(), Error> {
        let asked = Instant::now();
        let expiry = self.management.renew_session(&self.id).await.map_err(|fault| self.failed(fault))?;
        self.shared.check_lock_duration(&self.source, asked, expiry);
        let mut until = self.until.lock();
        *until = (asked + self.settings.lock_duration).max(*until);
        Ok(())
    }
}

#[async_trait]
impl Session for HeldSession {
    fn id(&self) -> &SessionId {
        &self.id
    }

    fn lock(&self) -> LockToken {
        self.lock
    }

    fn remaining(&self) -> Duration {
        self.until.lock().saturating_duration_since(Instant::now())
    }

    /// Both locks, if the parked side is held (P17). Without either, both are given up (P18).
    async fn renew(&self) -> Result<Duration, Error> {
        self.check()?;
        self.renew_main().await?;
        if let Err(error) = self.parked.renew().await {
            if matches!(error, Error::LockLost) {
                warn!(source = %self.source, session = %self.id, "the lock on a session's parked messages is lost");
                self.parked.close().await;
                self.link.close().await;
                return Err(self.lost());
            }
            return Err(error);
        }
        Ok(self.remaining())
    }

    async fn state(&self) -> Result<Option<Bytes>, Error> {
        self.check()?;
        self.management.state(&self.id).await.map_err(|fault| self.failed(fault))
    }

    async fn set_state(&self, state: Option<Bytes>) -> Result<(), Error> {
        self.check()?;
        self.management.set_state(&self.id, state).await.map_err(|fault| self.failed(fault))
    }

    /// One at a time: while one is in hand, the next is not asked for (A05), because the broker would hand it over.
    async fn receive(&self, wait: Duration) -> Result<Option<Delivery>, Error> {
        let wanted = Instant::now() + wait;
        loop {
            self.check()?;
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if !self.hands.holds(Origin::Main) {
                break;
            }
            let until = wanted.min(*self.until.lock());
            tokio::select! {
                () = changed => {}
                // The check says what it means.
                () = self.link.ended() => {}
                () = tokio::time::sleep_until(until) => {
                    self.check()?;
                    if Instant::now() >= wanted {
                        return Ok(None);
                    }
                }
            }
        }
        Ok(self.deliver(1, wanted).await?.pop())
    }

    async fn receive_many(&self, limit: usize) -> Result<Vec<Delivery>, Error> {
        self.check()?;
        if limit == 0 {
            return Ok(Vec::new());
        }
        self.deliver(limit, Instant::now()).await
    }

    /// The session's lock covers the buffered messages, so none expires on its own.
    fn prefetch(&self, count: usize) -> bool {
        if !self.shared.client.throttle.is_paused() {
            self.prefetched_at.lock().get_or_insert_with(Instant::now);
            self.link.want(count.min(self.max_credit()));
        }
        true
    }

    async fn receive_parked(&self) -> Result<Parked, Error> {
        self.shared.client.throttle.admit().await;
        self.check()?;
        self.parked.receive(&self.hands).await
    }

    async fn park(&self, delivery: &Delivery, _sequence: u32, copy: &Message) -> Result<(), Error> {
        self.check()?;
        if delivery.origin == Origin::Parked {
            return Err(Error::Refused("the message is already parked".into()));
        }
        self.parked.park(copy).await
    }

    async fn settle(&self, lock: LockToken, settlement: Settlement) -> Result<(), Error> {
        let Some(hand) = self.hands.get(lock) else { return Err(Error::LockLost) };
        if hand.origin == Origin::Parked {
            self.check()?;
            return self.parked.settle(&self.hands, lock, &hand, settlement).await;
        }
        self.check()?;
        let result = settle::settle(&self.source, &hand, settlement).await;
        match &result {
            Ok(()) => {}
            Err(fault) if fault.is(crate::fault::condition::MESSAGE_LOCK_LOST) => {}
            // It is not known: it stays in hand, so that it can be settled again.
            Err(_) => return result.map_err(|fault| self.failed(fault)),
        }
        self.hands.take(lock);
        self.changed.notify_waiters();
        result.map_err(|fault| self.failed_delivery(fault))
    }

    async fn release(&self, pause: Duration) -> Result<(), Error> {
        self.parked.close().await;
        self.hands.forget(Origin::Parked);
        let unsettled = self.hands.take_all();
        let held_until = Instant::now() + pause;
        let mut lock_until = *self.until.lock();
        self.lost();
        if pause.is_zero() {
            // Closing the link returns unsettled and buffered messages without counting a delivery.
            self.link.close().await;
            return Ok(());
        }
        tokio::spawn(unlock_messages(Arc::clone(&self.link), unsettled));
        // Nobody may have it before the pause is over, and the broker cannot do that: it is held until then.
        let (link, management) = (Arc::clone(&self.link), self.management.clone());
        let (id, duration) = (self.id.clone(), self.settings.lock_duration);
        tokio::spawn(async move {
            while lock_until < held_until + duration / RENEW_AT {
                tokio::time::sleep_until((lock_until - duration / RENEW_AT).min(held_until)).await;
                if Instant::now() >= held_until {
                    break;
                }
                let asked = Instant::now();
                if let Err(fault) = management.renew_session(&id).await {
                    debug!(session = %id, %fault, "a session lock was lost during its backoff delay");
                    break;
                }
                lock_until = asked + duration;
            }
            tokio::time::sleep_until(held_until).await;
            link.close().await;
        });
        Ok(())
    }
}

/// Releases the messages of a session that is held for a backoff, so that an expired lock counts no delivery for them.
async fn unlock_messages(link: Arc<Link>, mut arrivals: Vec<Arrival>) {
    // Best effort: the library discards a message that arrives after the revocation, so let those in flight arrive.
    tokio::time::sleep(link.connection.round_trip() * ROUND_TRIPS).await;
    link.revoke_credit();
    arrivals.extend(link.take(usize::MAX));
    arrivals.sort_by_key(|arrival| arrival.received.sequence);
    for arrival in arrivals {
        if let Err(fault) = link.settle(arrival.info, Settlement::Release).await {
            debug!(session = ?link.session(), %fault, "cannot release a message; it returns when the session closes");
            return;
        }
    }
}

impl HeldSession {
    fn max_credit(&self) -> usize {
        let count = PREFETCH_BYTES / self.shared.client.config.max_message_size.max(1);
        usize::try_from(count).unwrap_or(usize::MAX).max(1)
    }

    async fn deliver(&self, limit: usize, until: Instant) -> Result<Vec<Delivery>, Error> {
        // While the namespace throttles, its credits are left to renewals and sends. Buffered messages cost nothing.
        let throttle = &self.shared.client.throttle;
        if !(throttle.is_paused() && self.link.has_buffered()) {
            throttle.admit().await;
            self.link.want(limit.min(self.max_credit()));
        }
        let Some(first) = self.next(until).await? else { return self.check().map(|()| Vec::new()) };
        let deliveries = std::iter::once(first).chain(self.link.take(limit - 1)).map(|mut arrival| {
            self.way.read(&mut arrival.received.message);
            if arrival.received.message.time_to_live.is_some_and(|ttl| ttl < UNLIMITED_TTL) {
                self.shared.warn_once(&self.source, TTL_WARNING);
            }
            let hand = Hand { arrival, link: Arc::clone(&self.link), origin: Origin::Main };
            self.hands.deliver(self.shared.locks.next(), hand, &self.settings)
        });
        Ok(deliveries.collect())
    }

    /// The next message, or none that the broker knows of either. A wait that is over says nothing by itself: the credit may still be on its way to
    /// a broker that is not near, and a session that is given back for that is offered again at once. The protocol's own word for the question,
    /// a drain, is not used, because fe2o3-amqp counts a message twice that comes just before the answer to it, and then gives credit for two.
    async fn next(&self, wanted: Instant) -> Result<Option<Arrival>, Error> {
        let requested_at = self.prefetched_at.lock().take().unwrap_or_else(Instant::now);
        let soon = requested_at + self.link.connection.round_trip() * ROUND_TRIPS;
        if let Some(arrival) = self.arrival(wanted.max(soon)).await? {
            return Ok(Some(arrival));
        }
        match self.management.has_active(&self.id, self.hands.next_sequence()).await {
            Ok(true) => self.arrival(Instant::now() + SEEN).await,
            Ok(false) => Ok(self.link.take(1).pop()),
            Err(fault) => {
                self.check()?;
                Err(self.failed(fault))
            }
        }
    }

    async fn arrival(&self, until: Instant) -> Result<Option<Arrival>, Error> {
        self.link.receive(until).await.map_err(|fault| {
            debug!(session = %self.id, %fault, "the link of a session has ended");
            self.lost()
        })
    }

    /// One delivery's lock is lost, which need not be the session's.
    fn failed_delivery(&self, fault: Fault) -> Error {
        fault.about(&self.source)
    }
}
