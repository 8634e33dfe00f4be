//! The transport on Sprag's own client.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_core::{
    ids::{EntityName, SessionId},
    message::{Delivery, LockToken},
};
use sprag_macros::async_trait;
use sprag_transport::{Error, MessageReceiver, Session, Settlement};

use super::bus::{Bus, Driver};
use crate::{
    config::{BuildError, Config},
    fault::{ForEntity as _, condition},
    links::client::Counts,
    sessions::{held::HeldSession, plain::PlainReceiver},
};

/// Azure Service Bus as a transport. Cheap to clone.
pub type ServiceBus = Bus<Arc<Native>>;

#[derive(Default)]
pub struct Native {
    receivers: Mutex<HashMap<EntityName, Arc<PlainReceiver>>>,
}

impl Driver for Arc<Native> {}

impl ServiceBus {
    /// Does not connect: the first call does.
    pub fn new(config: Config) -> Result<Self, BuildError> {
        Self::with_driver(config, Arc::default())
    }

    pub async fn counts(&self) -> Counts {
        self.namespace.client.counts().await
    }

    fn receiver(&self, source: &EntityName) -> Arc<PlainReceiver> {
        let new = || Arc::new(PlainReceiver::new(Arc::clone(&self.namespace), self.namespace.settings(source)));
        Arc::clone(self.driver.receivers.lock().entry(source.clone()).or_insert_with(new))
    }
}

#[async_trait]
impl MessageReceiver for ServiceBus {
    async fn accept_next(&self, source: &EntityName, wait: Duration) -> Result<Option<Arc<dyn Session>>, Error> {
        self.namespace.client.throttle.admit().await;
        let session = HeldSession::accept_next(&self.namespace, source, wait).await.for_entity(source)?;
        Ok(session.map(|session| Arc::new(session) as _))
    }

    async fn accept(&self, source: &EntityName, id: &SessionId, wait: Duration) -> Result<Arc<dyn Session>, Error> {
        let (link, requested_at) = match self.namespace.lock_session(source, id, wait).await {
            Err(fault) if fault.is(condition::SESSION_HELD) => return Err(Error::SessionHeld(id.clone())),
            locked => locked.for_entity(source)?,
        };
        let session = HeldSession::new(&self.namespace, source, id.clone(), link, requested_at).await;
        Ok(Arc::new(session.for_entity(source)?))
    }

    async fn receive(&self, source: &EntityName, max: usize, wait: Duration) -> Result<Vec<Delivery>, Error> {
        self.namespace.client.throttle.admit().await;
        self.receiver(source).receive(max, wait).await
    }

    async fn renew(&self, source: &EntityName, lock: LockToken) -> Result<Duration, Error> {
        self.receiver(source).renew(lock).await
    }

    async fn settle(&self, source: &EntityName, lock: LockToken, settlement: Settlement) -> Result<(), Error> {
        self.receiver(source).settle(lock, settlement).await
    }
}
