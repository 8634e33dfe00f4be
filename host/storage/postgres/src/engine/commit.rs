//! The worker's [`Engine`]. All effects of a decision are one transaction, so no decision is kept for a redelivery.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::{
    call,
    effect::{Effect, HistoryKind, StoreWrite},
    ids::{EndpointName, SessionId},
    message::Delivery,
    run::Version,
    workflow,
};
use sprag_engine::{
    Claim, CommitError, Committed, Decided, Engine, EntitySettings, Error, Fencing, Note, Parked, ParkedMessages,
    Provenance, Rejection, Written,
};
use sprag_macros::async_trait;
use sprag_sql::common::write::{Prepared, message_key};
use sprag_transport::Settlement;
use tokio::time::Instant;

use super::{
    change::{Change, Target},
    claim::Avoided,
    claimer::Claimer,
    lease::Lease,
    liveness::outage::wait_for_database,
    read_back, routing,
};

/// A failed optimistic commit wastes a round trip and writes errors to the server's log. After a conflict, an endpoint
/// therefore sends none for this long.
const CONFLICT_PAUSE: Duration = Duration::from_secs(10);

/// The time of an endpoint's last conflict on this host.
#[derive(Default)]
pub(super) struct Conflicts(Mutex<Option<Instant>>);

impl Conflicts {
    fn record(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    fn are_likely(&self) -> bool {
        self.0.lock().is_some_and(|at| at.elapsed() < CONFLICT_PAUSE)
    }
}

pub(super) struct Endpoint {
    pub(super) name: EndpointName,
    pub(super) claimer: Claimer,
    pub(super) conflicts: Arc<Conflicts>,
}

impl Endpoint {
    fn wrap(&self, lease: Lease) -> Arc<dyn Claim> {
        Arc::new(LaneClaim {
            endpoint: self.name.clone(),
            lease: Arc::new(lease.refundable()),
            had_conflict: Arc::default(),
            conflicts: Arc::clone(&self.conflicts),
            avoided: Arc::clone(&self.claimer.avoided),
        })
    }
}

#[async_trait]
impl Engine for Endpoint {
    async fn settings(&self) -> Result<EntitySettings, Error> {
        self.claimer.queues.catalog().settings(&self.claimer.source)
    }

    fn keep_exhausted(&self) {
        self.claimer.queues.keep_exhausted(&self.claimer.source);
    }

    async fn claim(&self, max: usize, wait: Duration) -> Result<Vec<Arc<dyn Claim>>, Error> {
        Ok(self.claimer.claim(max, wait).await?.into_iter().map(|lease| self.wrap(lease)).collect())
    }

    async fn claim_awaited(&self, max: usize) -> Result<Vec<Arc<dyn Claim>>, Error> {
        Ok(self.claimer.claim_awaited(max).await?.into_iter().map(|lease| self.wrap(lease)).collect())
    }

    async fn suspend(&self) {
        self.claimer.suspend().await;
    }

    fn is_shared(&self) -> bool {
        true
    }
}

#[derive(Clone)]
struct LaneClaim {
    endpoint: EndpointName,
    lease: Arc<Lease>,
    /// The cause may have been an outdated route, so routes are verified from then on.
    had_conflict: Arc<AtomicBool>,
    conflicts: Arc<Conflicts>,
    avoided: Arc<Avoided>,
}

#[async_trait]
impl Fencing for LaneClaim {
    async fn confirm(&self, delivery: &Delivery) -> Result<(), Error> {
        self.lease.confirm(delivery.lock).await
    }

    async fn confirm_ahead(&self, delivery: &Delivery) {
        self.lease.confirm_ahead(delivery.lock).await;
    }

    fn is_unflushed(&self) -> bool {
        self.lease.is_unflushed()
    }

    async fn flush(&self) -> Result<(), Error> {
        self.lease.flush().await
    }

    async fn note(&self, delivery: &Delivery, note: Note) -> Result<(), sprag_store::Error> {
        // Releasing a lost lease takes back the delivery that its expiry counted, which leaves nothing to explain.
        let (Note::Tracking(write) | Note::CallReservation(write)) = note else { return Ok(()) };
        self.lease.note(delivery, self.prepare_note(write)?, None).await
    }

    async fn reserve_call(
        &self,
        delivery: &Delivery,
        key: &str,
        write: StoreWrite,
    ) -> Result<Option<Version>, sprag_store::Error> {
        let request = self.read_back(key);
        self.lease.note(delivery, self.prepare_note(write)?, Some(Arc::clone(&request))).await?;
        Ok(*request.version.lock())
    }
}

#[async_trait]
impl ParkedMessages for LaneClaim {
    async fn fetch_parked(&self) -> Result<Parked, Error> {
        self.lease.fetch_parked().await
    }

    async fn fetch_more_parked(&self, limit: usize) -> Result<Vec<Delivery>, Error> {
        self.lease.fetch_more_parked(limit).await
    }
}

#[async_trait]
impl Claim for LaneClaim {
    fn session(&self) -> Option<&SessionId> {
        self.lease.session.as_ref()
    }

    async fn state(&self) -> Result<Option<Bytes>, Error> {
        self.lease.state().await
    }

    async fn set_state(&self, state: Option<Bytes>) -> Result<(), Error> {
        self.lease.set_state(state).await
    }

    async fn fetch(&self, limit: usize) -> Result<Vec<Delivery>, Error> {
        self.lease.fetch(limit).await
    }

    async fn next_fetch_size(&self, origin: sprag_core::message::Origin) -> Result<u64, Error> {
        self.lease.next_fetch_size(origin).await
    }

    fn provenance(&self, delivery: &Delivery) -> Provenance {
        Provenance { key: delivery.sequence, counted_deliveries: Some(delivery.delivery_count - 1), crashed_claims: 0 }
    }

    async fn renew(&self) -> Result<Duration, Error> {
        self.lease.renew().await
    }

    async fn commit(&self, batch: Vec<Decided>) -> Result<Committed, CommitError> {
        let is_batch = batch.len() > 1;
        match tokio::spawn(self.clone().write(batch)).await {
            Ok(Err(CommitError::Refused(_))) if is_batch => Err(CommitError::StateConflict),
            Ok(result) => result,
            Err(error) => Err(CommitError::Unavailable(format!("the commit was aborted: {error}"))),
        }
    }

    fn can_delay(&self) -> bool {
        true
    }

    fn leave_to_other_hosts(&self, _: Duration) -> Duration {
        self.avoided.add(self.lease.lane.clone());
        Duration::ZERO
    }

    async fn put_back(&self, delivery: &Delivery, counts_as_delivery: bool) -> Result<(), Error> {
        let settlement = if counts_as_delivery { Settlement::Abandon } else { Settlement::Release };
        self.lease.settle(delivery.lock, settlement).await?;
        if self.lease.session.is_none() { self.lease.release(Duration::ZERO).await } else { Ok(()) }
    }

    async fn release(&self, delay: Duration) -> Result<(), Error> {
        match self.lease.release(delay).await {
            // Putting the message back has already ended the lease.
            Err(Error::LockLost) if self.lease.session.is_none() => Ok(()),
            result => result,
        }
    }
}

impl LaneClaim {
    /// Without a run, the message may be a duplicate whose id is in the inbox.
    fn is_optimistic(&self, write: &StoreWrite) -> bool {
        let has_run = write.history.as_ref().is_some_and(|line| line.kind == HistoryKind::Run);
        (has_run || write.record.is_empty()) && !self.conflicts.are_likely()
    }

    fn prepare_note(&self, write: StoreWrite) -> Result<Prepared, sprag_store::Error> {
        let is_optimistic = self.is_optimistic(&write);
        Ok(Prepared { is_optimistic, ..Prepared::new(&self.endpoint, write)? })
    }

    fn read_back(&self, key: &str) -> Arc<read_back::Request> {
        Arc::new(read_back::Request { endpoint: self.endpoint.clone(), key: key.to_owned(), version: Mutex::default() })
    }

    async fn write(self, batch: Vec<Decided>) -> Result<Committed, CommitError> {
        let Self { endpoint, lease, had_conflict, .. } = &self;
        if let Some(run_time) = groupable_run_time(&batch) {
            lease.queues.0.commit_groups.join(run_time).await;
        }
        wait_for_database(&lease.queues, lease.remaining()).await;
        let (mut change, mut writes, mut transaction) = (Change::default(), Vec::new(), None);
        let (is_batch, mut outboxed) = (batch.len() > 1, Vec::new());
        for Decided { delivery, mut message_id, commit } in batch {
            let (delivery, mut target) = (lease.unsettled(delivery.lock).map_err(refused)?, None);
            change.requires.get_or_insert(lease.key_of(&delivery));
            for effect in commit.effects {
                match effect {
                    Effect::Store(mut write) => {
                        message_id.take_if(|_| write.decision.is_some());
                        (write.decision, transaction) = (None, write.unit.transaction);
                        // A message must not overtake one that this batch leaves in the outbox.
                        let (mut outbox, rest): (Vec<_>, Vec<_>) =
                            write.unit.outgoing.drain(..).partition(|it| outboxed.contains(&it.entity));
                        if !rest.is_empty() {
                            let (direct, indirect) = lease
                                .queues
                                .route_published(rest, had_conflict.load(Relaxed))
                                .await
                                .map_err(refused)?;
                            change.published.extend(direct);
                            outboxed.extend(indirect.iter().map(|it| it.entity.clone()));
                            outbox.extend(indirect);
                        }
                        write.unit.outgoing = outbox;
                        let is_optimistic = self.is_optimistic(&write);
                        let write = Prepared::new(endpoint, *write).map_err(sprag_engine::commit_error)?;
                        writes.push(Prepared { must_be_new: is_batch, is_optimistic, ..write });
                    }
                    Effect::Enqueue(message) => {
                        change.sends.push(lease.queues.catalog().route_own(&lease.entity, *message).map_err(refused)?);
                    }
                    Effect::CancelScheduled(id) => change.cancels.push(routing::id_hash(lease.entity.id, &id)),
                    Effect::SetState(state) => change.state = Some(state.to_bytes().map(Bytes::from)),
                    Effect::Park { sequence, .. } => target = Some(Target::Parked(sequence)),
                    Effect::Complete => target = target.or(Some(Target::Removed)),
                    Effect::DeadLetter { reason, description } => {
                        target = Some(Target::Dead(Rejection { reason, description }));
                    }
                }
            }
            change.decisions.extend(message_id.map(|id| message_key(endpoint, &id)));
            if let Some(target) = target {
                lease.plan(&mut change, &delivery, target);
            }
        }
        let sent = change.published.len() as u64;
        let was_optimistic = writes.iter().all(|write| write.is_optimistic);
        let records = call_records(&writes);
        change.has_call_record = !records.is_empty();
        let mut keys = writes.iter().flat_map(|write| &write.writes).map(|it| &it.key);
        let saved = keys.find(|key| change.moves.is_empty() && key.starts_with(workflow::keys::RECORDS));
        let read_back = saved.map(|key| self.read_back(key));
        change.read_back.clone_from(&read_back);
        let result = lease.commit(change, writes, transaction).await;
        match result {
            Ok(Written::Done) => {
                for (key, record) in records {
                    lease.queues.0.wake.callers().offer_record(key, record);
                }
            }
            Ok(Written::AlreadyDecided) if was_optimistic => self.conflicts.record(),
            Err(sprag_store::Error::StateConflict) => self.conflicts.record(),
            _ => {}
        }
        had_conflict.fetch_or(matches!(result, Err(sprag_store::Error::StateConflict)), Relaxed);
        match result {
            Ok(written) => {
                let record_version = read_back.and_then(|request| *request.version.lock());
                Ok(Committed { written, sent: if written == Written::Done { sent } else { 0 }, record_version })
            }
            Err(sprag_store::Error::EventChanged) if is_batch => Err(CommitError::StateConflict),
            Err(error) => Err(sprag_engine::commit_error(error)),
        }
    }
}

/// The time of the batch's last run. `None` if that has SQL, and so a transaction of its own.
fn groupable_run_time(batch: &[Decided]) -> Option<Duration> {
    batch.last()?.commit.effects.iter().find_map(|effect| match effect {
        Effect::Store(write) if write.unit.transaction.is_none() => write.history.as_ref()?.took,
        _ => None,
    })
}

/// The records of calls among the writes, each with its notification key.
fn call_records(writes: &[Prepared]) -> Vec<(u64, Bytes)> {
    let mut records = Vec::new();
    for write in writes {
        for change in write.writes.iter().filter(|it| call::is_key(&it.key) && !workflow::keys::is_key(&it.key)) {
            let key = call::notification_key(&write.endpoint, &change.key);
            records.extend(change.value.clone().map(|value| (key, value)));
        }
    }
    records
}

fn refused(error: Error) -> CommitError {
    match error {
        Error::LockLost => CommitError::LockLost,
        Error::Refused(text) => CommitError::Refused(text),
        Error::TooLarge(text) => CommitError::TooLarge(text),
        Error::NoSuchEntity(_) => CommitError::Refused(error.to_string()),
        other => CommitError::Unavailable(other.to_string()),
    }
}
