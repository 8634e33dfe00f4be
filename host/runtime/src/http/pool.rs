//! Keeps a handler's idle connections, by origin.

use std::{
    collections::HashMap,
    future::poll_fn,
    mem::replace,
    sync::{Arc, Weak},
    task::Poll,
    time::Duration,
};

use parking_lot::Mutex;
use sprag_http::connect::Place;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::connection::Connection;

const MAX_IDLE_PER_ORIGIN: usize = 256;
/// Bounds the idle connections of all handlers in the process.
static IDLE_SLOTS: Semaphore = Semaphore::const_new(1_024);
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Origin {
    host: String,
    port: u16,
    secure: bool,
}

impl From<&Place> for Origin {
    fn from(place: &Place) -> Self {
        Self { host: place.host.to_ascii_lowercase(), port: place.port, secure: place.secure }
    }
}

/// Dropping the pool closes its connections.
#[derive(Default)]
pub(super) struct Pool(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The most recently used connection is last, and is taken first, so that surplus connections expire.
    idle: HashMap<Origin, Vec<(Connection, SemaphorePermit<'static>)>>,
    has_sweeper: bool,
}

impl Pool {
    pub(super) fn take(&self, origin: &Origin) -> Option<Connection> {
        let mut state = self.0.lock();
        let idle = state.idle.get_mut(origin)?;
        let newest = idle.iter().rposition(|(connection, _)| !connection.is_expired())?;
        Some(idle.remove(newest).0)
    }

    pub(super) fn lease(&self, origin: Origin, connection: Connection) -> Arc<Lease> {
        Arc::new(Lease { pool: Arc::downgrade(&self.0), origin, connection: Mutex::new(Some(connection)) })
    }
}

/// A connection whose response is being read, shared by the body and the task that drives it.
///
/// The body releases it before the handler sees the last byte, so the handler's next request finds it in the pool.
/// Dropping a lease that was not released closes the connection.
pub(super) struct Lease {
    pool: Weak<Mutex<State>>,
    origin: Origin,
    connection: Mutex<Option<Connection>>,
}

impl Lease {
    /// Drives the connection until it closes or `cutoff` completes, and then closes it unless it was released.
    pub(super) async fn drive(&self, cutoff: impl Future) {
        let io = poll_fn(|context| self.connection.lock().as_mut().map_or(Poll::Ready(()), |it| it.poll(context)));
        tokio::select! {
            biased;
            _ = cutoff => {}
            () = io => {}
        }
        *self.connection.lock() = None;
    }

    /// Returns the connection if its request and response are complete. Otherwise it stays with [`Self::drive`].
    pub(super) fn release(&self) {
        let Some(connection) = self.connection.lock().take_if(|connection| connection.is_idle()) else { return };
        let (Some(pool), Ok(slot), false) = (self.pool.upgrade(), IDLE_SLOTS.try_acquire(), connection.is_expired())
        else {
            return connection.close();
        };
        let mut state = pool.lock();
        let idle = state.idle.entry(self.origin.clone()).or_default();
        if idle.len() == MAX_IDLE_PER_ORIGIN {
            drop(state);
            return connection.close();
        }
        idle.push((connection, slot));
        if !replace(&mut state.has_sweeper, true) {
            tokio::spawn(sweep(self.pool.clone()));
        }
    }
}

/// Closes expired connections until the pool is empty or dropped.
async fn sweep(pool: Weak<Mutex<State>>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        let Some(pool) = pool.upgrade() else { return };
        let mut expired = Vec::new();
        let mut state = pool.lock();
        state.idle.retain(|_, idle| {
            expired.extend(idle.extract_if(.., |(connection, _)| connection.is_expired()));
            !idle.is_empty()
        });
        let is_empty = state.idle.is_empty();
        state.has_sweeper = !is_empty;
        drop(state);
        expired.into_iter().for_each(|(connection, _)| connection.close());
        if is_empty {
            return;
        }
    }
}
