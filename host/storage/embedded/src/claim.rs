//! The worker's [`sprag_engine::Engine`] for an endpoint whose source and store are both embedded.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use sprag_clock::Instant;
use sprag_core::{
    ids::{EndpointName, EntityName, SessionId},
    message::{Delivery, LockToken, Origin},
};
use sprag_engine::{Claim, CommitError, Committed, Decided, EntitySettings, Error, Parked};
use sprag_transport::{EntityMonitor as _, MessageReceiver as _, Session as _, Settlement};

use crate::{
    Engine,
    entity::Address,
    index::{Handed, Index},
    session::Handle,
    shared::Shared,
};

impl Engine {
    /// The engine of one endpoint. From now on, the endpoint's operator actions are enqueued in the transaction that
    /// accepts them, instead of passing through the outbox.
    pub fn endpoint(&self, name: EndpointName, source: EntityName) -> Arc<dyn sprag_engine::Engine> {
        self.shared.served.write().insert(name.clone());
        Arc::new(Endpoint { engine: self.clone(), name, source })
    }
}

struct Endpoint {
    engine: Engine,
    name: EndpointName,
    source: EntityName,
}

#[async_trait]
impl sprag_engine::Engine for Endpoint {
    async fn settings(&self) -> Result<EntitySettings, Error> {
        self.engine.settings(&self.source).await
    }

    fn keep_exhausted(&self) {
        self.engine.keep_exhausted(&self.source);
    }

    async fn claim(&self, max: usize, wait: Duration) -> Result<Vec<Arc<dyn Claim>>, Error> {
        let shared = &self.engine.shared;
        let topology = shared.topology();
        let at = topology.address(&self.source)?;
        let claim = |scope| -> Arc<dyn Claim> {
            Arc::new(LocalClaim { shared: Arc::clone(shared), endpoint: self.name.clone(), at, scope })
        };
        if topology.entities[at.entity].spec.requires_session && !at.is_dead() {
            let sessions = self.engine.accept_sessions(&self.source, max, wait).await?;
            return Ok(sessions.into_iter().map(Scope::Session).map(claim).collect());
        }
        let single = |it: Handed| Scope::Message { lock: LockToken(it.lock), unfetched: Mutex::new(Some(it)) };
        let (_, locked) = self.engine.lock_messages(&self.source, max, wait).await?;
        Ok(locked.into_iter().map(single).map(claim).collect())
    }
}

struct LocalClaim {
    shared: Arc<Shared>,
    endpoint: EndpointName,
    at: Address,
    scope: Scope,
}

enum Scope {
    Session(Handle),
    Message { lock: LockToken, unfetched: Mutex<Option<Handed>> },
}

#[async_trait]
impl Claim for LocalClaim {
    fn session(&self) -> Option<&SessionId> {
        match &self.scope {
            Scope::Session(session) => Some(session.id()),
            Scope::Message { .. } => None,
        }
    }

    async fn state(&self) -> Result<Option<Bytes>, Error> {
        let Scope::Session(session) = &self.scope else { return Ok(None) };
        session.state().await
    }

    async fn set_state(&self, state: Option<Bytes>) -> Result<(), Error> {
        let Scope::Session(session) = &self.scope else {
            return Err(Error::Refused(format!("the source of {} has no sessions", self.endpoint)));
        };
        session.set_state(state).await
    }

    async fn fetch(&self, limit: usize) -> Result<Vec<Delivery>, Error> {
        match &self.scope {
            Scope::Session(session) => session.receive_many(limit).await,
            Scope::Message { unfetched, .. } => {
                let read = |handed| self.shared.read_locked(&mut self.shared.snapshot(), self.at, handed);
                let handed = unfetched.lock().take();
                handed.into_iter().map(read).collect()
            }
        }
    }

    async fn next_fetch_size(&self, origin: Origin) -> Result<u64, Error> {
        Ok(match &self.scope {
            Scope::Session(it) => {
                self.shared.with_index(|index| index.next_fetch_size(self.at.entity, it.id(), origin))
            }
            Scope::Message { unfetched, .. } => unfetched.lock().map_or(0, |handed| handed.slot.size.into()),
        })
    }

    async fn fetch_parked(&self) -> Result<Parked, Error> {
        let Scope::Session(session) = &self.scope else { return Ok(Parked::Empty { certain: true }) };
        session.receive_parked().await
    }

    async fn renew(&self) -> Result<Duration, Error> {
        match &self.scope {
            Scope::Session(session) => session.renew().await,
            Scope::Message { lock, .. } => {
                self.shared.with_index(|index| index.renew_plain(self.at, lock.0, Instant::now()))
            }
        }
    }

    async fn commit(&self, batch: Vec<Decided>) -> Result<Committed, CommitError> {
        let pin = |index: &mut Index, lock: LockToken, now: Instant| match &self.scope {
            Scope::Session(session) => session.pin(index, lock, now),
            Scope::Message { .. } => index.pin_plain(self.at, lock.0, now),
        };
        self.shared.commit(self.endpoint.clone(), self.at.entity, batch, &pin).await
    }

    async fn put_back(&self, delivery: &Delivery, counts_as_delivery: bool) -> Result<(), Error> {
        let settlement = if counts_as_delivery { Settlement::Abandon } else { Settlement::Release };
        match &self.scope {
            Scope::Session(session) => session.settle(delivery.lock, settlement).await,
            Scope::Message { .. } => self.shared.settle_plain(self.at, delivery.lock, settlement).await,
        }
    }

    async fn release(&self, delay: Duration) -> Result<(), Error> {
        match &self.scope {
            Scope::Session(session) => session.release(delay).await,
            Scope::Message { lock, .. } => match self.shared.settle_plain(self.at, *lock, Settlement::Release).await {
                // The lock ended with the message's settlement or expired, so there is nothing to return.
                Err(Error::LockLost) => Ok(()),
                result => result,
            },
        }
    }
}
