//! Applies commits: the store's transaction first, then the broker's operations in the machine's order.
//!
//! Nothing is retried here. After a failure or a crash, the redelivery finds the stored decision and applies the rest.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use sprag_core::{
    effect::{Effect, Fence, StoreWrite},
    message::{Delivery, Origin},
};
use sprag_engine::{CommitError, Decided, Error, Written};
use sprag_store::{Question, rules};
use sprag_transport::{Session, Settlement};
use tokio::{
    sync::{Semaphore, oneshot},
    time::Instant,
};
use tracing::{debug, warn};

use crate::{cleanup::Cleanup, open_claims::ClaimRecord, parts::Parts};

/// Commits of one claim whose completions may be unconfirmed at once.
const DEPTH: u32 = 32;

pub(crate) enum Lock {
    Session(Arc<dyn Session>),
    Message {
        delivery: Delivery,
        duration: Duration,
        /// When the request that took or last renewed the lock began. `None` once it is settled or lost.
        confirmed_at: Mutex<Option<Instant>>,
    },
}

/// The commits of one claim.
pub(crate) struct Pipeline {
    pub(crate) parts: Arc<Parts>,
    pub(crate) lock: Lock,
    pub(crate) record: ClaimRecord,
    cleanup: Arc<Cleanup>,
    /// Set only after the broker has confirmed the lock since the token was issued. A host that froze before it asked
    /// for its token gets a newer one than its successor, and must never use it.
    pub(crate) fence: OnceLock<Fence>,
    in_flight: Semaphore,
    /// The first completion that failed after its commit had returned.
    failure: OnceLock<Error>,
}

impl Pipeline {
    pub(crate) fn new(parts: Arc<Parts>, cleanup: Arc<Cleanup>, record: ClaimRecord, lock: Lock) -> Self {
        let in_flight = Semaphore::new(DEPTH as usize);
        Self { parts, lock, record, cleanup, fence: OnceLock::new(), in_flight, failure: OnceLock::new() }
    }

    pub(crate) async fn commit(
        self: Arc<Self>,
        mut batch: Vec<Decided>,
        reply: oneshot::Sender<Result<Written, CommitError>>,
    ) {
        let is_recorded = !self.parts.store.has_separate_inbox() && batch.iter().all(needs_no_decision);
        // Any other commit waits for earlier completions, so that its broker operations keep their order.
        let _permits = self.in_flight.acquire_many(if is_recorded { 1 } else { DEPTH }).await;
        let result = match self.write(&mut batch, is_recorded).await {
            Ok(Some(Written::Done)) if is_recorded => {
                // A send fails only if the caller has stopped waiting.
                let _ = reply.send(Ok(Written::Done));
                if let Err(error) = self.apply_all(batch, false).await {
                    warn!(endpoint = %self.parts.endpoint, %error, "cannot complete a committed message; its redelivery will be skipped as a duplicate");
                    self.failure.get_or_init(|| error);
                }
                return;
            }
            Ok(written) => {
                let may_be_partial = written.is_some() || batch.iter().any(|it| it.commit.effects.len() > 1);
                match self.apply_all(batch, true).await {
                    Ok(()) => Ok(written.unwrap_or(Written::Done)),
                    Err(Error::TooLarge(text)) => Err(CommitError::TooLarge(text)),
                    Err(error) if may_be_partial => Err(CommitError::Partial(error.to_string())),
                    Err(error) => Err(broker_error(error)),
                }
            }
            Err(CommitError::Refused(_)) if batch.len() > 1 => Err(CommitError::StateConflict),
            Err(error) => Err(error),
        };
        let _ = reply.send(result);
    }

    /// Removes the store writes from the batch and commits them. `None` if there are none.
    async fn write(&self, batch: &mut [Decided], is_recorded: bool) -> Result<Option<Written>, CommitError> {
        let Parts { endpoint, store, endpoint_fence, .. } = &*self.parts;
        let mut writes = Vec::with_capacity(batch.len());
        for Decided { commit, .. } in &mut *batch {
            if matches!(commit.effects.first(), Some(Effect::Store(_)))
                && let Effect::Store(write) = commit.effects.remove(0)
            {
                writes.push(*write);
            }
        }
        self.check_destinations(&writes).await?;
        let only_completes = batch.iter().all(|it| it.commit.effects == [Effect::Complete]);
        self.check_lock(is_recorded, only_completes).await?;
        if let Some(oldest) = batch.first() {
            self.confirm_message(&oldest.delivery).await.map_err(broker_error)?;
        }
        for write in &mut writes {
            write.fence = self.fence.get().cloned();
            write.decision.take_if(|_| is_recorded);
        }
        if let Some(first) = writes.first_mut() {
            endpoint_fence.guard(first);
        }
        if writes.len() > 1 {
            let result = store.write_all(endpoint, writes).await.map(|()| Some(Written::Done));
            return endpoint_fence.classify(&**store, endpoint, result).await.map_err(store_error);
        }
        let Some(write) = writes.pop() else { return Ok(None) };
        let decision = write.decision.clone();
        let claim = write.outcome.as_ref().filter(|_| write.claims_event && decision.is_some()).cloned();
        let result = store.write(endpoint, write).await;
        let written = endpoint_fence.classify(&**store, endpoint, result).await.map_err(store_error)?;
        if let (Written::AlreadyDecided, Some(own)) = (written, decision) {
            let event_id = &claim.as_ref().map_or_else(|| "".into(), |claim| claim.event_id.clone());
            let (message_id, outcome) = (Some(&own.message_id), claim.is_some());
            let query = Question { endpoint, message_id, source_id: None, event_id, inbox: false, outcome };
            let found = store.check(query).await.map_err(store_error)?;
            // A different message with the same id can have led to an equal decision.
            let is_taken = found.owner.zip(claim).is_some_and(|(owner, claim)| rules::is_event_taken(&owner, &claim));
            if is_taken || found.decision.is_some_and(|first| first != own) {
                // Only the first decision's effects may be applied, and the machine decides which of them still are.
                return Err(CommitError::Partial("another holder of this message decided it first".to_owned()));
            }
        }
        Ok(Some(written))
    }

    /// A message that no entity takes fails its run before anything is changed.
    async fn check_destinations(&self, writes: &[StoreWrite]) -> Result<(), CommitError> {
        let entities: BTreeSet<_> = writes.iter().flat_map(|write| &write.unit.outgoing).map(|it| &it.entity).collect();
        for entity in entities.into_iter().filter(|it| !sprag_store::has_destination(&self.parts.external, it)) {
            match self.parts.transport.settings(entity).await {
                Ok(_) => {}
                Err(error @ (Error::NoSuchEntity(_) | Error::Refused(_) | Error::TooLarge(_))) => {
                    return Err(CommitError::Refused(error.to_string()));
                }
                // Failing here would rerun the handler for as long as a permission is missing. The outbox keeps the
                // message, and its relay reports the error.
                Err(error) => debug!(%entity, %error, "cannot check a destination; committing anyway"),
            }
        }
        Ok(())
    }

    async fn check_lock(&self, is_recorded: bool, only_completes: bool) -> Result<(), CommitError> {
        self.status().map_err(broker_error)?;
        let is_trusted = match &self.lock {
            Lock::Session(session) if session.remaining().is_zero() => return Err(CommitError::LockLost),
            Lock::Session(_) => true,
            Lock::Message { duration, confirmed_at, .. } => {
                let age = confirmed_at.lock().ok_or(CommitError::LockLost)?.elapsed();
                // The age is wrong if the host froze before it read the message. Only an inbox record makes that safe.
                is_recorded && age < *duration / 2
            }
        };
        let fence = self.missing_fence().await.map_err(store_error)?;
        if fence.is_some() && !only_completes {
            // The previous holder may have recorded a success since the inbox check. That must not block the session.
            return Err(CommitError::Unavailable("the store was unavailable when the session was claimed".to_owned()));
        }
        if !is_trusted || fence.is_some() {
            self.renew().await.map_err(broker_error)?;
        }
        self.confirm(fence);
        Ok(())
    }

    /// Only the lock's holder can read the state, so that request also confirms the token.
    pub(crate) async fn fence_and_read_state(&self) -> Result<Option<Bytes>, Error> {
        let fence = self.missing_fence().await.unwrap_or_else(|error| {
            // The worker's inbox check meets the same outage and pauses the endpoint.
            debug!(endpoint = %self.parts.endpoint, %error, "cannot get a fencing token; the first commit will retry");
            None
        });
        let state = self.session()?.state().await?;
        self.confirm(fence);
        Ok(state)
    }

    async fn missing_fence(&self) -> Result<Option<Fence>, sprag_store::Error> {
        match &self.lock {
            Lock::Session(session) if self.parts.has_other_holders() && self.fence.get().is_none() => {
                let token = self.record.open(session.id()).await?;
                Ok(Some(Fence { session: session.id().clone(), token }))
            }
            _ => Ok(None),
        }
    }

    fn confirm(&self, fence: Option<Fence>) {
        if let Some(fence) = fence {
            self.fence.get_or_init(|| fence);
        }
    }

    /// A decision is deleted only after the broker has confirmed the settlement of its message.
    async fn apply_all(&self, batch: Vec<Decided>, has_decisions: bool) -> Result<(), Error> {
        let apply = |Decided { delivery, message_id, commit }| async move {
            let settles = commit.effects.iter().any(|it| matches!(it, Effect::Complete | Effect::DeadLetter { .. }));
            for effect in commit.effects {
                self.apply(&delivery, effect).await?;
            }
            Ok::<_, Error>(message_id.filter(|_| settles && has_decisions))
        };
        let results = join_all(batch.into_iter().map(apply)).await;
        let settled = results.iter().flatten().flatten().cloned().collect();
        self.cleanup.delete(&self.parts, settled).await;
        results.into_iter().try_for_each(|result| result.map(drop))
    }

    async fn apply(&self, delivery: &Delivery, effect: Effect) -> Result<(), Error> {
        let Parts { transport, source, .. } = &*self.parts;
        match effect {
            Effect::Store(_) => Err(Error::Refused("a store write must be the first effect of a commit".to_owned())),
            Effect::Enqueue(message) => transport.enqueue(source, *message).await,
            Effect::CancelScheduled(id) => {
                if let Err(error) = transport.cancel_scheduled_id(source, &id).await {
                    warn!(%id, %error, "cannot cancel a scheduled message; it will be ignored on delivery");
                }
                Ok(())
            }
            Effect::SetState(state) => self.session()?.set_state(state.to_bytes().map(Into::into)).await,
            Effect::Park { .. } if delivery.origin == Origin::Parked => Ok(()),
            Effect::Park { sequence, copy } => self.session()?.park(delivery, sequence, &copy).await,
            Effect::Complete => self.settle(delivery, Settlement::Complete).await,
            Effect::DeadLetter { reason, description } => {
                self.settle(delivery, Settlement::DeadLetter { reason, description }).await
            }
        }
    }

    pub(crate) async fn settle(&self, delivery: &Delivery, settlement: Settlement) -> Result<(), Error> {
        match &self.lock {
            Lock::Session(session) => session.settle(delivery.lock, settlement).await,
            Lock::Message { confirmed_at, .. } => {
                let result = self.parts.transport.settle(&self.parts.source, delivery.lock, settlement).await;
                confirmed_at.lock().take_if(|_| matches!(result, Ok(()) | Err(Error::LockLost)));
                result
            }
        }
    }

    /// Fails if the message has been erased, or the endpoint's token is known to be outdated.
    pub(crate) async fn confirm_message(&self, delivery: &Delivery) -> Result<(), Error> {
        if self.parts.endpoint_fence.is_revoked() {
            return Err(Error::LockLost);
        }
        match &self.lock {
            Lock::Session(session) => session.confirm(delivery.lock).await,
            Lock::Message { .. } => self.parts.transport.confirm(&self.parts.source, delivery.lock).await,
        }
    }

    /// False if the lock has ended, or may have and the broker does not confirm it.
    pub(crate) async fn holds_lock(&self) -> bool {
        let (duration, confirmed_at) = match &self.lock {
            Lock::Session(session) => return !session.remaining().is_zero(),
            Lock::Message { duration, confirmed_at, .. } => (*duration, *confirmed_at.lock()),
        };
        let Some(confirmed_at) = confirmed_at else { return false };
        // The lock may be much younger than its receive, which can have waited for a message.
        if confirmed_at.elapsed() < duration {
            return true;
        }
        let renewed = self.renew().await;
        renewed.inspect_err(|error| debug!(endpoint = %self.parts.endpoint, %error, "cannot confirm a lock")).is_ok()
    }

    pub(crate) async fn renew(&self) -> Result<Duration, Error> {
        match &self.lock {
            Lock::Session(session) => session.renew().await,
            Lock::Message { delivery, confirmed_at, .. } => {
                let began = Instant::now();
                let result = self.parts.transport.renew(&self.parts.source, delivery.lock).await;
                let mut confirmed_at = confirmed_at.lock();
                match result {
                    Ok(_) => *confirmed_at = confirmed_at.and(Some(began)),
                    Err(Error::LockLost) => *confirmed_at = None,
                    Err(_) => {}
                }
                result
            }
        }
    }

    pub(crate) fn session(&self) -> Result<&Arc<dyn Session>, Error> {
        match &self.lock {
            Lock::Session(session) => Ok(session),
            Lock::Message { .. } => Err(Error::Refused(format!("{} has no sessions", self.parts.source))),
        }
    }

    /// Waits for the completions in flight.
    pub(crate) async fn flush(&self) {
        drop(self.in_flight.acquire_many(DEPTH).await);
    }

    pub(crate) fn status(&self) -> Result<(), Error> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }
}

/// Whether the inbox record tells a redelivery all that the decision would: complete the message without running it.
fn needs_no_decision(decided: &Decided) -> bool {
    let Some(Effect::Store(write)) = decided.commit.effects.first() else { return false };
    let Some(decision) = &write.decision else { return false };
    write.record.len() == 1
        && decision.rest == [Effect::Complete]
        && write.action.is_none()
        && decided.delivery.origin == Origin::Main
}

fn broker_error(error: Error) -> CommitError {
    match error {
        Error::LockLost => CommitError::LockLost,
        error => CommitError::Broker(error.to_string()),
    }
}

fn store_error(error: sprag_store::Error) -> CommitError {
    if matches!(error, sprag_store::Error::Fenced) {
        warn!(
            "the store refused a commit with an outdated fencing token; the session or its endpoint has a new holder"
        );
    }
    sprag_engine::commit_error(error)
}
