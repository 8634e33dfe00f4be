//! A claimed lane: reads its messages and settles them.
//!
//! Fetching writes nothing. A delivery is counted when it is abandoned or its lease expires. A worker that outlives its
//! lease takes that count back, so that an outage uses up no deliveries.

pub(super) mod fencing;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use sprag_clock::Backoff;
use sprag_core::{
    effect::StoreWrite,
    ids::{SequenceNumber, SessionId},
    message::{Delivery, LockToken, Origin},
    sql::TransactionId,
    time::Timestamp,
};
use sprag_engine::{Rejection, SMALL_FETCH};
use sprag_sql::{
    common::{
        fault::Fault,
        write::{Prepared, millis},
    },
    sql_store::calls::Call as _,
};
use sprag_store::{Written, codec};
use sprag_transport::{Error, Parked, Settlement};
use tokio::time::{Instant, sleep};
use tokio_postgres::Row;

use super::{
    calls::{Fetch, FetchParked, FetchSize, PARKED_SIZE, Release, Renew, Update},
    catalog::Entity,
    change::{Change, EXHAUSTED, EXPIRED, Move, Target},
    lane::{Lane, part, unique},
    prefetch,
    queues::{Queues, transport_error},
};
use crate::driver::{ReadColumn as _, Text};

/// Takes back the deliveries that the expiry of a lease counted, for a holder that has turned out to be alive.
const REFUND: &str = "WITH l AS (SELECT lane, head FROM sprag_lane WHERE lane = $1 FOR UPDATE) \
     UPDATE sprag_message SET deliveries = deliveries - 1 WHERE deliveries > 0 AND ctid = ANY (ARRAY(SELECT m.ctid \
     FROM l, LATERAL ((SELECT ctid FROM sprag_message WHERE lane = l.lane AND part = 0 AND seq >= l.head \
     ORDER BY seq LIMIT 1) UNION ALL (SELECT ctid FROM sprag_message WHERE lane = l.lane AND part = 2 \
     ORDER BY parked_as, seq LIMIT 1)) m))";

/// An older [`NextRow`] is read again, because its message may have expired or been removed.
const NEXT_ROW_AGE: Duration = Duration::from_millis(100);

/// The lane's only message, or that it has none, as the claim or the last commit has read it.
struct NextRow {
    row: Row,
    requested_at: Instant,
    received_at: Instant,
}

impl NextRow {
    fn is_fresh(&self) -> bool {
        self.received_at.elapsed() < NEXT_ROW_AGE
    }
}

/// Dropping a lease releases it, unless a message is unsettled: then it expires, as after a crash.
pub(super) struct Lease {
    pub(super) queues: Queues,
    pub(super) entity: Arc<Entity>,
    pub(super) session: Option<SessionId>,
    pub(super) lane: Lane,
    pub(super) token: i64,
    single_until: i64,
    held: Mutex<Held>,
    /// Locked while a commit changes the state, because others can see the commit before its response arrives here.
    state_change: tokio::sync::Mutex<()>,
}

struct Held {
    /// Never later than the end of the lease on the database's clock. `None` once released or lost.
    deadline: Option<Instant>,
    /// A write may or may not have committed, so what is known of the lane cannot be trusted.
    in_doubt: bool,
    /// Releasing the lease after it has expired takes back the delivery that the expiry counted.
    is_refundable: bool,
    /// A claim does not wait for the disk.
    is_unflushed: bool,
    state: Option<Bytes>,
    /// No active message has a lower number.
    head: i64,
    last_fetched: i64,
    /// The start of the last request that found the fetched messages in the lane.
    confirmed_at: Option<Instant>,
    /// The most bytes of the next read, if the worker has reserved memory for it.
    fetch_bound: Option<u64>,
    next_row: Option<NextRow>,
    prefetched: Option<Result<Vec<Delivery>, Error>>,
    unsettled: Vec<Delivery>,
}

/// Puts a lease in doubt if a commit of its state is dropped, because that commit can still take effect.
struct PendingState<'a>(Option<&'a Mutex<Held>>);

impl Drop for PendingState<'_> {
    fn drop(&mut self) {
        if let Some(held) = self.0 {
            held.lock().in_doubt = true;
        }
    }
}

impl Lease {
    pub(super) fn new(
        queues: &Queues,
        entity: &Arc<Entity>,
        token: i64,
        began: Instant,
        row: &Row,
    ) -> Result<Self, Fault> {
        let (lane, head) = (Lane(row.read(0)?), row.read(1)?);
        Ok(Self {
            queues: queues.clone(),
            entity: Arc::clone(entity),
            session: lane.session_id(),
            lane,
            token,
            single_until: row.read(2)?,
            held: Mutex::new(Held {
                deadline: Some(began + entity.spec.lock_duration),
                in_doubt: false,
                is_refundable: false,
                is_unflushed: true,
                state: row.read::<Option<Vec<u8>>>(3)?.map(Bytes::from),
                head,
                last_fetched: head - 1,
                confirmed_at: None,
                fetch_bound: None,
                next_row: None,
                prefetched: None,
                unsettled: Vec::new(),
            }),
            state_change: tokio::sync::Mutex::default(),
        })
    }

    pub(super) fn refundable(mut self) -> Self {
        self.held.get_mut().is_refundable = true;
        self
    }

    pub(super) fn head(&self) -> i64 {
        self.held.lock().head
    }

    pub(super) fn remaining(&self) -> Duration {
        self.held.lock().deadline.map_or(Duration::ZERO, |at| at.saturating_duration_since(Instant::now()))
    }

    fn held(&self) -> Result<MutexGuard<'_, Held>, Error> {
        let held = self.held.lock();
        let is_valid = !held.in_doubt && held.deadline.is_some_and(|at| at > Instant::now());
        is_valid.then_some(held).ok_or(Error::LockLost)
    }

    pub(super) async fn state(&self) -> Result<Option<Bytes>, Error> {
        let _unchanged = self.state_change.lock().await;
        Ok(self.held()?.state.clone())
    }

    pub(super) async fn set_state(&self, state: Option<Bytes>) -> Result<(), Error> {
        self.apply(Change { state: Some(state), ..Change::default() }).await
    }

    /// Saves the next fetch its query.
    pub(super) fn keep_next_row(&self, row: Option<Row>, requested_at: Instant) {
        self.held.lock().next_row = row.map(|row| NextRow { row, requested_at, received_at: Instant::now() });
    }

    fn next_row_size(&self) -> Option<u64> {
        let held = self.held.lock();
        let next = held.next_row.as_ref().filter(|next| next.is_fresh())?;
        Some(next.row.get::<_, i64>(prefetch::SIZE_COLUMN).unsigned_abs())
    }

    /// Reads the next message for [`Self::fetch`]. False if there is none.
    pub(super) async fn prefetch(&self) -> bool {
        let found = self.read(Origin::Main, 1).await;
        !self.held.lock().prefetched.insert(found).as_ref().is_ok_and(Vec::is_empty)
    }

    /// The next messages, or none while earlier ones are unsettled. Cancelling the call loses nothing.
    pub(super) async fn fetch(&self, limit: usize) -> Result<Vec<Delivery>, Error> {
        let is_busy = |held: &Held| held.unsettled.iter().any(|it| it.origin == Origin::Main);
        if is_busy(&*self.held()?) {
            return Ok(Vec::new());
        }
        let prefetched = self.held()?.prefetched.take();
        let deliveries = match prefetched {
            Some(found) => found?,
            None => self.read(Origin::Main, limit).await?,
        };
        let mut held = self.held()?;
        if is_busy(&held) {
            return Ok(Vec::new());
        }
        held.unsettled.extend_from_slice(&deliveries);
        Ok(deliveries)
    }

    pub(super) async fn fetch_parked(&self) -> Result<Parked, Error> {
        if self.held()?.unsettled.iter().any(|it| it.origin == Origin::Parked) {
            return Ok(Parked::Busy);
        }
        let is_bounded = self.held()?.fetch_bound.is_some();
        let oldest = self.read(Origin::Parked, 1).await?.pop();
        if oldest.is_none() && is_bounded && self.next_fetch_size(Origin::Parked).await? > 0 {
            return Ok(Parked::Busy);
        }
        self.held()?.unsettled.extend(oldest.clone());
        Ok(oldest.map_or(Parked::Empty { certain: true }, Parked::Copy))
    }

    /// The parked messages after the unsettled one. None after an expired lease, which one of them may have caused.
    pub(super) async fn fetch_more_parked(&self, limit: usize) -> Result<Vec<Delivery>, Error> {
        let first = self.held()?.unsettled.iter().find(|it| it.origin == Origin::Parked).map(|it| it.sequence);
        let Some(first) = first.filter(|first| first.0 > self.single_until) else { return Ok(Vec::new()) };
        let rows = self.rows(Origin::Parked, limit.saturating_add(1), SMALL_FETCH.cast_signed()).await;
        let mut rows = rows.map_err(transport_error)?;
        rows.sort_by_key(|row| (row.get::<_, Option<i64>>(3), row.get::<_, i64>(0)));
        // A message that must be disposed of ends the batch. The next `fetch_parked` then finds it.
        let deliverable = |row: &Row| match self.delivery(Origin::Parked, row) {
            Ok((delivery, None)) => Some(delivery),
            Ok((_, Some(_))) | Err(_) => None,
        };
        let more = Vec::from_iter(
            rows.iter().skip_while(|row| row.get::<_, i64>(0) != first.0).skip(1).map_while(deliverable),
        );
        self.held()?.unsettled.extend_from_slice(&more);
        Ok(more)
    }

    /// The most bytes that the next [`Self::fetch`] or [`Self::fetch_parked`] reads.
    pub(super) async fn next_fetch_size(&self, origin: Origin) -> Result<u64, Error> {
        let (inner, lane) = (&self.queues.0, self.lane.clone());
        let size = match (origin, self.next_row_size()) {
            (Origin::Main, Some(size)) => Ok(size),
            (Origin::Main, None) => FetchSize { lane, head: self.head() }.submit(&inner.fetch_sizes, &inner.pool).await,
            (Origin::Parked, _) => self.queues.count(PARKED_SIZE, vec![Box::new(lane.0)]).await,
        };
        let size = size.map_err(transport_error)?;
        self.held.lock().fetch_bound = Some(size.max(SMALL_FETCH));
        Ok(size)
    }

    /// Disposes of expired, exhausted and unreadable messages on the way.
    async fn read(&self, origin: Origin, limit: usize) -> Result<Vec<Delivery>, Error> {
        let bound = self.held.lock().fetch_bound.take();
        let max_bytes = bound.and_then(|bytes| i64::try_from(bytes).ok()).unwrap_or(i64::MAX);
        loop {
            let next = self.held.lock().next_row.take_if(|_| origin == Origin::Main);
            let (began, rows) = match next.filter(NextRow::is_fresh) {
                Some(next) => (next.requested_at, Vec::from_iter(Some(next.row).filter(prefetch::has_message))),
                None => (Instant::now(), self.rows(origin, limit, max_bytes).await.map_err(transport_error)?),
            };
            let (mut change, mut deliveries) = (Change::default(), Vec::new());
            for row in &rows {
                match self.delivery(origin, row) {
                    Ok((delivery, None)) => deliveries.push(delivery),
                    Ok((delivery, Some(target))) => self.plan(&mut change, &delivery, target),
                    Err(fault) => {
                        change.moves.push(self.moved(origin, row.get(0), dead("InvalidMessage", fault.to_string())))
                    }
                }
            }
            if !change.moves.is_empty() {
                self.apply(change).await?;
                continue;
            }
            deliveries.sort_by_key(|it| it.sequence);
            if !deliveries.is_empty() {
                self.held.lock().confirmed_at = Some(began);
            }
            if origin == Origin::Main {
                let mut held = self.held()?;
                held.head = deliveries.first().map_or(held.last_fetched + 1, |it| it.sequence.0);
                held.last_fetched = deliveries.last().map_or(held.last_fetched, |it| it.sequence.0);
            }
            return Ok(deliveries);
        }
    }

    async fn rows(&self, origin: Origin, limit: usize, max_bytes: i64) -> Result<Vec<Row>, sprag_store::Error> {
        let lane = self.lane.clone();
        if origin == Origin::Parked {
            let fetch = FetchParked { lane, limit, max_bytes };
            return fetch.submit(&self.queues.0.parked_fetches, &self.queues.0.pool).await;
        }
        let limit = if self.held.lock().last_fetched < self.single_until { 1 } else { limit };
        Fetch { lane, head: self.head(), limit, max_bytes }.submit(&self.queues.0.fetches, &self.queues.0.pool).await
    }

    /// With the place where it goes if it must not be delivered.
    fn delivery(&self, origin: Origin, row: &Row) -> Result<(Delivery, Option<Target>), Fault> {
        let count = |number: i64| u32::try_from(number).unwrap_or(u32::MAX);
        let (spec, session) = (&self.entity.spec, row.read::<Option<Text<String>>>(5)?);
        let earlier = count(row.read(1)?);
        let delivery = Delivery {
            sequence: SequenceNumber(row.read(0)?),
            origin,
            lock: LockToken(unique().cast_unsigned()),
            delivery_count: earlier.saturating_add(1),
            max_delivery_count: spec.max_delivery_count,
            enqueued_at: Timestamp(row.read(2)?),
            parked_as: row.read::<Option<i64>>(3)?.map(count),
            id_assigned: row.read(4)?,
            message: codec::decode(row.read(6)?, row.read(7)?, session.as_ref().map(|it| &*it.0))?.into(),
        };
        let disposal = match row.read(8)? {
            true if origin == Origin::Main && !spec.dead_letter_on_expiry => {
                self.queues.catalog().unmatched.record_expired(&spec.name);
                Some(Target::Removed)
            }
            true => Some(dead(EXPIRED, "the message's time to live has expired".to_owned())),
            false => self.exhausted(earlier).filter(|_| origin == Origin::Main),
        };
        Ok((delivery, disposal))
    }

    fn exhausted(&self, deliveries: u32) -> Option<Target> {
        let max = self.entity.spec.max_delivery_count;
        let is_exhausted = deliveries >= max && !self.queues.0.keeps_exhausted.read().contains(&self.entity.id);
        is_exhausted.then(|| dead(EXHAUSTED, format!("delivered {deliveries} times; the limit is {max}")))
    }

    /// The unsettled delivery that has this lock.
    pub(super) fn unsettled(&self, lock: LockToken) -> Result<Delivery, Error> {
        self.held()?.unsettled.iter().find(|it| it.lock == lock).cloned().ok_or(Error::LockLost)
    }

    /// Adds the move of a delivery to a change.
    pub(super) fn plan(&self, change: &mut Change, delivery: &Delivery, mut to: Target) {
        if let Target::Dead(rejection) = &to
            && let Some(forwarded) = self.queues.catalog().route_dead(&self.entity, delivery, rejection)
        {
            change.sends.push(forwarded);
            to = Target::Removed;
        }
        change.moves.push(self.moved(delivery.origin, delivery.sequence.0, to));
    }

    fn moved(&self, origin: Origin, seq: i64, to: Target) -> Move {
        let part = if origin == Origin::Parked { part::PARKED } else { part::ACTIVE };
        Move { entity: self.entity.id, part, seq, to }
    }

    pub(super) async fn settle(&self, lock: LockToken, settlement: Settlement) -> Result<(), Error> {
        let (delivery, mut change) = (self.unsettled(lock)?, Change::default());
        let target = match settlement {
            Settlement::Complete => Some(Target::Removed),
            Settlement::DeadLetter { reason, description } => Some(dead(&reason, description)),
            Settlement::Abandon if delivery.origin == Origin::Main => {
                let exhausted = self.exhausted(delivery.delivery_count);
                self.plan(&mut change, &delivery, Target::Abandoned);
                exhausted
            }
            Settlement::Abandon | Settlement::Release => {
                self.held()?.unsettled.retain(|it| it.lock != lock);
                return Ok(());
            }
        };
        if let Some(target) = target {
            self.plan(&mut change, &delivery, target);
        }
        self.apply(change).await
    }

    /// Commits a change under this lease.
    pub(super) async fn apply(&self, change: Change) -> Result<(), Error> {
        self.commit(change, Vec::new(), None).await.map(drop).map_err(transport_error)
    }

    /// Commits a change together with store writes and the handler's open transaction.
    pub(super) async fn commit(
        &self,
        mut change: Change,
        mut writes: Vec<Prepared>,
        transaction: Option<TransactionId>,
    ) -> Result<Written, sprag_store::Error> {
        let _changing = if change.state.is_some() { Some(self.state_change.lock().await) } else { None };
        let stored = self.held().map_err(|_| sprag_store::Error::Fenced)?.state.clone();
        change.hold = Some((self.lane.clone(), self.token));
        let state = change.state.take().map(|state| state.filter(|bytes| !bytes.is_empty()));
        let state = state.filter(|state| self.session.is_some() && *state != stored);
        change.state.clone_from(&state);
        let moved = Vec::from_iter(change.moves.iter().map(|it| it.seq));
        let work = self.queues.work_of(&change);
        if writes.is_empty() {
            writes.push(Prepared { is_optimistic: true, ..Prepared::new(&"".into(), StoreWrite::default())? });
        }
        let ends_action = writes.iter().any(|write| write.action.is_some());
        let request = self.prefetch_request(&change, &moved, ends_action);
        change.prefetch.clone_from(&request);
        let began = Instant::now();
        let confirmed_at = change.requires.map(|_| began);
        writes[0].queues = Some(Box::new(change));
        let changes_session = state.is_some() && self.lane.entity() == self.entity.id;
        let mut pending = PendingState(changes_session.then_some(&self.held));
        let result = self.queues.0.store.commit_with(writes, transaction).await;
        pending.0.take();
        self.keep_next_row(request.and_then(|request| request.found.lock().take()), began);
        let mut held = self.held.lock();
        match &result {
            Ok(_) => {
                held.unsettled.retain(|it| !moved.contains(&it.sequence.0));
                // The log is written in order, so the commit has flushed the claim. Handlers' SQL can change settings.
                held.is_unflushed &= transaction.is_some();
                held.confirmed_at = held.confirmed_at.max(confirmed_at);
                if let Some(state) = state {
                    held.state = state;
                }
                self.queues.announce(work);
            }
            Err(sprag_store::Error::Fenced) => held.deadline = None,
            // A feed's lane has no messages or state to be in doubt about, and a repeated batch is only a redelivery.
            Err(sprag_store::Error::Unavailable(_)) => held.in_doubt = self.lane.entity() == self.entity.id,
            Err(_) => {}
        }
        result
    }

    /// A change that settles all fetched messages is followed by a fetch. A step waits for it, and so does a caller's
    /// next call, whose send can only claim a lane that has been released. In a group repair, a separate fetch would
    /// spread the sessions over more and smaller batches.
    fn prefetch_request(&self, change: &Change, moved: &[i64], ends_action: bool) -> Option<Arc<prefetch::Request>> {
        let held = self.held.lock();
        let is_awaited = ends_action || change.has_call_record || change.lanes().any(|lane| *lane == self.lane);
        let continues =
            is_awaited && self.session.is_some() && held.unsettled.iter().all(|it| moved.contains(&it.sequence.0));
        let request = || prefetch::Request { lane: self.lane.clone(), head: held.head, found: Mutex::default() };
        continues.then(request).map(Arc::new)
    }

    fn update(&self, millis: i64) -> Update {
        Update { lane: self.lane.clone(), token: self.token, millis }
    }

    pub(super) async fn renew(&self) -> Result<Duration, Error> {
        if self.remaining().is_zero() {
            return Err(Error::LockLost);
        }
        let (inner, duration, began) = (&self.queues.0, self.entity.spec.lock_duration, Instant::now());
        Renew(self.update(millis(duration))).submit(&inner.renewals, &inner.pool).await.map_err(transport_error)?;
        *self.held.lock().deadline.as_mut().ok_or(Error::LockLost)? = began + duration;
        Ok(self.remaining())
    }

    /// Ends the lease. Unsettled messages return without counting a delivery.
    pub(super) fn release(&self, delay: Duration) -> impl Future<Output = Result<(), Error>> + use<> {
        let (is_held, is_refundable) = {
            let mut held = self.held.lock();
            (held.deadline.take().is_some_and(|at| at > Instant::now()), std::mem::take(&mut held.is_refundable))
        };
        // A session goes behind the others; a single message returns to its place at the front.
        let millis = if delay.is_zero() { -i64::from(self.session.is_none()) } else { millis(delay) };
        let (queues, update) = (self.queues.clone(), self.update(millis));
        async move {
            if !is_held && !is_refundable {
                return Err(Error::LockLost);
            }
            let result = queues.release_lane(&update, delay, is_refundable).await;
            if matches!(result, Err(Error::Unavailable(_))) {
                // Otherwise an outage would stall the lane until its lease expires, and count a delivery.
                queues.release_in_background(update, delay, is_refundable);
            }
            if is_held { result } else { Err(Error::LockLost) }
        }
    }

    /// Releases a lease that nothing waits for.
    pub(super) fn abandon(&self) -> impl Future<Output = ()> + use<> {
        let released = self.release(Duration::ZERO);
        async move {
            if let Err(error) = released.await {
                tracing::debug!(%error, "cannot release an unused lease; it will expire");
            }
        }
    }
}

impl Queues {
    /// Retries until the database is reachable.
    pub(super) fn release_in_background(&self, update: Update, delay: Duration, is_refundable: bool) {
        let queues = Arc::downgrade(&self.0);
        tokio::spawn(async move {
            let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
            while let Some(queues) = queues.upgrade().map(Queues)
                && let Err(Error::Unavailable(_)) = queues.release_lane(&update, delay, is_refundable).await
            {
                drop(queues);
                sleep(backoff.next_delay()).await;
            }
        });
    }

    async fn release_lane(&self, update: &Update, delay: Duration, is_refundable: bool) -> Result<(), Error> {
        let result = Release(update.clone()).submit(&self.0.releases, &self.0.pool).await;
        match result {
            Ok(true) => {
                self.0.awaited.hint_lane(&update.lane);
                self.0.wake.notify_after(update.lane.entity(), delay);
            }
            Err(sprag_store::Error::Fenced) if is_refundable => {
                self.rows(REFUND, vec![Box::new(update.lane.0.clone())]).await.map_err(transport_error)?;
            }
            _ => {}
        }
        result.map(drop).map_err(transport_error)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let held = self.held.get_mut();
        if held.deadline.is_some()
            && held.unsettled.is_empty()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(self.abandon());
        }
    }
}

fn dead(reason: &str, description: String) -> Target {
    Target::Dead(Rejection { reason: reason.to_owned(), description })
}
