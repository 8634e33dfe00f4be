//! The connection pool of every SQL store: `deadpool`, with a policy for outages, full servers and idle connections.
//!
//! A connection returns to the pool only if its user says that it is clean. Otherwise a response may still be in
//! flight or a transaction open, so it is closed. A call runs in its own task, and finishes if its caller is dropped.

use std::{
    fmt::Display,
    ops::{Deref, DerefMut},
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use deadpool::{
    Runtime,
    managed::{self, Metrics, Object, PoolError, QueueMode, RecycleResult, TimeoutType, Timeouts},
};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sprag_clock::{Backoff, Instant};
use sprag_store::Error;
use tokio::sync::{Notify, Semaphore};

use crate::common::fault::Fault;

/// Idle connections are closed after this time, before a firewall drops them or another host runs short.
const IDLE: Duration = Duration::from_secs(4);
/// The delays between connection attempts during an outage.
const OUTAGE_DELAYS: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// A server that has no connection left is asked for one this often, by all callers together.
const FULL_PAUSE: Duration = Duration::from_millis(200);

const BUSY: &str = "no connection to the database became free in time";

/// Opens connections. It limits the time of each attempt itself.
pub trait Manager: managed::Manager<Error: Display> + 'static {
    /// Whether callers should wait for a connection instead of failing with `error`. `has_reusable`: one of the pool's
    /// connections is idle, or will be after a call.
    fn is_full(error: &Self::Error, has_reusable: bool) -> bool;

    /// How often a full server is asked for another connection while the pool has one. A refused attempt is slow and
    /// holds up a whole batch.
    const GROWTH_PAUSE: Duration = Duration::from_secs(2);

    /// The error for a failure of the pool itself.
    fn unavailable(text: String) -> Self::Error;
}

/// A connection and the start of its idle time. `deadpool` records only when a connection was checked out.
struct Slot<T> {
    connection: T,
    idle_since: Instant,
}

struct SlotManager<M>(M);

impl<M: Manager> managed::Manager for SlotManager<M> {
    type Type = Slot<M::Type>;
    type Error = M::Error;

    async fn create(&self) -> Result<Slot<M::Type>, M::Error> {
        let connection = self.0.create().await?;
        Ok(Slot { connection, idle_since: Instant::now() })
    }

    async fn recycle(&self, slot: &mut Slot<M::Type>, metrics: &Metrics) -> RecycleResult<M::Error> {
        self.0.recycle(&mut slot.connection, metrics).await
    }
}

pub struct ConnectionPool<M: Manager> {
    pool: managed::Pool<SlotManager<M>>,
    /// The longest wait for a connection. A login that has begun by then still runs to its own time limit.
    wait: Duration,
    outage: Mutex<Option<Outage>>,
    /// When the server was last asked for a connection and why it refused, if it has none left.
    full: Mutex<Option<(Instant, String)>>,
    /// A connection has been returned or closed.
    freed: Notify,
    /// The number of connections that are [pinned](Pooled::pin).
    pinned: AtomicUsize,
    lent: AtomicUsize,
}

/// The last of a series of failed connection attempts.
struct Outage {
    failed_at: Instant,
    earlier_failures: u32,
    error: Error,
}

pub fn check_limits(size: usize, timeouts: [Duration; 2]) -> Result<(), String> {
    if size == 0 || size > Semaphore::MAX_PERMITS {
        return Err("a pool needs at least one connection".to_owned());
    }
    if timeouts.iter().any(|timeout| timeout.as_millis() == 0) {
        return Err("a database timeout must be at least 1 ms".to_owned());
    }
    Ok(())
}

impl<M: Manager> ConnectionPool<M> {
    /// `size` and `wait` must have passed [`check_limits`].
    pub fn new(manager: M, size: usize, wait: Duration) -> Arc<Self> {
        let pool = managed::Pool::builder(SlotManager(manager))
            .max_size(size)
            // The same few connections are reused, so the others can become idle.
            .queue_mode(QueueMode::Lifo)
            .runtime(Runtime::Tokio1)
            .build()
            .expect("building fails only without a runtime");
        let (outage, full, freed, pinned, lent) = Default::default();
        let pool = Arc::new(Self { pool, wait, outage, full, freed, pinned, lent });
        tokio::spawn(Self::close_idle(Arc::downgrade(&pool)));
        pool
    }

    pub fn manager(&self) -> &M {
        &self.pool.manager().0
    }

    /// A connection for startup, where the caller needs the cause of a failure.
    pub async fn first(self: &Arc<Self>) -> Result<Pooled<M>, M::Error> {
        self.get().await.map_err(|error| match error {
            PoolError::Backend(error) => error,
            _ => M::unavailable(BUSY.to_owned()),
        })
    }

    /// During an outage, repeats the last error until the next connection attempt is due.
    pub async fn lend(self: &Arc<Self>) -> Result<Pooled<M>, Error> {
        if let Some(error) = self.pending_error()
            && !self.has_reusable()
        {
            return Err(error);
        }
        match self.get().await {
            Ok(pooled) => {
                *self.outage.lock() = None;
                Ok(pooled)
            }
            Err(PoolError::Backend(error)) => {
                let (error, mut outage) = (Error::Unavailable(error.to_string()), self.outage.lock());
                let earlier_failures = outage.as_ref().map_or(0, |last| last.earlier_failures.saturating_add(1));
                *outage = Some(Outage { failed_at: Instant::now(), earlier_failures, error: error.clone() });
                Err(error)
            }
            // The pool has no hooks and is never closed, so only the wait can have failed.
            Err(_) => Err(Error::Unavailable(BUSY.to_owned())),
        }
    }

    fn pending_error(&self) -> Option<Error> {
        let is_recent = |last: &&Outage| last.failed_at.elapsed() < OUTAGE_DELAYS.delay(last.earlier_failures);
        self.outage.lock().as_ref().filter(is_recent).map(|last| last.error.clone())
    }

    fn has_reusable(&self) -> bool {
        self.pool.status().size > self.pinned.load(Relaxed)
    }

    /// `deadpool`'s own count of available connections also subtracts the callers that are logging in.
    fn has_idle(&self) -> bool {
        self.pool.status().size > self.lent.load(Relaxed)
    }

    /// A full server is no outage: this waits until a connection is returned, here or by another host.
    async fn get(self: &Arc<Self>) -> Result<Pooled<M>, PoolError<M::Error>> {
        let deadline = Instant::now() + self.wait;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if self.has_idle() || self.may_grow(self.pool.status().size) {
                let timeouts = Timeouts { wait: Some(left), create: None, recycle: None };
                match self.pool.timeout_get(&timeouts).await {
                    Ok(object) => {
                        if Object::metrics(&object).recycle_count == 0 {
                            *self.full.lock() = None;
                        }
                        self.lent.fetch_add(1, Relaxed);
                        let (object, pool) = (Some(object), Arc::clone(self));
                        return Ok(Pooled { object, pool, is_clean: false, is_pinned: false });
                    }
                    Err(PoolError::Backend(error)) if M::is_full(&error, self.has_reusable()) => {
                        *self.full.lock() = Some((Instant::now(), error.to_string()));
                    }
                    Err(error) => {
                        *self.full.lock() = None;
                        return Err(error);
                    }
                }
            } else {
                tokio::select! {
                    () = self.freed.notified() => {}
                    () = tokio::time::sleep(FULL_PAUSE.min(left)) => {}
                }
            }
            // After the deadline, only a connection that has been returned meanwhile is worth another round.
            if Instant::now() >= deadline && !self.has_idle() {
                let refusal = self.full.lock().clone().map(|(_, text)| M::unavailable(text));
                return Err(refusal.map_or(PoolError::Timeout(TimeoutType::Wait), PoolError::Backend));
            }
        }
    }

    /// While the server is full, one caller per pause tries to connect.
    fn may_grow(&self, size: usize) -> bool {
        let pause = if size == 0 { FULL_PAUSE } else { M::GROWTH_PAUSE.min(self.wait / 4) };
        match &mut *self.full.lock() {
            Some((asked, _)) if asked.elapsed() < pause => return false,
            Some((asked, _)) => *asked = Instant::now(),
            None => {}
        }
        true
    }

    async fn close_idle(pool: Weak<Self>) {
        loop {
            tokio::time::sleep(IDLE / 4).await;
            let Some(pool) = pool.upgrade() else { return };
            pool.pool.retain(|slot, _| slot.idle_since.elapsed() < IDLE);
        }
    }
}

/// A lent connection. Dropping it closes the connection, unless it was marked as clean.
pub struct Pooled<M: Manager> {
    object: Option<Object<SlotManager<M>>>,
    pool: Arc<ConnectionPool<M>>,
    is_clean: bool,
    is_pinned: bool,
}

impl<M: Manager> Pooled<M> {
    /// Clean means that no response is outstanding and no transaction is open.
    pub fn set_clean(&mut self, is_clean: bool) {
        self.is_clean = is_clean;
    }

    /// Marks the connection as held for longer than a call, so that nobody counts on its return.
    pub fn pin(&mut self) {
        let was_pinned = std::mem::replace(&mut self.is_pinned, true);
        self.pool.pinned.fetch_add(usize::from(!was_pinned), Relaxed);
    }
}

impl<M: Manager> Deref for Pooled<M> {
    type Target = M::Type;

    fn deref(&self) -> &M::Type {
        &self.object.as_ref().expect("only `drop` takes the object").connection
    }
}

impl<M: Manager> DerefMut for Pooled<M> {
    fn deref_mut(&mut self) -> &mut M::Type {
        &mut self.object.as_mut().expect("only `drop` takes the object").connection
    }
}

impl<M: Manager> Drop for Pooled<M> {
    fn drop(&mut self) {
        if let Some(mut object) = self.object.take() {
            if self.is_clean {
                object.idle_since = Instant::now();
            } else {
                drop(Object::take(object));
            }
        }
        self.pool.lent.fetch_sub(1, Relaxed);
        if self.is_pinned {
            self.pool.pinned.fetch_sub(1, Relaxed);
        }
        self.pool.freed.notify_one();
    }
}

/// Lends connections for one call at a time.
pub trait Lender: Clone + Send + Sync + 'static {
    /// Dropping a lease without [`Self::release`] closes its connection.
    type Lease: Send;

    fn lend(&self) -> impl Future<Output = Result<Self::Lease, Error>> + Send;

    /// Returns the connection to the pool.
    fn recycle(lease: Self::Lease);

    /// Returns the connection to the pool, or closes it if `fault` leaves its state unknown.
    fn release(lease: Self::Lease, fault: Option<&Fault>) {
        if fault.is_none_or(Fault::leaves_connection_clean) {
            Self::recycle(lease);
        }
    }

    /// Runs `work` to its end, even if the caller stops waiting.
    fn call<T: Send + 'static>(
        &self,
        work: impl for<'c> FnOnce(&'c mut Self::Lease) -> BoxFuture<'c, Result<T, Fault>> + Send + 'static,
    ) -> impl Future<Output = Result<T, Error>> + Send {
        let pool = self.clone();
        detach(Box::pin(async move {
            let mut lease = pool.lend().await?;
            let result = work(&mut lease).await;
            Self::release(lease, result.as_ref().err());
            Ok(result?)
        }))
    }
}

/// Runs a call in its own task, so that cancelling the caller cannot interrupt a statement.
pub async fn detach<T: Send + 'static>(call: BoxFuture<'static, Result<T, Error>>) -> Result<T, Error> {
    let aborted = |error| Err(Error::Unavailable(format!("the database call was aborted: {error}")));
    tokio::spawn(call).await.unwrap_or_else(aborted)
}
