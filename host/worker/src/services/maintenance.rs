//! A hub's background work, and its stop.

use std::{pin::Pin, sync::Arc, time::Duration};

use sprag_clock::Backoff;
use sprag_core::run::Version;
use sprag_store::Error;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::{
    frames::{Close, WELCOME_TIMEOUT},
    hub::Hub,
};

/// The renewals that arrive in this time share their writes.
const RENEWAL_PAUSE: Duration = Duration::from_millis(200);
/// The deletions that arise in this time share their writes, and a session's next job usually makes its own needless.
const CLEANUP_DELAY: Duration = Duration::from_millis(15);
/// How long a job has to react to the cancellation at its deadline.
const STALL_DELAY: Duration = Duration::from_secs(1);
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);
const CLOSE_WAIT: Duration = Duration::from_secs(1);
const RETRIES: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

impl Hub {
    /// Renews and watches leases, stores late results, and runs erasures. Never returns.
    pub fn maintain(self: Arc<Self>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async move {
            tokio::join!(
                self.keep_renewing(),
                self.keep_storing_results(),
                self.keep_clearing(),
                self.keep_checking_peers(),
                self.keep_watching(),
                self.keep_sweeping(),
                self.keep_erasing(),
            );
        })
    }

    /// Ends all connections. Their unfinished jobs stay under their leases.
    pub async fn close(&self) {
        {
            let mut roster = self.roster.lock();
            roster.is_stopping = true;
            for id in roster.ids() {
                roster.remove(&id, Close::Stopping);
            }
        }
        if !matches!(timeout(CLOSE_WAIT, self.clear_closed_runs(Duration::ZERO)).await, Ok(Ok(_))) {
            debug!(handler = %self.handler(), "finished jobs stay recorded until their workers reconnect");
        }
    }

    async fn keep_renewing(&self) {
        loop {
            self.renewal_due.notified().await;
            self.retry("renew its workers' leases", || self.renew_leases()).await;
            sleep(RENEWAL_PAUSE).await;
        }
    }

    async fn keep_storing_results(&self) {
        loop {
            self.late_result_due.notified().await;
            self.retry("store late results", || self.store_late_results()).await;
        }
    }

    async fn keep_clearing(&self) {
        loop {
            self.cleanup_due.notified().await;
            sleep(CLEANUP_DELAY).await;
            if self.retry("remove finished jobs", || self.clear_closed_runs(CLEANUP_DELAY)).await {
                self.cleanup_due.notify_one();
            }
        }
    }

    /// Separate from [`Self::keep_watching`], so that it continues while the store hangs.
    async fn keep_checking_peers(&self) {
        loop {
            self.next_tick().await;
            self.check_peers();
        }
    }

    async fn keep_watching(&self) {
        loop {
            self.next_tick().await;
            self.retry("read its workers' leases", || self.watch_leases()).await;
            self.retry("look for cancelled jobs", || self.cancel_unwanted_jobs()).await;
        }
    }

    async fn keep_sweeping(&self) {
        loop {
            sleep(SWEEP_INTERVAL).await;
            self.retry("look for abandoned jobs", || self.sweep()).await;
        }
    }

    /// Reads the requests only after a change of the generation, which [`Self::keep_watching`] already follows.
    async fn keep_erasing(self: &Arc<Self>) {
        let mut served = Version::default();
        loop {
            let is_requested_here = tokio::select! {
                biased;
                () = self.erasure_due.notified() => true,
                () = self.next_tick() => false,
            };
            let generation = self.known.lock().await.generation;
            if (is_requested_here || generation != served)
                && self.retry("erase markers", || self.serve_erasures()).await
            {
                served = generation;
            }
        }
    }

    /// Waits for as long as this host has no worker.
    async fn next_tick(&self) {
        self.room().wait_for(|room| room.workers > 0).await.map(drop).expect("the hub has the sender");
        sleep(self.hello_interval() / 2).await;
    }

    /// Marks silent workers and stalled jobs.
    fn check_peers(&self) {
        let mut roster = self.roster.lock();
        let now = roster.now();
        for id in roster.ids() {
            roster.update(&id, |peer| {
                peer.is_silent = peer.renewed_at.elapsed() >= WELCOME_TIMEOUT;
                for job in peer.jobs.values_mut().filter(|job| job.is_running() && !job.is_stalled) {
                    job.is_stalled = job.deadline().is_some_and(|deadline| now.since(deadline) >= STALL_DELAY);
                    if let Some(record) = job.record.as_ref().filter(|_| job.is_stalled) {
                        warn!(
                            endpoint = %record.endpoint,
                            event = record.event_id.as_ref().map(|id| id.as_str()),
                            worker = %id.worker,
                            "a job has stalled: it still runs after its time limit, and keeps its slot and its session"
                        );
                    }
                }
            });
        }
        // A job that waits for a worker to become empty must notice a stall there.
        roster.changed.notify_waiters();
    }

    async fn retry<T, F: Future<Output = Result<T, Error>>>(&self, task: &str, attempt: impl Fn() -> F) -> T {
        let (mut backoff, mut has_warned) = (RETRIES, false);
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(error) if has_warned => debug!(handler = %self.handler(), %error, "the service cannot {task}"),
                Err(error) => warn!(handler = %self.handler(), %error, "the service cannot {task}; retrying"),
            }
            has_warned = true;
            sleep(backoff.next_delay()).await;
        }
    }
}
