//! The worker's [`sprag_engine::Engine`] for an endpoint whose source and store are both embedded.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::{
    ids::{EndpointName, EntityName, SessionId},
    message::{Delivery, LockToken, Origin},
};
use sprag_engine::{
    Claim, CommitError, Committed, Decided, EntitySettings, Error, Fencing, Note, Parked, ParkedMessages,
};
use sprag_macros::async_trait;
use sprag_transport::{EntityMonitor as _, MessageReceiver as _, Session as _, SessionChecks as _, Settlement};

use super::{
    commit::commit,
    note,
    receive::{WorkerSession, delivery},
};
use crate::{
    Engine,
    index::{Demand, Locked, Selection},
    messages::Settle,
    receiver::{Receiver, Role},
    sql::transaction::Transactions,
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
        self.lock(Selection::Any, max, wait).await
    }

    async fn claim_awaited(&self, max: usize) -> Result<Vec<Arc<dyn Claim>>, Error> {
        self.lock(Selection::Awaited, max, Duration::MAX).await
    }
}

impl Endpoint {
    async fn lock(&self, selection: Selection, max: usize, wait: Duration) -> Result<Vec<Arc<dyn Claim>>, Error> {
        let (at, has_sessions) = self.engine.receivable(&self.source)?;
        let receiver = || Receiver::new(&self.engine.shared, at, Role::Worker);
        let claim = |held| -> Arc<dyn Claim> {
            let transactions = Arc::clone(&self.engine.inner.transactions);
            Arc::new(LocalClaim { endpoint: self.name.clone(), transactions, held })
        };
        if has_sessions {
            let sessions = receiver().accept_from(selection, max, wait).await?;
            return Ok(sessions.into_iter().map(|session| claim(Held::Session(WorkerSession(session)))).collect());
        }
        let locked = receiver().lock(Demand::Claims(max, selection), wait).await?;
        let message =
            |it: Locked| Held::Message { receiver: receiver(), lock: LockToken(it.lock), unread: Some(it).into() };
        Ok(locked.into_iter().map(message).map(claim).collect())
    }
}

struct LocalClaim {
    endpoint: EndpointName,
    transactions: Arc<Transactions>,
    held: Held,
}

enum Held {
    Session(WorkerSession),
    Message { receiver: Receiver, lock: LockToken, unread: Mutex<Option<Locked>> },
}

impl LocalClaim {
    fn receiver(&self) -> &Receiver {
        let (Held::Session(WorkerSession(receiver)) | Held::Message { receiver, .. }) = &self.held;
        receiver
    }
}

#[async_trait]
impl Fencing for LocalClaim {
    async fn confirm(&self, delivery: &Delivery) -> Result<(), Error> {
        self.receiver().confirm(delivery.lock)
    }

    async fn note(&self, delivery: &Delivery, note: Note) -> Result<(), sprag_store::Error> {
        note::write(self.receiver(), self.endpoint.clone(), delivery.lock, note).await
    }
}

#[async_trait]
impl ParkedMessages for LocalClaim {
    async fn fetch_parked(&self) -> Result<Parked, Error> {
        let Held::Session(session) = &self.held else { return Ok(Parked::Empty { certain: true }) };
        session.receive_parked().await
    }

    async fn fetch_more_parked(&self, limit: usize) -> Result<Vec<Delivery>, Error> {
        let Held::Session(session) = &self.held else { return Ok(Vec::new()) };
        session.receive_more_parked(limit).await
    }
}

#[async_trait]
impl Claim for LocalClaim {
    fn session(&self) -> Option<&SessionId> {
        self.receiver().scope.session_id()
    }

    async fn state(&self) -> Result<Option<Bytes>, Error> {
        self.session().map_or(Ok(None), |_| self.receiver().state())
    }

    async fn set_state(&self, state: Option<Bytes>) -> Result<(), Error> {
        let Held::Session(session) = &self.held else {
            return Err(Error::Refused(format!("the source of {} has no sessions", self.endpoint)));
        };
        session.set_state(state).await
    }

    async fn fetch(&self, limit: usize) -> Result<Vec<Delivery>, Error> {
        match &self.held {
            Held::Session(session) => session.receive_many(limit).await,
            Held::Message { receiver, unread, .. } => {
                let unread = unread.lock().take();
                receiver.read(unread.as_slice(), delivery)
            }
        }
    }

    async fn next_fetch_size(&self, origin: Origin) -> Result<u64, Error> {
        Ok(match &self.held {
            Held::Session(session) => session.next_fetch_size(origin).await?,
            Held::Message { unread, .. } => unread.lock().map_or(0, |locked| locked.slot.size.into()),
        })
    }

    async fn renew(&self) -> Result<Duration, Error> {
        self.receiver().renew(match &self.held {
            Held::Session(session) => session.lock(),
            Held::Message { lock, .. } => *lock,
        })
    }

    async fn commit(&self, batch: Vec<Decided>) -> Result<Committed, CommitError> {
        commit(self.receiver(), &self.transactions, self.endpoint.clone(), batch).await
    }

    async fn put_back(&self, delivery: &Delivery, counts_as_delivery: bool) -> Result<(), Error> {
        let settlement = if counts_as_delivery { Settlement::Abandon } else { Settlement::Release };
        Ok(self.receiver().settle(delivery.lock, settlement.into()).await?)
    }

    fn can_delay(&self) -> bool {
        true
    }

    async fn release(&self, delay: Duration) -> Result<(), Error> {
        let Held::Message { receiver, lock, .. } = &self.held else { return self.receiver().release(delay) };
        let released = match delay {
            Duration::ZERO => receiver.settle(*lock, Settle::Release).await.map_err(Error::from),
            _ => receiver.shared.with_index(|index| index.delay(&receiver.scope, lock.0, delay)),
        };
        match released {
            // The lock ended with the message's settlement or expired, so there is nothing to return.
            Err(Error::LockLost) => Ok(()),
            result => result,
        }
    }
}
