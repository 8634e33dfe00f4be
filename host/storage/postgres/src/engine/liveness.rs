//! Finds the hosts whose process has ended, so that their work moves without waiting for leases to expire.
//!
//! A host holds a shared advisory lock on two connections outside its pool: this module's and the listener's. The server
//! releases it when both have closed, as they do when the process ends. A frozen host keeps them open, and so does a
//! silent network. But a live host can lose its connections too, so a missing lock means death only if:
//!
//! - The host has a row in `sprag_host`.
//! - The server has not restarted since the row was written; see `schema_v9.sql`.
//! - The observer has not been disconnected meanwhile. If it has, the same outage may still keep the other host away.
//! - The lock stays missing for [`MISSES`] checks. A live host that loses its connection reconnects at once.
//!
//! A wrong verdict ends leases early and nothing else. Fencing tokens still reject the late commits.

pub(super) mod outage;
mod presence;
mod takeover;

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use sprag_clock::Backoff;
use sprag_store::membership::HostId;
use tokio::{
    sync::{oneshot, watch},
    task::JoinSet,
    time::{Instant, sleep},
};
use tracing::{debug, warn};

use self::presence::{Presence, PresenceError};
use super::queues::Queues;
use crate::pool::Connections;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Checks span at least a second. They are counted, not timed, so that a stall of the server or this host is no proof.
const MISSES: u32 = 6;
/// When a check takes this much longer than the last, the connection may have been dropped without notice.
const SLOW_CHECK: Duration = Duration::from_millis(300);
/// A host that has a row must take its lock again before the others have counted their misses.
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_millis(250));
const REJOIN: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));

/// Starts the tasks, which end when the result is dropped. Returns after the first attempt to register this host.
pub(super) async fn start(queues: &Queues) -> JoinSet<()> {
    let (dead, deaths) = watch::channel(Vec::new());
    let (attempted, first_attempt) = oneshot::channel();
    let monitor = Monitor {
        pool: queues.0.pool.clone(),
        id: queues.membership().id(),
        dead,
        may_be_down: Arc::clone(&queues.0.may_be_down),
        attempted: Some(attempted),
        standby: None,
        last_check: Duration::ZERO,
        is_failing: false,
    };
    let mut tasks = JoinSet::new();
    tasks.spawn(monitor.run());
    tasks.spawn(takeover::run(Arc::downgrade(&queues.0), deaths));
    // Dropping the sender is the signal.
    _ = first_attempt.await;
    tasks
}

struct Monitor {
    pool: Connections,
    id: HostId,
    dead: watch::Sender<Vec<HostId>>,
    may_be_down: Arc<AtomicBool>,
    attempted: Option<oneshot::Sender<()>>,
    /// A further connection that holds the lock while the monitor's own is in doubt.
    standby: Option<Presence>,
    last_check: Duration,
    is_failing: bool,
}

impl Monitor {
    async fn run(mut self) {
        let presence = self.join().await;
        self.watch(presence).await;
    }

    async fn join(&mut self) -> Presence {
        let mut backoff = REJOIN;
        loop {
            match Presence::connect(&self.pool, self.id).await {
                Ok(presence) => return presence,
                Err(error) => self.report(&error),
            }
            self.attempted = None;
            sleep(backoff.next_delay()).await;
        }
    }

    async fn watch(&mut self, mut presence: Presence) {
        let mut misses = Misses::default();
        let mut was_disconnected = false;
        loop {
            let began = Instant::now();
            let result = self.check(&presence, &mut misses, was_disconnected).await;
            self.attempted = None;
            match result {
                Ok(()) => {
                    was_disconnected = false;
                    self.last_check = began.elapsed();
                    self.is_failing = false;
                    self.standby = None;
                }
                Err(error) if presence.is_broken(&error) => {
                    debug!(%error, "lost the connection that shows that this host is alive; reconnecting");
                    // The old connection may still hold the lock, so it is closed only after it has a successor.
                    presence = self.reconnect().await;
                    misses = Misses::default();
                    was_disconnected = true;
                    continue;
                }
                Err(error) => {
                    misses = Misses::default();
                    self.report(&error);
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn reconnect(&self) -> Presence {
        let mut backoff = RECONNECT;
        loop {
            self.may_be_down.store(true, Relaxed);
            match Presence::connect(&self.pool, self.id).await {
                Ok(presence) => return presence,
                // The pool's users report an outage.
                Err(error) => debug!(%error, "cannot reconnect to show that this host is alive"),
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Runs one round, and opens the standby connection if the round is slow.
    async fn check(
        &mut self,
        presence: &Presence,
        misses: &mut Misses,
        was_disconnected: bool,
    ) -> Result<(), PresenceError> {
        let mut round = pin!(round(presence, self.id, misses, was_disconnected, &self.dead));
        let standby = async {
            sleep(SLOW_CHECK + self.last_check).await;
            self.reconnect().await
        };
        let standby = tokio::select! {
            result = &mut round => return result,
            standby = standby => standby,
        };
        self.standby = Some(standby);
        round.await
    }

    fn report(&mut self, error: &PresenceError) {
        if !std::mem::replace(&mut self.is_failing, true) {
            warn!(%error, "cannot tell which hosts are alive; a killed host's work waits for its locks to expire");
        }
    }
}

/// Keeps this host registered, judges the others, and publishes those that are dead.
async fn round(
    presence: &Presence,
    own: HostId,
    misses: &mut Misses,
    was_disconnected: bool,
    dead: &watch::Sender<Vec<HostId>>,
) -> Result<(), PresenceError> {
    if was_disconnected {
        presence.excuse_absent_hosts().await?;
    }
    let hosts = presence.read().await?;
    let own_row = hosts.iter().find(|host| host.id == own);
    if own_row.is_none_or(|row| row.is_dead) {
        presence.register().await?;
        if own_row.is_some() {
            warn!("this host was disconnected from the database, and other hosts have taken over its work");
        }
    }
    let absent = || hosts.iter().filter(|host| !host.holds_lock);
    let mut found: Vec<HostId> = absent().filter(|host| host.is_dead).map(|host| host.id).collect();
    for host in misses.count(absent().filter(|host| !host.is_dead).map(|host| host.id)) {
        if presence.mark_dead(host).await? {
            found.push(host);
        }
    }
    found.sort_unstable();
    dead.send_if_modified(|known| std::mem::replace(known, found) != *known);
    Ok(())
}

/// For each host, the consecutive checks that have not found its lock.
#[derive(Default)]
struct Misses(BTreeMap<HostId, u32>);

impl Misses {
    /// Counts one check, and returns the hosts that have been absent for long enough.
    fn count(&mut self, absent: impl Iterator<Item = HostId>) -> Vec<HostId> {
        self.0 = absent.map(|host| (host, self.0.get(&host).map_or(1, |misses| misses + 1))).collect();
        self.0.iter().filter(|(_, misses)| **misses >= MISSES).map(|(host, _)| *host).collect()
    }
}

#[cfg(test)]
mod tests {
    use sprag_core::time::Timestamp;

    use super::*;

    #[test]
    fn only_consecutive_misses_count() {
        let [gone, returning] = [1, 2].map(|number| HostId { started_at: Timestamp(0), number });
        let mut misses = Misses::default();
        for _ in 1..MISSES {
            assert_eq!(misses.count([gone, returning].into_iter()), []);
        }
        assert_eq!(misses.count([gone].into_iter()), [gone]);
        assert_eq!(misses.count([gone, returning].into_iter()), [gone]);
    }
}
