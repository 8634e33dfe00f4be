//! The locks of one delivery, which it keeps across its runs until it has committed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    mem::take,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use sprag_core::{
    ids::EndpointName,
    run::{StateRead, StateWrite, UnitOfWork, Version},
};
use sprag_macros::async_trait;
use sprag_runtime::{PendingRequest, RunMemos, StateReader, Unavailable};
use sprag_store::Error;
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::{
    forecast::{Access, ReadSite},
    table::{KeyGuard, KeyLocks, RunStart},
};
use crate::{
    resource::{Resource, key_id},
    sql::Transaction,
};

/// How long runs wait for the first of their kind on each host, to learn whether it changes what they have read.
const LEARNING_WAIT: Duration = Duration::from_secs(10);
/// How long a run keeps its instance and its connection while the store is asked for a lock. It covers the wait for a
/// host that has been alone.
const STORE_WAIT: Duration = Duration::from_secs(2);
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

impl State {
    fn may_refuse(&self, request: &PendingRequest<'_>) -> bool {
        request.is_repeatable && self.waits < MAX_WAITS
    }
}

struct Run {
    start: RunStart,
    transaction: Option<Arc<Transaction>>,
    read_before_request: BTreeMap<u64, (Resource, ReadSite)>,
    was_refused: bool,
}

/// The result of extending a lock to the other hosts during a run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extended {
    Current,
    /// The lock is held, but another run has changed the key since this one read it.
    Outdated,
    Busy,
}

impl RunLocks {
    pub(crate) fn new(locks: &Arc<KeyLocks>) -> Arc<Self> {
        Arc::new(Self { locks: Arc::clone(locks), state: Mutex::default() })
    }

    pub(crate) fn begin_run(&self, transaction: Option<Arc<Transaction>>) {
        let start = self.locks.run_start();
        let run = Run { start, transaction, read_before_request: BTreeMap::new(), was_refused: false };
        self.state.lock().run = Some(run);
    }

    async fn may_send(&self, request: &PendingRequest<'_>) -> bool {
        let versions = BTreeMap::from_iter(request.reads.iter().filter_map(|read| match read {
            StateRead::Key { key, version } => Some((key_id(key)?, *version)),
            StateRead::Scan { .. } => None,
        }));
        let local = self.lock_reads(request, &versions);
        if !local.is_empty() {
            Box::pin(self.extend_locks(local, request)).await;
        }
        let State { sent_on, run: Some(run), .. } = &mut *self.state.lock() else { return true };
        if !run.was_refused {
            sent_on.extend(run.read_before_request.keys().map(|id| (*id, versions.get(id).copied())));
        }
        !run.was_refused
    }

    /// Locks the new reads that the run is expected to change. Returns the locks that do not exclude other hosts yet.
    fn lock_reads(&self, request: &PendingRequest<'_>, versions: &BTreeMap<u64, Version>) -> Vec<KeyGuard> {
        let mut local = Vec::new();
        let state = &mut *self.state.lock();
        let may_refuse = state.may_refuse(request);
        let State { held, wanted, sent_on, to_escalate, run: Some(run), .. } = state else { return local };
        let mut resources: Vec<Resource> = request.reads.iter().filter_map(Resource::of_read).collect();
        if let Some(transaction) = &run.transaction {
            let statements = transaction.statements();
            if !transaction.validates_reads() {
                let mut slow = self.locks.slow_statements.lock();
                statements.iter().for_each(|statement| slow.insert(statement.text_id(), ()));
            }
            resources.extend(statements.into_iter().filter(Resource::is_query));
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
                to_escalate.push(id);
                run.was_refused |= may_refuse;
            }
            let access = self.locks.forecast.predict(site);
            if access == Access::Read || held.contains_key(&id) {
                continue;
            }
            wanted.entry(id).or_insert(Some(site));
            let Some(guard) = self.locks.try_lock(id, run.start) else {
                run.was_refused |= may_refuse;
                continue;
            };
            if access == Access::Update {
                guard.block_writers();
            }
            if guard.extend_at_once(run.start) {
                held.insert(id, guard);
            } else {
                local.push(guard);
            }
        }
        if run.was_refused { Vec::new() } else { local }
    }

    /// Extends locks to the other hosts, and refuses the request if one of them has a key or has changed it.
    async fn extend_locks(&self, guards: Vec<KeyGuard>, request: &PendingRequest<'_>) {
        let mut reads: BTreeMap<u64, Vec<&StateRead>> = BTreeMap::new();
        for read in request.reads {
            if let Some(resource) = Resource::of_read(read) {
                reads.entry(resource.id).or_default().push(read);
            }
        }
        let mut attempts = Vec::new();
        for guard in &guards {
            attempts.push(ask_store(self.extend_lock(guard, reads.get(&guard.id()).map_or(&[], Vec::as_slice))));
        }
        let mut extensions = join_all(attempts).await;
        let is_query = |guard: &KeyGuard| !reads.contains_key(&guard.id());
        let are_all_held = extensions.iter().all(|extended| *extended == Some(Extended::Current));
        if guards.iter().any(is_query) && !(are_all_held && self.are_queries_current().await) {
            for (_, extended) in guards.iter().zip(&mut extensions).filter(|(guard, _)| is_query(guard)) {
                if *extended == Some(Extended::Current) {
                    *extended = Some(Extended::Outdated);
                }
            }
        }

        let state = &mut *self.state.lock();
        let may_refuse = state.may_refuse(request);
        let State { held, waits, run: Some(run), .. } = state else { return };
        // Such a run is repeated without a wait, but must not be repeated for ever.
        *waits += u32::from(extensions.contains(&Some(Extended::Outdated)));
        for (guard, extended) in guards.into_iter().zip(extensions) {
            run.was_refused |= may_refuse && extended != Some(Extended::Current);
            if matches!(extended, Some(Extended::Current | Extended::Outdated)) {
                held.insert(guard.id(), guard);
            }
        }
    }

    async fn are_queries_current(&self) -> bool {
        let transaction = self.state.lock().run.as_ref().and_then(|run| run.transaction.clone());
        let Some(transaction) = transaction else { return false };
        ask_store(transaction.are_reads_current()).await == Some(true)
    }

    /// `reads` is empty for a SQL query, which the caller confirms.
    async fn extend_lock(&self, guard: &KeyGuard, reads: &[&StateRead]) -> Result<Extended, Error> {
        if !guard.try_extend().await? {
            return Ok(Extended::Busy);
        }
        let mut is_current = true;
        for read in reads {
            is_current = is_current && self.locks.is_current(read).await?;
        }
        Ok(if is_current { Extended::Current } else { Extended::Outdated })
    }

    /// Returns false if the run must not commit, but [wait](Self::wait) and be repeated. `unit` is that of a success.
    pub(crate) async fn end_run(&self, unit: Option<&UnitOfWork>, memos: &RunMemos) -> bool {
        let has_requests = memos.has_requests();
        let mut unchecked = Vec::new();
        {
            let state = &mut *self.state.lock();
            state.accessed.clear();
            let Some(run) = state.run.take().filter(|run| !run.was_refused) else { return false };
            let Some(unit) = unit else {
                run.read_before_request.values().for_each(|(_, site)| self.locks.forecast.record_failure(*site));
                return true;
            };
            if has_requests {
                state.accessed = self.learn(run, unit);
            }
            let mut may_commit = true;
            let written = unit.writes.iter().filter_map(|write| key_id(&write.key));
            for id in written.filter(|id| !state.held.contains_key(id)) {
                if self.locks.escalations.contains(id) || self.locks.blocks_writers(id) {
                    state.wanted.insert(id, None);
                    may_commit = false;
                } else if has_requests {
                    unchecked.push(id);
                }
            }
            let is_final = || state.waits >= MAX_WAITS || !memos.are_repeatable();
            if !may_commit {
                return is_final();
            }
            if unchecked.is_empty() || self.locks.host_count() == Some(1) || is_final() {
                return true;
            }
        }
        Box::pin(self.may_write_past_other_hosts(unchecked)).await
    }

    /// Whether a run without requests can commit these writes without taking a lock.
    pub(crate) fn may_write_at_once(&self, writes: &[StateWrite]) -> bool {
        let is_guarded = |id| self.locks.escalations.contains(id) || self.locks.blocks_writers(id);
        !writes.iter().filter_map(|write| key_id(&write.key)).any(is_guarded)
    }

    /// Teaches the forecast. Returns what the run has read, and whether it has changed that.
    fn learn(&self, run: Run, unit: &UnitOfWork) -> Vec<(u64, bool)> {
        let tables = run.transaction.map(|transaction| transaction.written_tables()).unwrap_or_default();
        for (resource, site) in run.read_before_request.values() {
            self.locks.forecast.record(*site, resource.is_changed_by(&unit.writes, &tables));
        }
        let reads = unit.reads.iter().filter_map(Resource::of_read);
        reads.map(|read| (read.id, read.is_changed_by(&unit.writes, &BTreeSet::new()))).collect()
    }

    /// Returns false if another host has locked one of the keys, which the repeat then waits for.
    async fn may_write_past_other_hosts(&self, ids: Vec<u64>) -> bool {
        let mut questions = Vec::new();
        for id in &ids {
            questions.push(ask_store(self.locks.blocks_writers_elsewhere(*id)));
        }
        let answers = join_all(questions).await;
        let locked = ids.iter().zip(&answers).filter(|(_, is_locked)| **is_locked != Some(false));
        self.state.lock().wanted.extend(locked.map(|(id, _)| (*id, None)));
        answers.iter().all(|is_locked| *is_locked == Some(false))
    }

    /// Chooses the locks for the repeat after the delivery's `conflicts`-th conflict.
    pub(crate) fn note_conflict(&self, conflicts: u32) {
        let state = &mut *self.state.lock();
        for (id, is_changed) in state.accessed.drain(..) {
            if conflicts == ESCALATION_CONFLICTS {
                state.to_escalate.push(id);
            }
            if is_changed || conflicts >= READ_LOCK_CONFLICTS {
                state.wanted.insert(id, None);
            }
        }
    }

    /// Returns whether the statement has only waited: for the locks that guard a query, or probably for a run that holds
    /// its rows during a request. The repeat then queues without a connection.
    pub(crate) fn queue_for_rows(&self, statement: &Resource, has_waited_for_guard: bool) -> bool {
        if !has_waited_for_guard && self.locks.slow_statements.lock().get(statement.text_id()).is_none() {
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
        self.state.lock().held.values().filter(|_| has_requests).for_each(KeyGuard::block_writers);
    }

    /// In the order of their ids.
    fn missing(&self) -> Vec<u64> {
        let state = self.state.lock();
        state.wanted.keys().copied().filter(|id| !state.held.contains_key(id)).collect()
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
        let guard = self.take(id, site, has_requests || site.is_some()).await;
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
        let is_updated = || self.locks.forecast.is_updated(id);
        let block_writers = |guard: &KeyGuard| match access() {
            Access::Update if sends_requests => guard.block_writers(),
            Access::Unknown if is_updated() => guard.block_writers(),
            _ => {}
        };
        self.locks.join().await;
        let mut lock = pin!(async {
            let guard = self.locks.lock(id).await;
            if access() == Access::Read {
                return None;
            }
            block_writers(&guard);
            guard.extend().await;
            // The wait may have shown that other hosts update the key.
            block_writers(&guard);
            Some(guard)
        });
        let mut periods = 0;
        while access() != Access::Read {
            if let Ok(guard) = timeout(LEARNING_WAIT, &mut lock).await {
                return guard;
            }
            // During an outage of the store, no first run can finish.
            let hosts = self.locks.host_count();
            periods = hosts.map_or(0, |_| periods + 1);
            let is_overdue =
                hosts.is_some_and(|hosts| periods >= hosts) && access() == Access::Unknown && !is_updated();
            if let Some(site) = site.filter(|_| is_overdue) {
                self.locks.forecast.record(site, false);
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

/// `None` if the store has failed or is slow. The run then ends, and waits for the lock.
async fn ask_store<T, E: Display>(question: impl Future<Output = Result<T, E>>) -> Option<T> {
    let answer = timeout(STORE_WAIT, question).await.ok()?;
    answer.inspect_err(|error| debug!(%error, "cannot check a lock against other hosts; the run waits for it")).ok()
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

    async fn may_send_request(&self, request: &PendingRequest<'_>) -> bool {
        self.locks.may_send(request).await
    }

    async fn wait_for_recovery(&self) -> bool {
        self.state.wait_for_recovery().await
    }
}
