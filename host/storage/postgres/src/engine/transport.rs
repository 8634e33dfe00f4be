//! [`Transport`] on the engine: for senders, operators, and endpoints whose store is in another database.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::{
    ids::{EntityName, MessageId, SequenceNumber, SessionId},
    message::{Delivery, LockToken, Message},
    time::Timestamp,
};
use sprag_entities::{TRANSFER_DEAD_LETTER_SUFFIX, check_session};
use sprag_macros::async_trait;
use sprag_transport::{
    EntityInfo, EntityMonitor, EntitySettings, Error, MessageBrowser, MessageReceiver, MessageSender, Parked, Part,
    Peeked, PendingInput, Place, Receipt, Session, SessionInfo, Settlement,
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    browse,
    catalog::Entity,
    change::{Change, Target},
    claim::POLL,
    claimer::Claimer,
    handle::{PostgresEngine, Receivers},
    lane::Lane,
    lease::Lease,
    queues::Queues,
};

/// The entity, if it is of the kind that the caller expects.
fn expect_sessions(entity: Arc<Entity>, expected: bool) -> Result<Arc<Entity>, Error> {
    let problem = match (expected, entity.spec.requires_session) {
        (true, false) => "has no sessions",
        (false, true) => "requires sessions: accept one to receive from it",
        _ => return Ok(entity),
    };
    Err(Error::Refused(format!("{} {problem}", entity.spec.name)))
}

fn transfer_name(entity: &EntityName) -> EntityName {
    format!("{entity}{TRANSFER_DEAD_LETTER_SUFFIX}").into()
}

async fn forget_when_expired(receivers: Arc<Receivers>, lease: Weak<Lease>, lock: LockToken) {
    while let Some(remaining) = lease.upgrade().map(|it| it.remaining()).filter(|it| !it.is_zero()) {
        // Short sleeps, so that the tasks of settled messages do not pile up for a whole lock duration.
        sleep(remaining.min(Duration::from_secs(1))).await;
    }
    if lease.strong_count() > 0 {
        receivers.received.lock().remove(&lock);
    }
}

/// Repeats `attempt` after each hint for the entity, until it finds something or `wait` has passed.
async fn poll_until<T, F: Future<Output = Result<Option<T>, Error>>>(
    queues: &Queues,
    entity: &Entity,
    wait: Duration,
    attempt: impl Fn() -> F,
) -> Result<Option<T>, Error> {
    let (began, mut hints) = (Instant::now(), queues.0.wake.subscribe(entity.id));
    loop {
        let found = attempt().await?;
        let left = wait.saturating_sub(began.elapsed());
        if found.is_some() || left.is_zero() {
            return Ok(found);
        }
        tokio::select! {
            _ = hints.changed() => {}
            () = sleep(left.min(POLL)) => {}
        }
    }
}

impl PostgresEngine {
    async fn claim_in_turn(&self, entity: &Entity, max: usize, wait: Duration) -> Result<Vec<Lease>, Error> {
        let began = Instant::now();
        let turn = Arc::clone(self.receivers.turns.lock().entry(entity.id).or_default());
        // A receiver whose turn does not come in time still makes one attempt.
        let _turn = timeout(wait, turn.lock()).await;
        Claimer::new(self.queues.clone(), entity.spec.name.clone())
            .claim(max, wait.saturating_sub(began.elapsed()))
            .await
    }

    fn received(&self, source: &EntityName, lock: LockToken) -> Result<Arc<Lease>, Error> {
        let entity = expect_sessions(self.queues.catalog().get(source)?, false)?;
        let lease = self.receivers.received.lock().get(&lock).cloned();
        lease.filter(|it| it.entity.id == entity.id).ok_or(Error::LockLost)
    }
}

#[async_trait]
impl MessageReceiver for PostgresEngine {
    fn keep_exhausted(&self, source: &EntityName) {
        self.queues.keep_exhausted(source);
    }

    async fn accept_next(&self, source: &EntityName, wait: Duration) -> Result<Option<Arc<dyn Session>>, Error> {
        let entity = expect_sessions(self.queues.catalog().source(source)?, true)?;
        self.claim_in_turn(&entity, 1, wait).await?.pop().map(HeldSession::open).transpose()
    }

    async fn accept(
        &self,
        source: &EntityName,
        session: &SessionId,
        wait: Duration,
    ) -> Result<Arc<dyn Session>, Error> {
        let entity = expect_sessions(self.queues.catalog().source(source)?, true)?;
        check_session(session).map_err(Error::Refused)?;
        let lease =
            poll_until(&self.queues, &entity, wait, || self.queues.acquire(&entity, Lane::session(entity.id, session)))
                .await?;
        HeldSession::open(lease.ok_or_else(|| Error::SessionHeld(session.clone()))?)
    }

    async fn receive(&self, source: &EntityName, max: usize, wait: Duration) -> Result<Vec<Delivery>, Error> {
        let entity = expect_sessions(self.queues.catalog().source(source)?, false)?;
        let (mut deliveries, mut failure) = (Vec::new(), None);
        for lease in self.claim_in_turn(&entity, max.max(1), wait).await?.into_iter().map(Arc::new) {
            match lease.fetch(1).await.map(|mut fetched| fetched.pop()) {
                Ok(Some(delivery)) => {
                    self.receivers.received.lock().insert(delivery.lock, Arc::clone(&lease));
                    tokio::spawn(forget_when_expired(
                        Arc::clone(&self.receivers),
                        Arc::downgrade(&lease),
                        delivery.lock,
                    ));
                    deliveries.push(delivery);
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(entity = %source, %error, "cannot read a message; it stays in its queue");
                    failure = Some(error);
                }
            }
        }
        failure.filter(|_| deliveries.is_empty()).map_or(Ok(deliveries), Err)
    }

    async fn renew(&self, source: &EntityName, lock: LockToken) -> Result<Duration, Error> {
        self.received(source, lock)?.renew().await
    }

    async fn confirm(&self, source: &EntityName, lock: LockToken) -> Result<(), Error> {
        self.received(source, lock)?.confirm(lock).await
    }

    async fn settle(&self, source: &EntityName, lock: LockToken, settlement: Settlement) -> Result<(), Error> {
        let lease = self.received(source, lock)?;
        lease.settle(lock, settlement).await?;
        self.receivers.received.lock().remove(&lock);
        lease.abandon().await;
        Ok(())
    }
}

#[async_trait]
impl MessageSender for PostgresEngine {
    async fn send(&self, entity: &EntityName, messages: Vec<Message>) -> Result<Vec<SequenceNumber>, Error> {
        Ok(self.queues.send_messages(entity, messages).await?.iter().map(|receipt| receipt.sequence).collect())
    }

    async fn send_with_receipts(&self, entity: &EntityName, messages: Vec<Message>) -> Result<Vec<Receipt>, Error> {
        self.queues.send_messages(entity, messages).await
    }

    fn call_support(&self) -> Option<&dyn sprag_transport::CallSupport> {
        Some(self)
    }

    async fn enqueue(&self, source: &EntityName, message: Message) -> Result<(), Error> {
        self.queues.send_own(source, message).await
    }

    async fn cancel_scheduled(&self, entity: &EntityName, sequence: SequenceNumber) -> Result<(), Error> {
        let existed = browse::cancel(&self.queues, self.queues.catalog().get(entity)?.id, sequence).await?;
        existed.then_some(()).ok_or_else(|| Error::NoSuchScheduled(sequence, entity.clone()))
    }

    async fn cancel_scheduled_id(&self, source: &EntityName, id: &MessageId) -> Result<bool, Error> {
        browse::cancel_by_id(&self.queues, self.queues.catalog().get(source)?.id, id).await
    }

    fn max_message_size(&self, entity: &EntityName) -> Option<u64> {
        self.queues.catalog().get(entity).ok().map(|entity| entity.spec.max_message_size)
    }

    async fn replay_dead_letters(&self, entity: &EntityName, sequences: &[SequenceNumber]) -> Result<u64, Error> {
        browse::replay(&self.queues, entity, sequences).await
    }

    async fn remove_dead_letters(&self, entity: &EntityName, sequences: &[SequenceNumber]) -> Result<u64, Error> {
        browse::remove(&self.queues, entity, sequences).await
    }

    fn clock_skew(&self) -> sprag_core::time::Skew {
        self.queues.catalog().observed.skew()
    }
}

#[async_trait]
impl MessageBrowser for PostgresEngine {
    async fn peek(
        &self,
        entity: &EntityName,
        part: Part,
        session: Option<&SessionId>,
        from: SequenceNumber,
        max: usize,
    ) -> Result<Vec<Peeked>, Error> {
        browse::peek(&self.queues, entity, part, session, from, max).await
    }

    fn places(&self, source: &EntityName) -> Vec<Place> {
        let own = [Part::Active, Part::Scheduled, Part::Parked, Part::DeadLetters];
        let transfer = Place { is_transports: true, ..Place::new(transfer_name(source), Part::DeadLetters) };
        own.map(|part| Place::new(source.clone(), part)).into_iter().chain([transfer]).collect()
    }

    /// Any entity may have some from a time when it forwarded, and only a query could tell.
    fn transfer_dead_letters(&self, entity: &EntityName) -> Option<EntityName> {
        self.queues.catalog().get(entity).is_ok().then(|| transfer_name(entity))
    }

    async fn heads(&self, source: &EntityName) -> Result<Option<Vec<sprag_transport::Head>>, Error> {
        super::monitor::heads(&self.queues, source).await.map(Some)
    }

    async fn sessions(
        &self,
        entity: &EntityName,
        after: Option<&SessionId>,
        max: usize,
    ) -> Result<Vec<SessionInfo>, Error> {
        let id = expect_sessions(self.queues.catalog().get(entity)?, true)?.id;
        let prefix = id.to_be_bytes().to_vec();
        let end = [&prefix[..], &[255]].concat();
        let start = after.map_or(prefix, |after| key_after(&Lane::session(id, after)));
        browse::sessions(&self.queues, start..end, max).await
    }

    async fn session(&self, entity: &EntityName, session: &SessionId) -> Result<Option<SessionInfo>, Error> {
        let lane = Lane::session(expect_sessions(self.queues.catalog().get(entity)?, true)?.id, session);
        let end = key_after(&lane);
        Ok(browse::sessions(&self.queues, lane.0..end, 1).await?.pop())
    }
}

#[async_trait]
impl EntityMonitor for PostgresEngine {
    fn unmatched(&self) -> Vec<(EntityName, u64)> {
        let catalog = self.queues.catalog();
        catalog.unmatched.totals(&catalog.topology)
    }

    async fn settings(&self, entity: &EntityName) -> Result<EntitySettings, Error> {
        self.queues.catalog().settings(entity)
    }

    async fn upkeep(&self) -> Result<Option<sprag_transport::Upkeep>, Error> {
        super::monitor::upkeep(&self.queues).await.map(Some)
    }

    fn step_support(&self) -> Option<&dyn sprag_transport::StepSupport> {
        Some(&self.queues)
    }

    async fn pending_input(
        &self,
        source: &EntityName,
        session: &SessionId,
        until: Timestamp,
    ) -> Result<Option<PendingInput>, Error> {
        super::pending_input::read(&self.queues, source, session, until).await.map(Some)
    }

    async fn describe(&self, entity: &EntityName) -> Result<EntityInfo, Error> {
        let (entity, _) = self.queues.catalog().address(entity)?;
        Ok(browse::describe(&self.queues, &[entity]).await?.remove(0))
    }

    async fn entities(&self) -> Result<Vec<EntityInfo>, Error> {
        browse::describe(&self.queues, &Vec::from_iter(self.queues.catalog().existing().cloned())).await
    }

    async fn names(&self) -> Result<Vec<EntityName>, Error> {
        Ok(self.queues.catalog().existing().map(|entity| entity.spec.name.clone()).collect())
    }
}

fn key_after(lane: &Lane) -> Vec<u8> {
    [&lane.0[..], &[0]].concat()
}

struct HeldSession {
    id: SessionId,
    lease: Lease,
    /// Parking has already moved this delivery, but its receiver still settles it.
    parked: Mutex<Option<LockToken>>,
}

impl HeldSession {
    fn open(lease: Lease) -> Result<Arc<dyn Session>, Error> {
        let id = lease.session.clone().ok_or_else(|| {
            Error::Unavailable(format!("{} requires sessions but has a message without one", lease.entity.spec.name))
        })?;
        Ok(Arc::new(Self { id, lease, parked: Mutex::default() }))
    }
}

#[async_trait]
impl sprag_transport::SessionChecks for HeldSession {
    async fn confirm(&self, lock: LockToken) -> Result<(), Error> {
        self.lease.confirm(lock).await
    }

    async fn next_fetch_size(&self, origin: sprag_core::message::Origin) -> Result<u64, Error> {
        self.lease.next_fetch_size(origin).await
    }
}

#[async_trait]
impl Session for HeldSession {
    fn id(&self) -> &SessionId {
        &self.id
    }

    fn remaining(&self) -> Duration {
        self.lease.remaining()
    }

    async fn renew(&self) -> Result<Duration, Error> {
        self.lease.renew().await
    }

    async fn state(&self) -> Result<Option<Bytes>, Error> {
        self.lease.state().await
    }

    async fn set_state(&self, state: Option<Bytes>) -> Result<(), Error> {
        self.lease.set_state(state).await
    }

    async fn receive(&self, wait: Duration) -> Result<Option<Delivery>, Error> {
        let lease = &self.lease;
        poll_until(&lease.queues, &lease.entity, wait, || async { Ok(lease.fetch(1).await?.pop()) }).await
    }

    async fn receive_many(&self, limit: usize) -> Result<Vec<Delivery>, Error> {
        self.lease.fetch(limit).await
    }

    async fn receive_parked(&self) -> Result<Parked, Error> {
        self.lease.fetch_parked().await
    }

    async fn park(&self, delivery: &Delivery, sequence: u32, _copy: &Message) -> Result<(), Error> {
        let mut change = Change::default();
        self.lease.plan(&mut change, &self.lease.unsettled(delivery.lock)?, Target::Parked(sequence));
        self.lease.apply(change).await?;
        *self.parked.lock() = Some(delivery.lock);
        Ok(())
    }

    async fn settle(&self, lock: LockToken, settlement: Settlement) -> Result<(), Error> {
        if settlement == Settlement::Complete && self.parked.lock().take_if(|parked| *parked == lock).is_some() {
            return Ok(());
        }
        self.lease.settle(lock, settlement).await
    }

    async fn release(&self, pause: Duration) -> Result<(), Error> {
        self.lease.release(pause).await
    }
}
