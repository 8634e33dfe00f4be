//! The locks of one delivery, which it keeps across its runs until it has committed.

use std::{collections::BTreeMap, mem::take, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::{
    ids::EndpointName,
    run::{StateRead, UnitOfWork, Version},
};
use sprag_macros::async_trait;
use sprag_runtime::{PendingRequest, RunMemos, StateReader, Unavailable};
use tokio::time::{Instant, timeout};

use super::{
    forecast::{Access, ReadSite},
    table::{KeyGuard, KeyLocks},
};
use crate::{
    resource::{Resource, key_id},
    sql::Transaction,
};

/// How long runs wait for the first of their kind, to learn whether it changes what they have read.
const LEARNING_WAIT: Duration = Duration::from_secs(10);
/// A run that needs other locks each time continues without them after this many waits.
const MAX_WAITS: u32 = 10;
/// From this conflict on, a run also locks the keys that it only reads.
const READ_LOCK_CONFLICTS: u32 = 3;
/// At this conflict, a run with requests makes all writers of its keys take turns.
const ESCALATION_CONFLICTS: u32 = 5;
/// How long a run waits for a lock out of order before it assumes a deadlock.
const DEADLOCK_WAIT: Duration = Duration::from_secs(10);
/// How long a run at first keeps unused locks while it waits for another.
const FIRST_PATIENCE: Duration = Duration::from_millis(250);
/// How long a wait for row locks that runs hold during their requests does not count towards the conflict limit.
const ROW_LOCK_WAIT: Duration = Duration::from_secs(600);

pub(crate) struct RunLocks {
    locks: Arc<KeyLocks>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    held: BTreeMap<u64, KeyGuard>,
    /// The locks for the next run. One with a site is needed only while that read is expected to lead to a write.
    wanted: BTreeMap<u64, Option<ReadSite>>,
    /// The resources that were read before a request was sent, with the versions of those that are keys.
    sent_on: BTreeMap<u64, Option<Version>>,
    to_escalate: Vec<u64>,
    waits: u32,
    first_row_conflict: Option<Instant>,
    /// `None` between runs.
    run: Option<Run>,
    /// What the last run has read, if it has sent requests, and whether it has changed that.
    accessed: Vec<(u64, bool)>,
}

struct Run {
    /// [`KeyLocks::releases`] at its start.
    since: u64,
    transaction: Option<Arc<Transaction>>,
    read_before_request: BTreeMap<u64, (Resource, ReadSite)>,
    was_refused: bool,
}

impl RunLocks {
    pub(crate) fn new(locks: &Arc<KeyLocks>) -> Arc<Self> {
        Arc::new(Self { locks: Arc::clone(locks), state: Mutex::default() })
    }

    pub(crate) fn begin_run(&self, transaction: Option<Arc<Transaction>>) {
        let since = self.locks.releases();
        let run = Run { since, transaction, read_before_request: BTreeMap::new(), was_refused: false };
        self.state.lock().run = Some(run);
    }

    fn may_send(&self, request: &PendingRequest<'_>) -> bool {
        let State { held, wanted, sent_on, to_escalate, waits, run: Some(run), .. } = &mut *self.state.lock() else {
            return true;
        };
        let may_refuse = request.is_repeatable && *waits < MAX_WAITS;
        let mut resources: Vec<Resource> = request.reads.iter().filter_map(Resource::of_read).collect();
        let versions = BTreeMap::from_iter(request.reads.iter().filter_map(|read| match read {
            StateRead::Key { key, version } => Some((key_id(key)?, *version)),
            StateRead::Scan { .. } => None,
        }));
        match &run.transaction {
            Some(transaction) if transaction.validates_reads() => resources.extend(transaction.statements()),
            Some(transaction) => {
                let mut slow = self.locks.slow_statements.lock();
                transaction.statements().iter().for_each(|statement| slow.insert(statement.text_id(), ()));
            }
            None => {}
        }
        for resource in resources {
            let id = resource.id;
            if run.read_before_request.contains_key(&id) {
                continue;
            }
            let site = ReadSite::new(request.input, id, run.read_before_request.len());
            run.read_before_request.insert(id, (resource, site));
            if held.contains_key(&id) && sent_on.get(&id).is_some_and(|sent| sent.as_ref() != versions.get(&id)) {
                sent_on.remove(&id);
                to_escalate.extend([id, site.id()]);
                run.was_refused |= may_refuse;
            }
            let access = self.locks.forecast.predict(site);
            if access == Access::Read || held.contains_key(&id) {
                continue;
            }
            wanted.entry(id).or_insert(Some(site));
            if self.locks.escalations.contains(site.id()) {
                self.locks.note_contention(id);
            }
            let Some(guard) = self.locks.try_lock(id, run.since) else {
                run.was_refused |= may_refuse;
                continue;
            };
            held.insert(id, guard);
            if access == Access::Update {
                self.locks.block_writers(id);
            }
        }
        if !run.was_refused {
            sent_on.extend(run.read_before_request.keys().map(|id| (*id, versions.get(id).copied())));
        }
        !run.was_refused
    }

    /// Returns false if the run must not commit, but [wait](Self::wait) and be repeated. `unit` is that of a success.
    pub(crate) fn end_run(&self, unit: Option<&UnitOfWork>, memos: &RunMemos) -> bool {
        let has_requests = memos.has_requests();
        let state = &mut *self.state.lock();
        state.accessed.clear();
        let Some(run) = state.run.take().filter(|run| !run.was_refused) else { return false };
        let Some(unit) = unit else {
            run.read_before_request.values().for_each(|(_, site)| self.locks.forecast.record_failure(*site));
            return true;
        };
        if has_requests {
            let statements = run.transaction.map(|transaction| transaction.statements()).unwrap_or_default();
            let tables: Vec<&str> = statements.iter().filter_map(Resource::written_table).collect();
            for (resource, site) in run.read_before_request.values() {
                self.locks.forecast.record(*site, resource.is_changed_by(&unit.writes, &tables));
            }
            let reads = unit.reads.iter().filter_map(Resource::of_read);
            state.accessed.extend(reads.map(|read| (read.id, read.is_changed_by(&unit.writes, &[]))));
        }
        let mut may_commit = true;
        for id in unit.writes.iter().filter_map(|write| key_id(&write.key)).filter(|id| !state.held.contains_key(id)) {
            if self.locks.escalations.contains(id)
                || self.locks.blocks_writers(id)
                || has_requests && self.locks.needs_lease(id)
            {
                state.wanted.insert(id, None);
                may_commit = false;
            }
        }
        may_commit || state.waits >= MAX_WAITS || !memos.are_repeatable()
    }

    /// Chooses the locks for the repeat after the delivery's `conflicts`-th conflict.
    pub(crate) fn note_conflict(&self, conflicts: u32) {
        let state = &mut *self.state.lock();
        for (id, is_changed) in state.accessed.drain(..) {
            if conflicts == ESCALATION_CONFLICTS {
                state.to_escalate.push(id);
            }
            if is_changed || conflicts >= READ_LOCK_CONFLICTS {
                self.locks.note_contention(id);
                state.wanted.insert(id, None);
            }
        }
    }

    /// Returns whether the statement has probably waited for a run that holds its rows during a request. The repeat
    /// then queues without a connection.
    pub(crate) fn queue_for_rows(&self, statement: &Resource) -> bool {
        if self.locks.slow_statements.lock().get(statement.text_id()).is_none() {
            return false;
        }
        let mut state = self.state.lock();
        state.wanted.insert(statement.id, None);
        state.first_row_conflict.get_or_insert_with(Instant::now).elapsed() < ROW_LOCK_WAIT
    }

    /// Takes the locks for the next run.
    pub(crate) async fn wait(&self, has_requests: bool) {
        let to_escalate = take(&mut self.state.lock().to_escalate);
        self.locks.escalations.add(to_escalate).await;
        if !self.missing().is_empty() {
            self.state.lock().waits += 1;
            if !self.take_additional().await {
                self.take_in_order(has_requests).await;
            }
        }
        self.state.lock().held.keys().filter(|_| has_requests).for_each(|id| self.locks.block_writers(*id));
    }

    /// In the order of their ids.
    fn missing(&self) -> Vec<u64> {
        let state = self.state.lock();
        let is_missing = |id: &u64| match state.held.get(id) {
            Some(KeyGuard::Local(_)) => self.locks.needs_lease(*id),
            guard => guard.is_none(),
        };
        state.wanted.keys().copied().filter(is_missing).collect()
    }

    /// Keeps the locks that a request depends on. Returns false if there are none, or if they seem to cause a deadlock.
    async fn take_additional(&self) -> bool {
        let highest = {
            let State { held, sent_on, .. } = &mut *self.state.lock();
            held.retain(|id, _| sent_on.contains_key(id));
            held.keys().next_back().copied()
        };
        let Some(highest) = highest else { return false };
        for id in self.missing() {
            if id >= highest {
                self.acquire(id, true).await;
            } else if timeout(DEADLOCK_WAIT, self.acquire(id, true)).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Starts over if a lock is busy, because its holder may need the earlier ones. Growing patience ensures progress.
    async fn take_in_order(&self, has_requests: bool) {
        let mut patience = FIRST_PATIENCE;
        'all: loop {
            self.state.lock().held.clear();
            for id in self.missing() {
                let mut acquired = pin!(self.acquire(id, has_requests));
                if self.state.lock().held.is_empty() {
                    acquired.await;
                } else if timeout(patience, &mut acquired).await.is_err() {
                    self.state.lock().held.clear();
                    acquired.await;
                    patience = patience.saturating_mul(4);
                    continue 'all;
                }
            }
            return;
        }
    }

    async fn acquire(&self, id: u64, has_requests: bool) {
        let site = self.state.lock().wanted.get(&id).copied().flatten();
        let held = self.state.lock().held.remove(&id);
        let guard = match held {
            Some(KeyGuard::Local(guard)) => Some(guard.extend().await),
            Some(leased) => Some(leased),
            None => self.take(id, site, has_requests || site.is_some()).await,
        };
        let mut state = self.state.lock();
        if let Some(guard) = guard {
            state.held.insert(id, guard);
        } else {
            state.wanted.remove(&id);
        }
    }

    /// `None`: the lock has turned out to be unnecessary.
    async fn take(&self, id: u64, site: Option<ReadSite>, sends_requests: bool) -> Option<KeyGuard> {
        let access = || site.map_or(Access::Update, |site| self.locks.forecast.predict(site));
        let mut lock = pin!(self.locks.lock(id));
        while access() != Access::Read {
            match (timeout(LEARNING_WAIT, &mut lock).await, access(), site) {
                (Ok(guard), Access::Update, _) => {
                    if sends_requests {
                        self.locks.block_writers(id);
                    }
                    return Some(guard.extend().await);
                }
                (Ok(guard), Access::Unknown, _) => {
                    if self.locks.forecast.is_updated(id) {
                        self.locks.block_writers(id);
                    }
                    return Some(guard.extend().await);
                }
                (Ok(_), Access::Read, _) => break,
                (Err(_), Access::Unknown, Some(site)) if !self.locks.forecast.is_updated(id) => {
                    self.locks.forecast.record(site, false);
                }
                (Err(_), ..) => {}
            }
        }
        None
    }

    /// Forgets the reads of a try that continues without this delivery. Returns false instead if a lock protects them.
    pub(crate) fn give_up_unneeded(&self) -> bool {
        let State { held, wanted, run: Some(run), .. } = &mut *self.state.lock() else { return false };
        if run.was_refused || held.keys().any(|id| self.locks.blocks_writers(*id) || self.locks.has_waiters(*id)) {
            return false;
        }
        held.clear();
        wanted.clear();
        run.read_before_request.clear();
        true
    }

    /// An idle instance can keep a reference to this, so the delivery releases the locks itself.
    pub(crate) fn release(&self) {
        *self.state.lock() = State::default();
    }
}

/// Gives the runtime a run's state together with its locks.
pub(crate) struct LockingReader {
    pub(crate) state: Arc<dyn StateReader>,
    pub(crate) locks: Arc<RunLocks>,
}

#[async_trait]
impl StateReader for LockingReader {
    async fn get(&self, endpoint: &EndpointName, key: &str) -> Result<Option<(Bytes, Version)>, Unavailable> {
        self.state.get(endpoint, key).await
    }

    async fn scan(
        &self,
        endpoint: &EndpointName,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Bytes, Version)>, Unavailable> {
        self.state.scan(endpoint, prefix, after, limit).await
    }

    fn may_send_request(&self, request: &PendingRequest<'_>) -> bool {
        self.locks.may_send(request)
    }

    async fn wait_for_recovery(&self) -> bool {
        self.state.wait_for_recovery().await
    }
}
