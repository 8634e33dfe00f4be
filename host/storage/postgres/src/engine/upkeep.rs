//! Background work on the queues. Every host runs it; while there is none, that costs one query per [`IDLE_POLL`].
//!
//! A job reads a batch without locks, routes it, and commits only if its rows are still there. A short lease keeps
//! hosts from doing the same work, but correctness does not depend on it.

pub(super) mod deleted;
mod staged;
mod sweep;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use sprag_clock::{Backoff, Instant};
use sprag_entities::EntitySpec;
use sprag_store::Error;
use sweep::Sweep;
use tokio::time::sleep;

use super::{
    catalog::Entity,
    lane::Lane,
    queues::{Inner, Queues, store_error},
    status::{IDLE_POLL, Status},
};
use crate::driver::now;

/// The wake hint for a changed catalog.
pub(super) const HINT: i32 = 0;
const BUSY_POLL: Duration = Duration::from_millis(10);
const LEASE: Duration = Duration::from_secs(1);
/// When the oldest due message is this late, those of waiting callers go first.
const LATE: Duration = Duration::from_millis(250);
const CLEAN_EVERY: Duration = Duration::from_secs(30);
const PURGE_BATCH: i64 = 5_000;

const PURGE_SEEN: &str = concat!(
    "DELETE FROM sprag_seen WHERE ctid = ANY (ARRAY(SELECT ctid FROM sprag_seen WHERE expires_at < ",
    now!(once),
    " ORDER BY expires_at LIMIT $1 FOR UPDATE SKIP LOCKED))"
);

/// Adds the counts whose key is no connection's process id to this connection's. That includes all that
/// `sprag_count` writes.
const FOLD_DEPTH: &str = "WITH ended AS (DELETE FROM sprag_depth WHERE ctid = ANY (ARRAY(SELECT ctid FROM sprag_depth \
     WHERE backend <> ALL (ARRAY(SELECT pid FROM pg_stat_activity)) FOR UPDATE SKIP LOCKED)) RETURNING *) \
     INSERT INTO sprag_depth AS d SELECT entity, part, pg_backend_pid(), sum(messages), sum(bytes) FROM ended \
     GROUP BY entity, part ON CONFLICT (entity, part, backend) \
     DO UPDATE SET messages = d.messages + EXCLUDED.messages, bytes = d.bytes + EXCLUDED.bytes";

pub(super) async fn run(inner: Weak<Inner>) {
    let (mut upkeep, mut backoff, mut is_failing) = (Upkeep::default(), Backoff::new(BUSY_POLL, IDLE_POLL), false);
    while let Some(queues) = inner.upgrade().map(Queues) {
        let (mut declared, observed) = (queues.0.wake.subscribe(HINT), Arc::clone(&queues.catalog().observed));
        let result = upkeep.round(&queues).await;
        match &result {
            Ok(Round::Worked) => *queues.0.upkeep_error.lock() = None,
            Ok(Round::Idle { .. }) => {}
            Err(error) => *queues.0.upkeep_error.lock() = Some((Instant::now(), error.to_string())),
        }
        drop(queues);
        let was_failing = std::mem::replace(&mut is_failing, result.is_err());
        let delay = match result {
            Ok(Round::Worked) => {
                backoff.reset();
                continue;
            }
            Ok(Round::Idle { next_due }) => backoff.next_delay().min(next_due.unwrap_or(IDLE_POLL)),
            Err(error) => {
                if !was_failing {
                    tracing::warn!(%error, "queue upkeep failed; scheduled and staged messages wait until it recovers");
                }
                backoff.next_delay()
            }
        };
        sleep(BUSY_POLL).await;
        tokio::select! {
            () = sleep(delay.saturating_sub(BUSY_POLL)) => {}
            () = observed.due_soon.notified() => backoff.reset(),
            _ = declared.changed() => {}
        }
    }
}

enum Round {
    Worked,
    Idle { next_due: Option<Duration> },
}

#[derive(Default)]
struct Upkeep {
    cleaned_at: Option<Instant>,
    /// When expiry last found only messages of held lanes.
    expiry_stalled_at: Option<Instant>,
    next_awaited_sweep: Option<Instant>,
    catalog_version: i64,
    /// Entities whose dead letters have yet to be forwarded under this catalog, each with the last number tried.
    dead_letters: Vec<(i32, i64)>,
}

impl Upkeep {
    async fn round(&mut self, queues: &Queues) -> Result<Round, Error> {
        let status = queues.observe(Vec::new()).await?;
        let sweeps = self.plan(queues, &status);
        let moved = (status.has_staged || !sweeps.is_empty()) && self.work(queues, status.has_staged, sweeps).await?;
        self.activate_awaited(queues, &status).await?;
        if self.clean(queues).await? || moved {
            return Ok(Round::Worked);
        }
        Ok(Round::Idle { next_due: status.next_due.filter(|due| *due > status.now).map(|due| due.since(status.now)) })
    }

    /// Takes no lease, because only this host knows its callers.
    async fn activate_awaited(&mut self, queues: &Queues, status: &Status) -> Result<(), Error> {
        let began = Instant::now();
        let is_late = status.next_due.is_some_and(|due| due.after(LATE) <= status.now);
        if !is_late || self.next_awaited_sweep.is_some_and(|at| at > began) {
            return Ok(());
        }
        let result = Sweep::Awaited.run(queues).await;
        // The search takes at most a tenth of the time.
        self.next_awaited_sweep = Some(began + LATE.max(began.elapsed() * 10));
        match result {
            // Another host has moved one of the rows.
            Err(Error::StateConflict) => Ok(()),
            result => result.map(drop),
        }
    }

    fn plan(&mut self, queues: &Queues, status: &Status) -> Vec<Sweep> {
        let catalog = queues.catalog();
        if std::mem::replace(&mut self.catalog_version, catalog.version) != catalog.version {
            let forwarding = catalog.all().iter().filter(|it| it.spec.forward_dead_letters_to.is_some());
            self.dead_letters = forwarding.map(|it| (it.id, 0)).collect();
            // An entity may have been deleted.
            self.cleaned_at = None;
        }
        let may_expire = self.expiry_stalled_at.is_none_or(|at| at.elapsed() >= IDLE_POLL);
        let sweeps = [
            status.next_due.filter(|at| *at <= status.now).map(|_| Sweep::Due),
            status.next_expiry.filter(|at| *at <= status.now && may_expire).map(|_| Sweep::Expired),
            self.dead_letters.last().map(|&(entity, after)| Sweep::DeadLetters { entity, after }),
        ];
        sweeps.into_iter().flatten().chain(status.unforwarded.iter().map(|&entity| Sweep::Backlog { entity })).collect()
    }

    /// Runs one batch of each job, even if another fails. Returns whether any made progress.
    async fn work(&mut self, queues: &Queues, has_staged: bool, sweeps: Vec<Sweep>) -> Result<bool, Error> {
        let entity =
            Arc::new(Entity { id: 0, spec: EntitySpec { lock_duration: LEASE, ..EntitySpec::queue("upkeep") } });
        let lease = queues.acquire(&entity, Lane::session(0, &"upkeep".into())).await.map_err(store_error)?;
        let Some(lease) = lease else { return Ok(false) };
        let mut results = Vec::new();
        for sweep in sweeps {
            let last = sweep.run(queues).await;
            match (sweep, &last) {
                (Sweep::DeadLetters { entity, .. }, Ok(last)) => {
                    self.dead_letters.pop();
                    self.dead_letters.extend(last.map(|seq| (entity, seq)));
                }
                (Sweep::Expired, Ok(None) | Err(_)) => self.expiry_stalled_at = Some(Instant::now()),
                _ => {}
            }
            results.push(last.map(|last| last.is_some()));
        }
        if has_staged {
            results.push(staged::route(queues).await);
        }
        lease.abandon().await;
        results.into_iter().try_fold(false, |any, result| match result {
            // The rows changed after they were read. The next round reads them again.
            Err(Error::StateConflict) => Ok(any),
            result => Ok(result? || any),
        })
    }

    /// Returns whether more is left to clean.
    async fn clean(&mut self, queues: &Queues) -> Result<bool, Error> {
        if self.cleaned_at.is_some_and(|at| at.elapsed() < CLEAN_EVERY) {
            return Ok(false);
        }
        self.cleaned_at = Some(Instant::now());
        let purged = queues.call(|connection| {
            Box::pin(async move {
                connection.execute(FOLD_DEPTH, &[]).await?;
                connection.execute(PURGE_SEEN, &[&PURGE_BATCH]).await
            })
        });
        let has_more = purged.await? == PURGE_BATCH.unsigned_abs() || deleted::purge_deleted(queues).await?;
        self.cleaned_at.take_if(|_| has_more);
        Ok(has_more)
    }
}
