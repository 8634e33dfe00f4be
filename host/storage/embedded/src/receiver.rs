//! The one implementation of receiving: waiting, locking, reading, renewing and settling.
//!
//! The worker's `Claim` and `Session` (`broker`) and the gateway's interface (`client`) only convert its arguments,
//! results and errors. A future that is dropped while it waits has locked nothing.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use sprag_clock::Instant;
use sprag_core::{
    ids::{SequenceNumber, SessionId},
    message::LockToken,
};
use sprag_entities::{Address, EntityIndex, Live};
use sprag_transport::Error;
use tokio::sync::Notify;

use crate::{
    error::Stop,
    index::{Demand, Index, Locked, Maintenance, Pinned, Scope, Selection, Settled},
    memory::cache::CachedMessage,
    messages::{self, Settle},
    shared::{Shared, Snapshot},
};

/// Longer waits are cut to this, which can be added to any instant.
const LONGEST_WAIT: Duration = Duration::from_secs(365 * 86_400);
/// How long a client waits for the last writes of a session's previous holder.
const LAST_WRITES: Duration = Duration::from_secs(5);

/// Who receives. Network clients get Service Bus's behaviour where that differs from what a worker needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Worker,
    Client,
}

/// Receives from a queue without sessions, or from one locked session. Dropping it releases nothing.
pub(crate) struct Receiver {
    pub(crate) shared: Arc<Shared>,
    pub(crate) scope: Scope,
    role: Role,
    /// For a session: wakes the holder.
    wake: Option<(Arc<Notify>, InUse)>,
}

/// Keeps an entity from being deleted as idle.
struct InUse(Arc<Live>);

impl InUse {
    fn new(shared: &Shared, entity: EntityIndex) -> Self {
        let live = Arc::clone(&shared.topology().entities[entity].live);
        live.enter();
        Self(live)
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        self.0.leave(sprag_clock::now());
    }
}

impl Receiver {
    /// A receiver for the messages at `at`, or for accepting its sessions.
    pub(crate) fn new(shared: &Arc<Shared>, at: Address, role: Role) -> Self {
        Self { shared: Arc::clone(shared), scope: Scope { at, session: None }, role, wake: None }
    }

    fn for_session(&self, (scope, wake): (Scope, Arc<Notify>)) -> Self {
        let wake = Some((wake, InUse::new(&self.shared, scope.at.entity)));
        Self { shared: Arc::clone(&self.shared), scope, role: self.role, wake }
    }

    /// The session and the token of its lock.
    ///
    /// # Panics
    ///
    /// If the receiver was not returned by `accept` or `accept_next`.
    pub(crate) fn session(&self) -> (&SessionId, LockToken) {
        let (id, token) = self.scope.session.as_ref().expect("the receiver holds a session");
        (id, LockToken(*token))
    }

    /// Runs `lock` if the engine and the entity allow receiving.
    fn if_open<T>(&self, lock: impl FnOnce(&mut Index) -> T) -> Result<T, Stop> {
        self.shared.refuse_when_closed()?;
        self.shared.with_index(|index| {
            // A worker may finish a session that it holds.
            if self.scope.session.is_none() || self.role == Role::Client {
                index.check_open(self.scope.at)?;
            }
            Ok(lock(index))
        })
    }

    /// Locks up to `max` sessions as soon as there is one. Returns none after `wait`.
    pub(crate) async fn accept_next(&self, max: usize, wait: Duration) -> Result<Vec<Self>, Stop> {
        self.accept_from(Selection::Any, max, wait).await
    }

    /// Like [`Self::accept_next`], among the selected sessions.
    pub(crate) async fn accept_from(&self, list: Selection, max: usize, wait: Duration) -> Result<Vec<Self>, Stop> {
        let entity = self.scope.at.entity;
        let _in_use = InUse::new(&self.shared, entity);
        let wake = match list {
            Selection::Any => Arc::clone(&self.shared.index.lock().entities[entity].session_ready),
            Selection::Awaited => self.shared.index.lock().awaited_wake(entity),
        };
        let accept =
            || self.if_open(|index| std::iter::from_fn(|| index.accept_next(entity, list)).take(max).collect());
        Ok(wait_for(&wake, wait, accept).await?.into_iter().map(|session| self.for_session(session)).collect())
    }

    /// Locks a session, whether or not it has messages. Fails if another receiver still holds it after `wait`.
    pub(crate) async fn accept(&self, id: &SessionId, wait: Duration) -> Result<Self, Stop> {
        sprag_entities::check_session(id).map_err(Error::Refused)?;
        let started = Instant::now();
        let attempt = || self.if_open(|index| index.accept(self.scope.at.entity, id));
        loop {
            let busy = match attempt()? {
                Ok(session) => return Ok(self.for_session(session)),
                Err(busy) => busy,
            };
            let freed = busy.freed.notified();
            tokio::pin!(freed);
            freed.as_mut().enable();
            // It may have been freed before this receiver was listening.
            if let Ok(session) = attempt()? {
                return Ok(self.for_session(session));
            }
            let at_least = if busy.is_ending && self.role == Role::Client { LAST_WRITES } else { Duration::ZERO };
            if tokio::time::timeout_at(started + wait.clamp(at_least, LONGEST_WAIT), freed).await.is_err() {
                return Err(Error::SessionHeld(id.clone()).into());
            }
        }
    }

    /// Locks messages as soon as there is one. Returns none after `wait`.
    pub(crate) async fn lock(&self, demand: Demand, wait: Duration) -> Result<Vec<Locked>, Stop> {
        let lock = || Ok(self.if_open(|index| index.lock_next(&self.scope, demand))??);
        if let Some((wake, _)) = &self.wake {
            return wait_for(wake, wait, lock).await;
        }
        let _in_use = InUse::new(&self.shared, self.scope.at.entity);
        let wake = match demand {
            Demand::Claims(_, Selection::Awaited) => self.shared.index.lock().awaited_wake(self.scope.at.entity),
            _ => Arc::clone(&self.shared.index.lock().queue(self.scope.at).wake),
        };
        wait_for(&wake, wait, lock).await
    }

    /// Locks all of these deferred messages, or none.
    pub(crate) fn lock_deferred(&self, sequences: &[SequenceNumber]) -> Result<Vec<Locked>, Stop> {
        self.shared.with_index(|index| {
            if self.scope.session.is_none() {
                index.check_open(self.scope.at)?;
            }
            index.lock_deferred(&self.scope, sequences)
        })
    }

    /// Reads locked messages, and fails only if it can read none.
    ///
    /// An unreadable message is put back, because it may be readable later. In a session, so are its successors.
    pub(crate) fn read<T>(
        &self,
        locked: &[Locked],
        convert: impl Fn(&Locked, CachedMessage) -> T,
    ) -> Result<Vec<T>, Error> {
        let (mut snapshot, mut messages, mut failure) =
            (self.shared.snapshot(), Vec::with_capacity(locked.len()), None);
        let is_ordered = self.scope.session.is_some();
        for message in locked {
            let (sequence, mut counts) = (message.slot.seq, false);
            if !(is_ordered && failure.is_some()) {
                match self.load(&mut snapshot, sequence) {
                    Ok(loaded) => {
                        messages.push(convert(message, loaded));
                        continue;
                    }
                    Err(error) => {
                        let entity = self.shared.topology().entities[self.scope.at.entity].spec.name.clone();
                        let session = self.scope.session_id().map(SessionId::as_str);
                        tracing::error!(%entity, session, sequence, %error, "a message cannot be read");
                        // Counting leads to the dead letters in the end. A worker's session stays blocked instead.
                        (failure, counts) = (Some(error), !is_ordered || self.role == Role::Client);
                    }
                }
            }
            if self.shared.with_index(|index| index.abandon(&self.scope, message.lock, counts)).is_err() {
                tracing::debug!(sequence, "the lock has expired, which has already put the message back");
            }
        }
        failure.filter(|_| messages.is_empty()).map_or(Ok(messages), Err)
    }

    fn load(&self, snapshot: &mut Snapshot<'_>, seq: i64) -> Result<CachedMessage, Error> {
        if let Some(cached) = self.shared.cache.lock().get(seq) {
            return Ok(cached);
        }
        let row = messages::read_row(snapshot.connection()?, seq)?;
        Ok(row.ok_or_else(|| Error::Unavailable(format!("message {seq} is not in the file")))?.into())
    }

    /// Extends the lock of a message, or that of the session. Returns its duration.
    pub(crate) fn renew(&self, lock: LockToken) -> Result<Duration, Error> {
        self.shared.with_index(|index| index.renew(&self.scope, lock.0))
    }

    /// Fails unless the message is still locked and has not been erased.
    pub(crate) fn confirm(&self, lock: LockToken) -> Result<(), Error> {
        self.shared.with_index(|index| index.confirm(&self.scope, lock.0))
    }

    /// How long the session is still locked.
    pub(crate) fn remaining(&self) -> Duration {
        self.shared.with_index(|index| {
            let now = index.now;
            index.lock_end(&self.scope, self.session().1.0).map_or(Duration::ZERO, |until| *until - now)
        })
    }

    pub(crate) fn state(&self) -> Result<Option<Bytes>, Error> {
        self.shared.with_index(|index| Ok(index.held(&self.scope)?.state.clone()))
    }

    pub(crate) async fn set_state(&self, state: Option<Bytes>) -> Result<(), Stop> {
        let pin = self.shared.with_index(|index| index.pin_session(&self.scope))?;
        let (entity, id) = (self.scope.at.entity, self.session().0.clone());
        let bytes = state.as_ref().map_or(64, Bytes::len);
        self.shared
            .write_pinned(vec![pin], bytes, move |tx| messages::set_session_state(tx, entity, &id, state.as_ref()))
            .await
    }

    pub(crate) async fn settle(&self, lock: LockToken, how: Settle) -> Result<(), Stop> {
        let counts = match &how {
            Settle::Release => false,
            Settle::Abandon { modified } if modified.is_empty() => true,
            _ => return self.queue_settlement(lock, how)?.await,
        };
        let is_discarded = self.shared.with_index(|index| {
            index.abandon(&self.scope, lock.0, counts)?;
            Ok::<_, Error>(index.maintenance.iter().any(|work| matches!(work, Maintenance::Discard { .. })))
        })?;
        // A client is told that a delivery counts only once the count is in the file.
        if is_discarded || (counts && self.role == Role::Client) {
            self.shared.flush().await?;
        }
        Ok(())
    }

    /// Queues a settlement at once. The future resolves when it is durable.
    pub(crate) fn queue_settlement(
        &self,
        lock: LockToken,
        how: Settle,
    ) -> Result<impl Future<Output = Result<(), Stop>>, Error> {
        let pinned = self.pin(lock)?;
        Ok(self.shared.write_pinned(vec![pinned.pin.clone()], how.bytes(), move |tx| {
            let how = messages::settle(tx, &pinned, &how)?;
            tx.change(pinned.settled(how));
            Ok(())
        }))
    }

    /// Parks a message. Its delivery still has to be settled.
    pub(crate) async fn park(&self, lock: LockToken, number: u32) -> Result<(), Stop> {
        let pinned = self.pin(lock)?;
        let parked = self.shared.write_pinned(vec![pinned.pin.clone()], 128, move |tx| {
            messages::park(tx, pinned.slot.seq, number)?;
            tx.change(pinned.settled(Settled::Parked(number)));
            Ok(())
        });
        parked.await
    }

    /// Pins a delivery whose row is about to change. Fails if an erasure has deleted that row.
    fn pin(&self, lock: LockToken) -> Result<Pinned, Error> {
        let pinned = self.shared.with_index(|index| {
            index.confirm(&self.scope, lock.0)?;
            index.pin(&self.scope, lock.0)
        })?;
        self.shared.cache.lock().remove(pinned.slot.seq);
        Ok(pinned)
    }

    /// Releases the session. Its unsettled messages return uncounted, and it is not offered during `pause`.
    pub(crate) fn release(&self, pause: Duration) -> Result<(), Error> {
        self.shared.with_index(|index| index.release(&self.scope, pause))
    }
}

/// Repeats `take` after each wake until it finds something or `wait` is over.
async fn wait_for<T>(wake: &Notify, wait: Duration, take: impl Fn() -> Result<Vec<T>, Stop>) -> Result<Vec<T>, Stop> {
    if wait.is_zero() {
        return take();
    }
    let deadline = Instant::now() + wait.min(LONGEST_WAIT);
    loop {
        // Listening starts first, so that a message that arrives just after `take` is not missed.
        let woken = wake.notified();
        tokio::pin!(woken);
        woken.as_mut().enable();
        let found = take()?;
        if !found.is_empty() {
            return Ok(found);
        }
        if tokio::time::timeout_at(deadline, woken).await.is_err() {
            return take();
        }
    }
}
