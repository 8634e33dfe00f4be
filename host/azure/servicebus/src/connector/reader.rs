//! Receives messages, waits until they are stored, and completes them.
//!
//! Each session has at most one chunk that waits to be stored, and so has a queue without sessions. That keeps the
//! order, and means that a message is in the ledger before its redelivery is examined.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use sprag_core::{
    ids::{SequenceNumber, SessionId},
    message::{Delivery, LockToken},
    session_state::SessionState,
};
use sprag_engine::Inbound;
use sprag_transport::{Error, Part, Session, Settlement};
use tokio::{
    sync::{Mutex, mpsc, oneshot, watch},
    time::{Instant, sleep},
};
use tracing::debug;

use super::{
    alerts::{BLOCKED_RECHECK, SourceAlerts},
    ledger::{Entry, Ledger},
    mapping,
    queue::{SourceQueue, refuse_partitioned},
};

/// The links of one connection.
const MAX_SESSIONS: usize = 128;
/// What all links together request ahead.
const PREFETCH_MESSAGES: usize = 4_096;
const PREFETCH_BYTES: usize = 16 << 20;
/// What one link requests if its messages all turn out to have the maximum size. A session's link has a lower limit.
const MAX_LINK_BYTES: usize = 64 << 20;
/// With a lower delivery limit, a message has no delivery to spare for a prefetch.
const MIN_DELIVERY_LIMIT: u32 = 3;
/// A peek's response has a size limit, so it can omit the successor of a larger message.
const SMALL_BODY: usize = 64 << 10;
/// After this long, a session makes room for the others.
const TURN: Duration = Duration::from_secs(2);
/// An accept that succeeds within this time suggests a backlog. Additional accepts wait no longer.
const BACKLOG_WAIT: Duration = Duration::from_secs(1);
const IDLE_WAIT: Duration = Duration::from_secs(60);
/// How long a pause waits for the responses to requests in flight.
const PAUSE_GRACE: Duration = Duration::from_millis(100);

/// Messages of one link, in order.
pub(super) struct Chunk {
    pub(super) messages: Vec<Inbound>,
    pub(super) entries: Vec<Entry>,
    pub(super) stored: oneshot::Sender<()>,
}

/// How much to request. It outlasts a pause, so that reading resumes at full speed.
pub(super) struct Demand {
    max_backlog: usize,
    max_window: usize,
    /// Concurrent accepts. Each is billed, so an idle queue gets one.
    accepts: AtomicUsize,
    /// Links that are open or being opened.
    links: AtomicUsize,
    /// The size of the largest recent message.
    largest: AtomicUsize,
    /// For a queue without sessions. A session decides this in each turn.
    is_prefetching: AtomicBool,
}

impl Demand {
    pub(super) fn new(max_backlog: u64, max_message_size: u64) -> Self {
        let largest = usize::try_from(max_message_size).unwrap_or(usize::MAX).max(1);
        Self {
            max_backlog: usize::try_from(max_backlog).unwrap_or(usize::MAX),
            max_window: MAX_LINK_BYTES / largest,
            accepts: AtomicUsize::new(1),
            links: AtomicUsize::new(1),
            largest: AtomicUsize::new(largest),
            is_prefetching: AtomicBool::new(false),
        }
    }

    /// One link's share of the prefetch.
    fn window(&self, is_prefetching: bool) -> usize {
        if !is_prefetching {
            return 1;
        }
        let total = (PREFETCH_BYTES / self.largest.load(Relaxed).max(1)).min(PREFETCH_MESSAGES).min(self.max_backlog);
        (total / self.links.load(Relaxed).max(1)).min(self.max_window).max(1)
    }

    fn observe(&self, deliveries: &[Delivery]) {
        let sizes = deliveries.iter().map(|delivery| delivery.message.body.len());
        self.largest.store(sizes.fold(self.largest.load(Relaxed) / 8 * 7, usize::max), Relaxed);
    }
}

pub(super) struct Reader {
    pub(super) queue: SourceQueue,
    pub(super) lock_duration: Duration,
    pub(super) ledger: Arc<Ledger>,
    pub(super) demand: Arc<Demand>,
    pub(super) alerts: SourceAlerts,
    pub(super) chunks: mpsc::UnboundedSender<Result<Chunk, Error>>,
    /// Once true, the reader requests no more. It still stores what it has requested, so that nothing is redelivered.
    pub(super) pausing: watch::Sender<bool>,
}

impl Reader {
    fn is_pausing(&self) -> bool {
        *self.pausing.borrow()
    }

    /// Returns `None` if `work` outlasts the grace period of a pause.
    async fn until_paused<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let paused = async {
            // This reader has a sender, so the channel stays open.
            drop(self.pausing.subscribe().wait_for(|is_pausing| *is_pausing).await);
            sleep(PAUSE_GRACE).await;
        };
        tokio::select! {
            biased;
            result = work => Some(result),
            () = paused => None,
        }
    }

    /// A lost lock only causes a redelivery. Any other error ends the subscription.
    fn report(&self, result: Result<(), Error>) {
        let Err(error) = result else { return };
        debug!(queue = %self.queue.name, %error, "a connector's request has failed");
        if !matches!(error, Error::LockLost) {
            self.pausing.send_replace(true);
            // Without a receiver, the subscription has ended already.
            drop(self.chunks.send(Err(error)));
        }
    }

    pub(super) async fn read_sessions(self) {
        let max_sessions = MAX_SESSIONS.min(self.demand.max_backlog);
        let mut accepts = FuturesUnordered::new();
        let mut turns = FuturesUnordered::new();
        // After a lost lock, the broker can grant a session whose previous turn has not ended here.
        let mut in_turn: BTreeMap<SessionId, Weak<Mutex<()>>> = BTreeMap::new();
        loop {
            let wanted = self.demand.accepts.load(Relaxed).min(max_sessions - turns.len());
            while !self.is_pausing() && accepts.len() < wanted {
                accepts.push(self.accept(if accepts.is_empty() { IDLE_WAIT } else { BACKLOG_WAIT }));
            }
            self.demand.links.store(accepts.len() + turns.len(), Relaxed);
            tokio::select! {
                biased;
                Some(accepted) = accepts.next() => match accepted {
                    Ok(Some(session)) => {
                        in_turn.retain(|_, lock| lock.strong_count() > 0);
                        let lock = in_turn.get(session.id()).and_then(Weak::upgrade).unwrap_or_default();
                        in_turn.insert(session.id().clone(), Arc::downgrade(&lock));
                        turns.push(self.take_turn(session, lock));
                    }
                    other => self.report(other.map(drop)),
                },
                Some(result) = turns.next() => self.report(result),
                else => return,
            }
        }
    }

    async fn accept(&self, wait: Duration) -> Result<Option<Arc<dyn Session>>, Error> {
        let began = Instant::now();
        let accepted = self.until_paused(self.queue.transport.accept_next(&self.queue.name, wait)).await;
        let accepts = self.demand.accepts.load(Relaxed);
        let accepts = match &accepted {
            Some(Ok(Some(_))) if began.elapsed() < BACKLOG_WAIT => accepts + 1,
            _ => accepts - 1,
        };
        self.demand.accepts.store(accepts.clamp(1, MAX_SESSIONS), Relaxed);
        accepted.unwrap_or(Ok(None))
    }

    async fn take_turn(&self, session: Arc<dyn Session>, lock: Arc<Mutex<()>>) -> Result<(), Error> {
        let mut delay = Duration::ZERO;
        let read = async {
            let _in_turn = lock.lock().await;
            // The second message only shows whether the first is alone.
            let (state, preview) = tokio::join!(session.state(), session.preview(2));
            // State that Sprag cannot read belongs to another application, and holds no block of direct mode.
            let state = SessionState::from_bytes(state?.as_deref());
            if state.is_ok_and(|state| state.block.is_some() || state.parked > 0) {
                self.alerts.report_blocked(&self.queue.name, session.id());
                delay = BLOCKED_RECHECK;
                return Ok(());
            }
            self.read_session(&*session, preview?).await
        };
        let result = self.while_renewing(read, || async { session.renew().await.map(drop) }).await;
        result.and(session.release(delay).await)
    }

    /// The broker dead-letters a message whose last lock expires, and its session continues. A redelivery is therefore
    /// stored from the preview, before it is locked again. Later messages of a turn have a delivery to spare.
    async fn read_session(&self, session: &dyn Session, mut preview: Vec<Delivery>) -> Result<(), Error> {
        let began = Instant::now();
        let complete = |lock| session.settle(lock, Settlement::Complete);
        let is_alone = matches!(&*preview, [only] if only.message.body.len() < SMALL_BODY);
        preview.truncate(1);
        let is_delivered_once = preview.iter().any(|first| first.max_delivery_count == 1);
        if is_delivered_once || preview.iter().any(|first| first.delivery_count > 1) {
            self.store(&mut preview).await?;
        }
        // Requests nothing. The transport allows no prefetch in a session that has just failed.
        let may_prefetch = session.prefetch(0);
        let mut wanted = self.demand.window(may_prefetch && !is_alone && allows_prefetch(&preview));
        drop(preview);
        let mut stored = session.receive_many(wanted).await?;
        wanted -= stored.len();
        if is_alone || is_delivered_once {
            self.store(&mut stored).await?;
            return self.complete(&stored, complete).await;
        }
        while !stored.is_empty() {
            self.store(&mut stored).await?;
            let is_prefetching = may_prefetch && allows_prefetch(&stored);
            if !is_prefetching {
                self.complete(&std::mem::take(&mut stored), complete).await?;
            }
            if !self.is_pausing() && began.elapsed() < TURN {
                wanted = wanted.max(self.demand.window(is_prefetching));
            }
            let (completed, received) = tokio::join!(self.complete(&stored, complete), session.receive_many(wanted));
            completed?;
            stored = received?;
            wanted -= stored.len();
        }
        Ok(())
    }

    /// The link outlasts a lease, so it can hold old deliveries of messages that another host has since stored,
    /// completed and removed from the ledger. Locks expire in delivery order, so one renewal under this lease proves
    /// that no such delivery follows. Prefetching starts only after that.
    pub(super) async fn read_without_sessions(self) {
        let SourceQueue { transport, name } = &self.queue;
        let complete = |lock| transport.settle(name, lock, Settlement::Complete);
        let mut is_prefetching = self.demand.is_prefetching.load(Relaxed);
        let mut may_be_stale = !is_prefetching;
        let mut wanted = self.demand.window(is_prefetching);
        if !is_prefetching && let Err(error) = self.store_redeliveries().await {
            return self.report(Err(error));
        }
        let mut stored = Vec::new();
        loop {
            let receive = self.until_paused(transport.receive(name, wanted, IDLE_WAIT));
            let (completed, received) = tokio::join!(self.complete(&stored, complete), receive);
            self.report(completed);
            stored = match received {
                Some(Ok(deliveries)) if wanted > 0 => deliveries,
                Some(Err(error)) => return self.report(Err(error)),
                _ => return,
            };
            wanted -= stored.len();
            let locks: Vec<LockToken> = stored.iter().map(|delivery| delivery.lock).collect();
            let renew = || for_each(&locks, |lock| transport.renew(name, lock));
            let release = || for_each(&locks, |lock| transport.settle(name, lock, Settlement::Release));
            if may_be_stale && let Err(error) = renew().await {
                self.report(Err(error));
                self.report(release().await);
                stored.clear();
            }
            if self.while_renewing(self.store(&mut stored), renew).await.is_err() {
                return self.report(release().await);
            }
            if !stored.is_empty() {
                may_be_stale = false;
                is_prefetching = allows_prefetch(&stored);
                self.demand.is_prefetching.store(is_prefetching, Relaxed);
            }
            if !is_prefetching {
                self.report(self.complete(&std::mem::take(&mut stored), complete).await);
            }
            if !self.is_pausing() {
                wanted = wanted.max(self.demand.window(is_prefetching));
            }
        }
    }

    /// A crash loop locks the front of a queue without sessions again and again. Storing its redeliveries from a peek
    /// lets them run even if the broker then dead-letters them.
    async fn store_redeliveries(&self) -> Result<(), Error> {
        let mut page = self.queue.peek(SequenceNumber(0), self.demand.window(true)).await?;
        page.retain(|peeked| peeked.part == Part::Active && peeked.delivery_count > 0);
        let mut redeliveries = Vec::from_iter(page.into_iter().map(mapping::unlocked_delivery));
        self.store(&mut redeliveries).await
    }

    /// Keeps locks while the engine is slow or full, because each expiry would use up a delivery.
    async fn while_renewing<T, F>(&self, work: impl Future<Output = T>, renew: impl Fn() -> F) -> T
    where
        F: Future<Output = Result<(), Error>>,
    {
        let renewing = async {
            loop {
                sleep(self.lock_duration / 3).await;
                if let Err(error) = renew().await {
                    debug!(queue = %self.queue.name, %error, "cannot renew a connector's lock");
                }
            }
        };
        tokio::select! {
            biased;
            result = work => result,
            never = renewing => never,
        }
    }

    /// Returns once all messages are durable in the engine. Fails if the subscription has ended, or on partitions.
    async fn store(&self, deliveries: &mut [Delivery]) -> Result<(), Error> {
        self.demand.observe(deliveries);
        let mut entries = BTreeSet::new();
        let mut messages = Vec::new();
        for delivery in deliveries {
            refuse_partitioned(&self.queue.name, delivery.sequence)?;
            let entry = Entry::of(delivery);
            if !self.ledger.contains(entry) && entries.insert(entry) {
                messages.push(mapping::take_inbound(&self.queue.name, delivery));
            }
        }
        if messages.is_empty() {
            return Ok(());
        }
        let (stored, is_stored) = oneshot::channel();
        let chunk = Chunk { messages, entries: Vec::from_iter(entries), stored };
        if self.chunks.send(Ok(chunk)).is_err() || is_stored.await.is_err() {
            return Err(Error::Cancelled);
        }
        Ok(())
    }

    async fn complete<F>(&self, stored: &[Delivery], complete: impl Fn(LockToken) -> F) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Error>>,
    {
        let requests: Vec<F> = stored.iter().map(|delivery| complete(delivery.lock)).collect();
        let mut outcome = Ok(());
        for (result, delivery) in join_all(requests).await.into_iter().zip(stored) {
            match result {
                Ok(()) => self.ledger.remove(Entry::of(delivery)),
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }
}

/// An expired lock costs every prefetched message a delivery, so redeliveries are received singly.
fn allows_prefetch(deliveries: &[Delivery]) -> bool {
    deliveries.last().is_some_and(|last| last.delivery_count == 1 && last.max_delivery_count >= MIN_DELIVERY_LIMIT)
}

/// Finishes all requests, and returns the first error.
async fn for_each<T, F>(locks: &[LockToken], request: impl Fn(LockToken) -> F) -> Result<(), Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let requests: Vec<F> = locks.iter().copied().map(request).collect();
    join_all(requests).await.into_iter().try_for_each(|result| result.map(drop))
}
