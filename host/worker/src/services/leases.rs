//! Renews the leases of this host's workers, and watches those of all hosts.
//!
//! A lease has no time of expiry. It lapses when a host has seen the same version of it for the lease's duration,
//! counting only the time in which one of that host's own workers kept renewing. So an outage ends no lease.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::{join_all, try_join, try_join_all};
use sprag_core::{ids::EventType, run::Version};
use sprag_store::Error;
use tokio::time::Instant;
use tracing::warn;

use super::{
    frames::{Close, FORGET, WELCOME_TIMEOUT},
    hub::{Hub, KnownLease, KnownLeases},
    peer::{PeerId, covers},
    records::{Change, Ending, Lease, Row},
};

#[derive(Clone)]
struct Renewal {
    id: PeerId,
    registration: Version,
    lease: Lease,
    /// The `hello` frames that it answers.
    answers: usize,
}

fn superseded() -> Close {
    Close::refused("the worker's lease has lapsed, or it has a later connection")
}

impl Hub {
    /// Whether a worker with a lease on any host has one of these types. Unlike [`Self::types`], it misses no worker
    /// that has just connected. True while nobody has a lease, because the handler's types are then unknown.
    /// Always false for a message that has the type of an erasure.
    pub async fn handles(&self, aliases: &[EventType]) -> Result<bool, Error> {
        if aliases.iter().any(|alias| alias.as_str() == FORGET) {
            return Ok(false);
        }
        let is_known = || covers(&self.types.borrow(), aliases);
        if is_known() {
            return Ok(true);
        }
        let generation = self.records().generation().await?;
        let mut known = self.known.lock().await;
        if known.generation != generation {
            self.read_leases(&mut known).await?;
        }
        Ok(known.leases.is_empty() || is_known())
    }

    /// Answers every `hello` that has arrived. Those that fail stay due.
    pub(super) async fn renew_leases(&self) -> Result<(), Error> {
        let due = {
            let roster = self.roster.lock();
            let now = roster.now();
            Vec::from_iter(roster.peers().filter(|peer| peer.unanswered > 0).map(|peer| Renewal {
                id: peer.id.clone(),
                registration: peer.registration,
                lease: peer.lease(now),
                answers: peer.unanswered,
            }))
        };
        join_all(due.chunks(Change::BATCH).map(|batch| self.renew_batch(batch.to_vec()))).await.into_iter().collect()
    }

    async fn renew_batch(&self, mut batch: Vec<Renewal>) -> Result<(), Error> {
        loop {
            let mut change = Change::default();
            for Renewal { id, registration, lease, .. } in &batch {
                self.records().require_registration(&mut change, &id.worker, *registration);
                self.records().renew(&mut change, &id.worker, lease);
            }
            if change.commit(self.store()).await? {
                break;
            }
            let current =
                try_join_all(batch.iter().map(|it| self.close_if_superseded(&it.id, it.registration))).await?;
            batch = batch.into_iter().zip(current).filter_map(|(it, is_current)| is_current.then_some(it)).collect();
        }
        // A longer gap between two renewals may have been an outage of the store or a freeze of this host.
        let max_gap = WELCOME_TIMEOUT.min(self.config.lease * 2 / 3);
        let (mut roster, now) = (self.roster.lock(), Instant::now());
        for Renewal { id, answers, .. } in batch {
            let previous = roster.update(&id, |peer| {
                (0..answers).for_each(|_| self.send_welcome(peer));
                peer.unanswered -= answers;
                peer.is_silent = false;
                std::mem::replace(&mut peer.renewed_at, now)
            });
            if let Some(previous) = previous.filter(|previous| now - *previous <= max_gap) {
                roster.witness(previous..now);
            }
        }
        Ok(())
    }

    /// Returns whether the connection's registration is still the stored one.
    pub(super) async fn close_if_superseded(&self, id: &PeerId, registration: Version) -> Result<bool, Error> {
        let is_current = self.records().registration(&id.worker).await?.version == registration;
        if !is_current {
            self.roster.lock().remove(id, superseded());
        }
        Ok(is_current)
    }

    /// Ends the leases that have run down, and the connections here that have lost theirs.
    pub(super) async fn watch_leases(&self) -> Result<(), Error> {
        let connected = self.roster.lock().ids();
        let (rows, run_down) = {
            let mut known = self.known.lock().await;
            let rows = self.read_leases(&mut known).await?;
            let run_down = known.leases.iter().filter(|(_, lease)| lease.run_down >= self.config.lease);
            (rows, BTreeSet::from_iter(run_down.map(|(worker, _)| worker.clone())))
        };
        let latest = BTreeMap::from_iter(rows.iter().filter_map(|row| Some((row.name(), row.value?.connection))));
        for id in connected.iter().filter(|id| latest.get(id.worker.as_str()) != Some(&id.connection)) {
            self.roster.lock().remove(id, superseded());
        }
        try_join_all(rows.iter().filter(|row| run_down.contains(row.name())).map(|row| self.lapse(row))).await?;
        Ok(())
    }

    async fn lapse(&self, row: &Row<Lease>) -> Result<(), Error> {
        let Some(lease) = row.value else { return Ok(()) };
        let (records, worker) = (self.records(), row.name());
        let missed_at = lease.renewed_at.after(self.hello_interval());
        let ending = Ending::Lapsed { missed_at, was_stopping: lease.concurrency == 0 };
        let registration = records.registration(worker).await?;
        let mut change = Change::default();
        change.require(row);
        records.end_lease(&mut change, &registration, ending);
        if change.commit(self.store()).await? {
            let name = registration.value.and_then(|registration| registration.name);
            warn!(handler = %self.handler(), %worker, name, "a worker's lease has lapsed; its jobs can run elsewhere");
            self.roster
                .lock()
                .remove(&PeerId { worker: worker.to_owned(), connection: lease.connection }, superseded());
        }
        Ok(())
    }

    /// Updates the countdowns, the handler's types and the skew of the store's clock.
    pub(super) async fn read_leases(&self, known: &mut KnownLeases) -> Result<Vec<Row<Lease>>, Error> {
        let records = self.records();
        // Taken first, so that a version that the scan finds unchanged was unchanged throughout this period.
        let witnessed = self.roster.lock().witnessed.clone();
        let (generation, ()) = try_join(records.generation(), self.read_clock()).await?;
        let rows = records.leases().await?;
        let is_new = |row: &&Row<Lease>| {
            known.leases.get(row.name()).map(|lease| lease.connection) != row.value.map(|lease| lease.connection)
        };
        let new = Vec::from_iter(rows.iter().filter(is_new));
        let registrations = try_join_all(new.iter().map(|row| records.registration(row.name()))).await?;

        let now = Instant::now();
        for (row, registration) in new.iter().zip(registrations) {
            let Some(lease) = row.value else { continue };
            let types = registration.value.map(|registration| registration.types).unwrap_or_default();
            let (connection, version) = (lease.connection, row.version);
            let lease = KnownLease { connection, types, version, run_down: Duration::ZERO, counted_until: now };
            known.leases.insert(row.name().to_owned(), lease);
        }
        let versions = BTreeMap::from_iter(rows.iter().map(|row| (row.name(), row.version)));
        let has_changed = known.generation != generation || !new.is_empty() || known.leases.len() != rows.len();
        known.leases.retain(|worker, lease| {
            let Some(&version) = versions.get(worker.as_str()) else { return false };
            if version != lease.version {
                (lease.version, lease.run_down, lease.counted_until) = (version, Duration::ZERO, now);
            } else if let Some(period) = witnessed.as_ref().filter(|period| period.end > lease.counted_until) {
                lease.run_down += period.end - period.start.max(lease.counted_until);
                lease.counted_until = period.end;
            }
            true
        });
        known.generation = generation;
        if has_changed {
            self.update_types(known);
        }
        Ok(rows)
    }

    async fn read_clock(&self) -> Result<(), Error> {
        let began = Instant::now();
        let remote = self.store().now().await?;
        let mut roster = self.roster.lock();
        roster.skew = roster.skew.adjusted(remote, sprag_clock::now(), began.elapsed());
        Ok(())
    }

    fn update_types(&self, known: &KnownLeases) {
        // A worker may have connected here since the scan.
        let roster = self.roster.lock();
        let all = known.leases.values().map(|lease| &lease.types).chain(roster.peers().map(|peer| &peer.types));
        let mut union = BTreeSet::new();
        all.for_each(|types| union.extend(types.iter().cloned()));
        self.types.send_if_modified(|types| {
            let has_changed = **types != union;
            *types = Arc::new(union);
            has_changed
        });
    }
}
