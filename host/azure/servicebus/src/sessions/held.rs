//! A session that this host holds on its own receive link.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::{
    ids::{EntityName, SequenceNumber, SessionId},
    message::{Delivery, LockToken, Message, Origin},
};
use sprag_macros::async_trait;
use sprag_transport::{Error, Parked, Session, Settlement};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until, timeout},
};
use tracing::debug;

use super::{
    lock::{PEEKED_WAIT, RENEW_AT, SessionLock, is_start_uncertain},
    namespace::Namespace,
    settlement::{Unsettled, new_lock_token, settle},
};
use crate::{
    fault::{Fault, ForEntity as _, condition},
    links::{
        management::Management,
        receive::{Arrival, ReceiveLink, Scope},
    },
    route::Route,
};

/// One request for the next session waits for at most this fraction of the lock duration.
const ACCEPT_FRACTION: u32 = 4;
/// The header's largest time to live, about 49 days. Messages without a time to live can arrive with this or more.
const UNLIMITED_TTL: Duration = Duration::from_millis(u32::MAX as u64);
const TTL_WARNING: &str = "a message in a session has a time to live; when it expires, Service Bus expires all \
                           messages of its session; send messages with a session id without a time to live";

pub(crate) struct HeldSession {
    lock: SessionLock,
    route: Route,
    link: Arc<ReceiveLink>,
    unsettled: Unsettled,
    /// When the messages for the next receive were requested.
    prefetched_at: Mutex<Option<Instant>>,
    /// A delivery was settled, or the lock has ended.
    changed: Notify,
    has_ended: AtomicBool,
    /// False if the session had failed before it was accepted. A prefetched message may have ended its link, and would
    /// do so again before the messages ahead of it are settled.
    may_prefetch: bool,
}

impl HeldSession {
    /// Waits in several short requests. The broker also grants the open request of a frozen host, and nobody can
    /// process that session until its lock expires. Short requests have all ended when that host's first lock expires.
    pub(crate) async fn accept_next(
        namespace: &Arc<Namespace>,
        source: &EntityName,
        wait: Duration,
    ) -> Result<Option<Self>, Fault> {
        let (deadline, lock_duration) = (Instant::now() + wait, namespace.settings(source).lock_duration);
        loop {
            let start = Instant::now();
            let wait = deadline.saturating_duration_since(start).min(lock_duration / ACCEPT_FRACTION);
            let granted = async {
                let link = ReceiveLink::open(&namespace.client, source, Scope::NextSession(wait)).await?;
                let id = link.session.clone().ok_or_else(|| Fault::gone("the broker grants no session"))?;
                Self::new(namespace, source, id, link, start).await
            };
            match granted.await {
                Ok(session) => {
                    let Some(delay) = namespace.failures.start_hold(source, session.id())? else {
                        return Ok(Some(session));
                    };
                    session.close_after(delay).await;
                    if Instant::now() >= deadline {
                        return Ok(None);
                    }
                }
                Err(fault) if !fault.is(condition::TIMEOUT) => return Err(fault),
                // A broker that times out early is shutting down.
                Err(_) if start.elapsed() < wait || Instant::now() >= deadline => return Ok(None),
                Err(_) => {}
            }
        }
    }

    /// The broker has granted the link's lock at some time since `requested_at`.
    pub(crate) async fn new(
        namespace: &Arc<Namespace>,
        source: &EntityName,
        id: SessionId,
        link: ReceiveLink,
        mut requested_at: Instant,
    ) -> Result<Self, Fault> {
        if is_start_uncertain(requested_at, namespace.settings(source).lock_duration) {
            requested_at = Instant::now();
            let expiry = Management::of_link(&link).renew_session().await?;
            namespace.check_lock_duration(source, requested_at, expiry);
        }
        Ok(Self {
            route: namespace.route(source),
            link: namespace.register(source, &id, link),
            may_prefetch: !namespace.failures.contains(source, &id),
            lock: SessionLock::new(namespace, source, id, requested_at),
            unsettled: Unsettled::default(),
            prefetched_at: Mutex::default(),
            changed: Notify::new(),
            has_ended: AtomicBool::new(false),
        })
    }

    /// Fails if the session has ended, its lock has expired or its link has closed. Sends no request.
    fn check(&self) -> Result<(), Error> {
        if self.has_ended.load(Relaxed) {
            return Err(Error::LockLost);
        }
        self.lock.check()?;
        self.link.end().map_or(Ok(()), |fault| Err(self.lose(fault)))
    }

    /// Ends the session, and logs and counts its first `cause`. Whatever that is, the broker has released the lock.
    fn lose(&self, cause: Fault) -> Error {
        if !self.has_ended.swap(true, Relaxed) {
            self.lock.namespace.failures.record(&self.lock.source.name, &self.lock.id, cause);
        }
        self.end();
        Error::LockLost
    }

    /// Makes all further calls fail.
    fn end(&self) {
        self.has_ended.store(true, Relaxed);
        self.lock.expire();
        self.unsettled.all().clear();
        self.changed.notify_waiters();
    }

    /// Converts the result of a request. The broker also reports a lost lock if the link has just failed, and then the
    /// link has the cause.
    async fn outcome<T>(&self, result: Result<T, Fault>) -> Result<T, Error> {
        match result {
            Err(fault) if fault.is_lock_lost() => {
                self.lock.expire();
                let _closed_or_open = timeout(self.link.delivery_time(), self.link.closed()).await;
                Err(self.lose(self.link.end().unwrap_or(fault)))
            }
            result => result.for_entity(&self.lock.source.name),
        }
    }

    /// Ends the session here at once, and on the broker after `pause`.
    async fn close_after(&self, pause: Duration) {
        self.lock.parked.close().await;
        let unsettled = self.unsettled.all().drain().map(|(_, (arrival, _))| arrival).collect();
        let link = Arc::clone(&self.link);
        let expires_at = self.lock.expires_at();
        self.end();
        if pause.is_zero() {
            // Closing the link returns unsettled and buffered messages without counting a delivery.
            link.close().await;
        } else {
            tokio::spawn(unlock_messages(Arc::clone(&link), unsettled));
            tokio::spawn(hold_until(link, Instant::now() + pause, expires_at, self.lock.source.lock_duration));
        }
    }

    async fn deliver(&self, limit: usize, deadline: Instant) -> Result<Vec<Delivery>, Error> {
        // While the namespace throttles, its credits are left to renewals and sends. Buffered messages cost nothing.
        let throttle = &self.link.client.throttle;
        if !(throttle.is_paused() && self.link.has_buffered()) {
            throttle.admit().await;
            self.link.prefetch(limit);
        }
        let Some(first) = self.next(deadline).await? else { return self.check().map(|()| Vec::new()) };
        let deliveries = std::iter::once(first).chain(self.link.take(limit - 1)).map(|mut arrival| {
            self.route.restore(&mut arrival.received.message);
            if arrival.received.message.time_to_live.is_some_and(|ttl| ttl < UNLIMITED_TTL) {
                self.lock.namespace.warn_once(&self.lock.source.name, TTL_WARNING);
            }
            self.unsettled.deliver(arrival, &self.link, Origin::Main, &self.lock.source)
        });
        Ok(deliveries.collect())
    }

    /// The next message, or `None` if a peek finds none either. A timeout alone proves nothing: the credit may still be
    /// in transit, and a session that is released with messages is offered again at once. An AMQP drain would tell, but
    /// fe2o3-amqp counts a message twice if it arrives just before the drain's response, and then issues two credits.
    async fn next(&self, deadline: Instant) -> Result<Option<Arrival>, Error> {
        let requested_at = self.prefetched_at.lock().take().unwrap_or_else(Instant::now);
        let receive = async |deadline| self.link.receive(deadline).await.map_err(|fault| self.lose(fault));
        if let Some(arrival) = receive(deadline.max(requested_at + self.link.delivery_time())).await? {
            return Ok(Some(arrival));
        }
        let after_unsettled = self.unsettled.all().values().map(|(arrival, _)| arrival.received.next_sequence()).max();
        match Management::of_link(&self.link).has_active(after_unsettled.unwrap_or(SequenceNumber(0))).await {
            Ok(true) => receive(Instant::now() + PEEKED_WAIT).await,
            Ok(false) => Ok(self.link.take(1).pop()),
            Err(fault) => {
                self.check()?;
                self.outcome(Err(fault)).await
            }
        }
    }
}

#[async_trait]
impl sprag_transport::SessionChecks for HeldSession {
    async fn preview(&self, max: usize) -> Result<Vec<Delivery>, Error> {
        self.check()?;
        let page = Management::of_link(&self.link).peek_active(SequenceNumber(0), max).await;
        let deliveries = self.outcome(page).await?.into_iter().map(|mut received| {
            self.route.restore(&mut received.message);
            received.take_delivery(new_lock_token(), Origin::Main, self.lock.source.max_delivery_count)
        });
        Ok(deliveries.collect())
    }
}

#[async_trait]
impl Session for HeldSession {
    fn id(&self) -> &SessionId {
        &self.lock.id
    }

    fn remaining(&self) -> Duration {
        self.lock.remaining()
    }

    async fn renew(&self) -> Result<Duration, Error> {
        self.check()?;
        let requested_at = Instant::now();
        let expiry = self.outcome(Management::of_link(&self.link).renew_session().await).await?;
        self.lock.namespace.check_lock_duration(&self.lock.source.name, requested_at, expiry);
        self.lock.finish_renewal(self, requested_at).await
    }

    async fn state(&self) -> Result<Option<Bytes>, Error> {
        self.check()?;
        self.outcome(Management::of_link(&self.link).state().await).await
    }

    async fn set_state(&self, state: Option<Bytes>) -> Result<(), Error> {
        self.check()?;
        self.outcome(Management::of_link(&self.link).set_state(state).await).await
    }

    /// Issues no credit while a delivery is unsettled, because the broker would deliver the next message.
    async fn receive(&self, wait: Duration) -> Result<Option<Delivery>, Error> {
        let deadline = Instant::now() + wait;
        loop {
            let changed = self.changed.notified();
            self.check()?;
            if self.unsettled.all().is_empty() {
                return Ok(self.deliver(1, deadline).await?.pop());
            }
            if Instant::now() >= deadline {
                return Ok(None);
            }
            tokio::select! {
                () = changed => {}
                () = self.link.closed() => {}
                () = sleep_until(deadline.min(self.lock.expires_at())) => {}
            }
        }
    }

    async fn receive_many(&self, limit: usize) -> Result<Vec<Delivery>, Error> {
        self.check()?;
        if limit == 0 {
            return Ok(Vec::new());
        }
        self.deliver(if self.may_prefetch { limit } else { 1 }, Instant::now()).await
    }

    /// The session's lock covers the buffered messages, so none expires on its own.
    fn prefetch(&self, count: usize) -> bool {
        if self.may_prefetch && !self.link.client.throttle.is_paused() {
            self.prefetched_at.lock().get_or_insert_with(Instant::now);
            self.link.prefetch(count);
        }
        self.may_prefetch
    }

    async fn receive_parked(&self) -> Result<Parked, Error> {
        self.link.client.throttle.admit().await;
        self.check()?;
        self.lock.parked.receive().await
    }

    async fn park(&self, delivery: &Delivery, _sequence: u32, copy: &Message) -> Result<(), Error> {
        self.check()?;
        self.lock.parked.park(delivery, copy).await
    }

    async fn settle(&self, lock: LockToken, settlement: Settlement) -> Result<(), Error> {
        self.check()?;
        let Some((arrival, _)) = self.unsettled.get(lock) else {
            return self.lock.parked.settle(lock, settlement).await;
        };
        match settle(&self.link, arrival, settlement).await {
            // The outcome is unknown, so the delivery is kept for another attempt.
            Err(fault) if !fault.is(condition::MESSAGE_LOCK_LOST) => self.outcome(Err(fault)).await,
            // The session's lock may outlive a delivery's.
            result => {
                self.unsettled.all().remove(&lock);
                self.changed.notify_waiters();
                result.for_entity(&self.lock.source.name)?;
                self.lock.namespace.failures.reset(&self.lock.source.name, &self.lock.id);
                Ok(())
            }
        }
    }

    async fn release(&self, pause: Duration) -> Result<(), Error> {
        // Counts a failure of the link that no call has noticed.
        if let Some(cause) = self.link.end() {
            self.lose(cause);
        }
        self.close_after(pause).await;
        Ok(())
    }
}

/// Keeps a released session locked for its backoff delay, because the broker cannot delay a session by itself.
async fn hold_until(link: Arc<ReceiveLink>, end: Instant, mut expires_at: Instant, lock_duration: Duration) {
    let margin = lock_duration / RENEW_AT;
    while expires_at < end + margin {
        sleep_until((expires_at - margin).min(end)).await;
        if Instant::now() >= end {
            break;
        }
        expires_at = Instant::now() + lock_duration;
        if let Err(fault) = Management::of_link(&link).renew_session().await {
            debug!(session = ?link.session, %fault, "a session lock was lost during its backoff delay");
            break;
        }
    }
    sleep_until(end).await;
    link.close().await;
}

/// Releases the messages of a session that is held for a backoff, so that an expired lock counts no delivery for them.
async fn unlock_messages(link: Arc<ReceiveLink>, mut arrivals: Vec<Arrival>) {
    // Best effort: the library discards a message that arrives after the revocation, so let those in flight arrive.
    sleep(link.delivery_time()).await;
    link.revoke_credit();
    arrivals.extend(link.take(usize::MAX));
    arrivals.sort_by_key(|arrival| arrival.received.sequence);
    for arrival in arrivals {
        if let Err(fault) = link.settle(arrival.info, Settlement::Release).await {
            debug!(session = ?link.session, %fault, "cannot release a message; it returns when the session closes");
            return;
        }
    }
}
