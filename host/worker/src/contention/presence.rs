//! Finds out whether other hosts lock keys of an endpoint. A host that is alone holds all keys, and needs no leases.
//!
//! A host that uses locks keeps an expiring row in the store, which says whether it claims all keys. It always writes
//! that row before it reads those of the others, so of two hosts at least one sees the other.
//!
//! - A host is alone if it has claimed all keys, and then finds no other row.
//! - If it finds one, it takes a lease for each lock that it holds, and only then drops its claim.
//! - A host that joins takes no lease until it has seen that no other host claims all keys.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_macros::async_trait;
use sprag_store::{
    Error,
    membership::{Membership, Topic},
    shared::SharedState,
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};
use tracing::{debug, warn};

use super::host_lease::{DURATION, NAMESPACE, RENEWAL_INTERVAL};
use crate::config::EndpointConfig;

/// The longest that a host which is alone keeps a new one waiting.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const JOIN_INTERVAL: Duration = Duration::from_millis(100);
/// A host removes its row once it has used no lock for this long.
const IDLE_TIME: Duration = Duration::from_secs(600);

/// How a host that has joined excludes the others from a key.
#[derive(Clone, Copy)]
pub(super) enum Mode {
    /// No other host has held a lock after `since`, and none can take one.
    Alone { since: Instant },
    /// Each lock needs a lease. `hosts` includes this one.
    Shared { hosts: usize },
}

/// The locks on this host.
#[async_trait]
pub(super) trait LocalLocks: Sync {
    fn are_in_use(&self) -> bool;

    /// Takes a lease for each lock that was granted while the host was alone.
    async fn take_leases(&self) -> Result<(), Error>;
}

pub(super) struct Presence {
    rows: Topic<bool>,
    state: Mutex<State>,
    requested: Notify,
    refreshed: Notify,
}

#[derive(Default)]
struct State {
    /// `None` until the host has joined.
    mode: Option<Mode>,
    /// When the last successful write of the row began.
    written_at: Option<Instant>,
    used_at: Option<Instant>,
}

impl State {
    /// After an outage or a freeze, other hosts may have found this one's row expired.
    fn has_row(&self) -> bool {
        self.written_at.is_some_and(|at| at.elapsed() < DURATION)
    }

    fn mode(&self) -> Option<Mode> {
        self.mode.filter(|_| self.has_row())
    }
}

/// The content of this host's row.
struct Row {
    claims_all: bool,
    is_stored: bool,
}

impl Presence {
    pub(super) fn new(config: &EndpointConfig, membership: &Membership) -> Self {
        let values = SharedState::in_namespace(Arc::clone(&config.store), NAMESPACE);
        Self {
            rows: membership.topic(values, format!("{}\u{1}hosts/", config.name)).with_ttl(DURATION),
            state: Mutex::default(),
            requested: Notify::new(),
            refreshed: Notify::new(),
        }
    }

    /// `None` until the host has joined, which this starts.
    pub(super) fn mode(&self) -> Option<Mode> {
        let mut state = self.state.lock();
        if state.used_at.replace(Instant::now()).is_none() {
            self.requested.notify_one();
        }
        state.mode()
    }

    pub(super) async fn join(&self) -> Mode {
        loop {
            let refreshed = self.refreshed.notified();
            if let Some(mode) = self.mode() {
                return mode;
            }
            refreshed.await;
        }
    }

    /// Keeps the row and the mode current while locks are in use. Never returns.
    pub(super) async fn maintain(&self, locks: &dyn LocalLocks) {
        loop {
            self.requested.notified().await;
            let mut row = Row { claims_all: true, is_stored: false };
            let mut has_warned = false;
            while self.is_needed(locks.are_in_use()) {
                let result = self.refresh(&mut row, locks).await;
                self.refreshed.notify_waiters();
                let has_joined = self.state.lock().mode().is_some();
                match &result {
                    Err(error) if !has_joined && !has_warned => {
                        warn!(%error, "cannot lock keys against other hosts; runs that need a lock wait for the store");
                        has_warned = true;
                    }
                    Err(error) => debug!(%error, "cannot renew this host's locks; retrying"),
                    Ok(()) => has_warned = false,
                }
                sleep(if has_joined || has_warned { CHECK_INTERVAL } else { JOIN_INTERVAL }).await;
            }
            self.leave().await;
        }
    }

    /// Spares the other hosts the wait for the row's expiry. This host must hold no lock.
    pub(super) async fn leave(&self) {
        let had_row = self.state.lock().written_at.take().is_some();
        if had_row && let Err(error) = self.rows.withdraw().await {
            debug!(%error, "cannot tell other hosts that this one holds no lock; its entry will expire");
        }
    }

    /// If not, no lock is granted until the host has joined again.
    fn is_needed(&self, is_in_use: bool) -> bool {
        let mut state = self.state.lock();
        if is_in_use {
            state.used_at = Some(Instant::now());
        }
        if state.used_at.take_if(|at| at.elapsed() >= IDLE_TIME).is_some() {
            state.mode = None;
        }
        state.used_at.is_some()
    }

    async fn refresh(&self, row: &mut Row, locks: &dyn LocalLocks) -> Result<(), Error> {
        loop {
            self.write(row).await?;
            let peers = self.rows.peers().await?;
            let shared = Some(Mode::Shared { hosts: peers.len() + 1 });
            let mode = self.state.lock().mode;
            match (row.claims_all, peers.is_empty()) {
                (true, true) => {
                    if !matches!(mode, Some(Mode::Alone { .. })) {
                        self.state.lock().mode = Some(Mode::Alone { since: Instant::now() });
                    }
                    return Ok(());
                }
                (false, false) => {
                    // A later claim cannot succeed, because its host will find this row.
                    if mode.is_some() || peers.iter().all(|(_, claims_all)| !claims_all) {
                        self.state.lock().mode = shared;
                    }
                    return Ok(());
                }
                (true, false) => {
                    self.state.lock().mode = mode.and(shared);
                    locks.take_leases().await?;
                }
                (false, true) => {}
            }
            *row = Row { claims_all: peers.is_empty(), is_stored: false };
        }
    }

    async fn write(&self, row: &mut Row) -> Result<(), Error> {
        if row.is_stored && self.state.lock().written_at.is_some_and(|at| at.elapsed() < RENEWAL_INTERVAL) {
            return Ok(());
        }
        let began = Instant::now();
        self.rows.renew(&row.claims_all).await?;
        row.is_stored = true;
        let mut state = self.state.lock();
        state.mode = state.mode();
        state.written_at = Some(began);
        Ok(())
    }
}
