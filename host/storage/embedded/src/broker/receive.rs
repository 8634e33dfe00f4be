//! [`MessageReceiver`] and [`Session`] on a [`Receiver`].

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use sprag_core::{
    ids::{EntityName, SequenceNumber, SessionId},
    message::{Delivery, LockToken, Message, Origin},
};
use sprag_engine::SMALL_FETCH;
use sprag_entities::{Address, EntityKind};
use sprag_macros::async_trait;
use sprag_transport::{Error, MessageReceiver, Parked, Session, SessionChecks, Settlement};

use crate::{
    Engine,
    index::{Demand, Locked, Place},
    memory::cache::CachedMessage,
    receiver::{Receiver, Role},
};

impl Engine {
    /// The address of something that can be received from, and whether it has sessions.
    pub(super) fn receivable(&self, source: &EntityName) -> Result<(Address, bool), Error> {
        let topology = self.shared.topology();
        let at = topology.address(source)?;
        let spec = &topology.entities[at.entity].spec;
        if spec.kind == EntityKind::Topic {
            return Err(Error::Refused(format!("{source} is a topic: receive from one of its subscriptions")));
        }
        Ok((at, spec.requires_session && !at.is_dead()))
    }

    pub(super) fn receiver(&self, source: &EntityName, with_sessions: bool) -> Result<Receiver, Error> {
        match self.receivable(source)? {
            (at, has_sessions) if has_sessions == with_sessions => Ok(Receiver::new(&self.shared, at, Role::Worker)),
            (_, true) => Err(Error::Refused(format!("{source} requires sessions: accept one to receive from it"))),
            (_, false) => Err(Error::Refused(format!("{source} has no sessions"))),
        }
    }
}

pub(super) fn delivery(locked: &Locked, loaded: CachedMessage) -> Delivery {
    let (origin, parked_as) = match locked.place {
        Place::Parked(number) => (Origin::Parked, Some(number)),
        _ => (Origin::Main, loaded.parked_as),
    };
    Delivery {
        sequence: SequenceNumber(locked.slot.seq),
        origin,
        lock: LockToken(locked.lock),
        delivery_count: locked.slot.deliveries,
        max_delivery_count: locked.max_deliveries,
        enqueued_at: loaded.enqueued_at,
        parked_as,
        id_assigned: loaded.id_assigned,
        message: loaded.message,
    }
}

async fn receive(receiver: &Receiver, demand: Demand, wait: Duration) -> Result<Vec<Delivery>, Error> {
    receiver.read(&receiver.lock(demand, wait).await?, delivery)
}

#[async_trait]
impl MessageReceiver for Engine {
    fn keep_exhausted(&self, source: &EntityName) {
        // Receiving from an unknown source reports the error.
        if let Ok(at) = self.shared.topology().address(source) {
            self.shared.with_index(|index| index.entities[at.entity].keeps_exhausted = true);
        }
    }

    async fn accept_next(&self, source: &EntityName, wait: Duration) -> Result<Option<Arc<dyn Session>>, Error> {
        Ok(self.receiver(source, true)?.accept_next(1, wait).await?.pop().map(|it| Arc::new(WorkerSession(it)) as _))
    }

    async fn accept(&self, source: &EntityName, id: &SessionId, wait: Duration) -> Result<Arc<dyn Session>, Error> {
        Ok(Arc::new(WorkerSession(self.receiver(source, true)?.accept(id, wait).await?)))
    }

    async fn receive(&self, source: &EntityName, max: usize, wait: Duration) -> Result<Vec<Delivery>, Error> {
        receive(&self.receiver(source, false)?, Demand::Credit(max), wait).await
    }

    async fn renew(&self, source: &EntityName, lock: LockToken) -> Result<Duration, Error> {
        self.receiver(source, false)?.renew(lock)
    }

    async fn confirm(&self, source: &EntityName, lock: LockToken) -> Result<(), Error> {
        self.receiver(source, false)?.confirm(lock)
    }

    async fn settle(&self, source: &EntityName, lock: LockToken, settlement: Settlement) -> Result<(), Error> {
        Ok(self.receiver(source, false)?.settle(lock, settlement.into()).await?)
    }
}

/// Dropping it keeps the session locked until the lock expires. Its owner may have panicked on a message, and
/// immediate redelivery would use up that message's deliveries within moments.
pub(super) struct WorkerSession(pub(super) Receiver);

impl WorkerSession {
    pub(super) fn lock(&self) -> LockToken {
        self.0.session().1
    }

    pub(super) async fn receive_more_parked(&self, limit: usize) -> Result<Vec<Delivery>, Error> {
        receive(&self.0, Demand::MoreParked(limit), Duration::ZERO).await
    }
}

#[async_trait]
impl SessionChecks for WorkerSession {
    async fn confirm(&self, lock: LockToken) -> Result<(), Error> {
        self.0.confirm(lock)
    }

    async fn next_fetch_size(&self, origin: Origin) -> Result<u64, Error> {
        let Receiver { shared, scope, .. } = &self.0;
        shared.with_index(|index| {
            let size = index.next_fetch_size(scope.at.entity, self.id(), origin);
            index.bound_next_fetch(scope, size.max(SMALL_FETCH)).map(|()| size)
        })
    }
}

#[async_trait]
impl Session for WorkerSession {
    fn id(&self) -> &SessionId {
        self.0.session().0
    }

    fn remaining(&self) -> Duration {
        self.0.remaining()
    }

    async fn renew(&self) -> Result<Duration, Error> {
        self.0.renew(self.lock())
    }

    async fn state(&self) -> Result<Option<Bytes>, Error> {
        self.0.state()
    }

    async fn set_state(&self, state: Option<Bytes>) -> Result<(), Error> {
        let state = state.filter(|state| !state.is_empty());
        if self.0.state()? != state {
            self.0.set_state(state).await?;
        }
        Ok(())
    }

    async fn receive(&self, wait: Duration) -> Result<Option<Delivery>, Error> {
        Ok(receive(&self.0, Demand::Next, wait).await?.pop())
    }

    async fn receive_many(&self, limit: usize) -> Result<Vec<Delivery>, Error> {
        receive(&self.0, Demand::Prefetch(limit), Duration::ZERO).await
    }

    fn prefetch(&self, _count: usize) -> bool {
        true
    }

    async fn receive_parked(&self) -> Result<Parked, Error> {
        if let Some(parked) = receive(&self.0, Demand::Parked, Duration::ZERO).await?.pop() {
            return Ok(Parked::Copy(parked));
        }
        let Receiver { shared, scope, .. } = &self.0;
        let exceeds_bound = shared.with_index(|index| index.held(scope).map(|it| it.all_parked().next().is_some()))?;
        Ok(if exceeds_bound { Parked::Busy } else { Parked::Empty { certain: true } })
    }

    /// The row is parked in place, so the copy is not needed.
    async fn park(&self, delivery: &Delivery, sequence: u32, _copy: &Message) -> Result<(), Error> {
        Ok(self.0.park(delivery.lock, sequence).await?)
    }

    async fn settle(&self, lock: LockToken, settlement: Settlement) -> Result<(), Error> {
        Ok(self.0.settle(lock, settlement.into()).await?)
    }

    async fn release(&self, pause: Duration) -> Result<(), Error> {
        self.0.release(pause)
    }
}
