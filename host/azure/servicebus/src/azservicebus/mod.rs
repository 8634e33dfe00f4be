//! The alternative client, on the crate `azservicebus` (Cargo feature `azservicebus`). Start at [`AzServiceBus`].
//!
//! The crate receives, settles, renews, sends and accesses session state. Sprag's own client does the rest, for which
//! the crate has no reliable API. `docs/internals/adr/006-servicebus-client.md` lists the crate's problems, which lead
//! to these rules:
//!
//! - Each client of the crate has its own thread and single-threaded runtime.
//! - Cancelling a call discards the client, its runtime and its connection. So does a failure to open a link.
//! - Each settlement follows a renewal, because only a renewal detects a lost lock.
//! - The crate retries nothing. It would send twice, and resume a session whose lock it has lost.

mod client;
mod fault;
mod message;
mod plain;
mod sending;
mod session;
mod session_thread;

use std::{sync::Arc, time::Duration};

use sprag_clock::Backoff;
use sprag_core::{
    ids::{EntityName, SessionId},
    message::{Delivery, LockToken, Message},
};
use sprag_macros::async_trait;
use sprag_transport::{Error, MessageReceiver, Session, Settlement};

use crate::{
    config::{BuildError, Config},
    fault::{Fault, ForEntity as _, condition},
    sessions::{
        lock::SessionLock,
        namespace::{Namespace, retry_while_held},
    },
    transport::bus::{Bus, Driver},
};
use client::{ClientFactory, Mailbox, Mailboxes, thread_ended};
use plain::Command;
use session_thread::{IdleThreads, Wanted};

/// The delays between attempts to lock a session that another receiver holds. Each attempt costs a connection.
const HELD_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));

/// Why a transport cannot be built on this client.
#[derive(Debug, thiserror::Error)]
pub enum Unsupported {
    #[error(transparent)]
    Build(#[from] BuildError),
    /// The crate's token credentials come from another version of `azure_core`.
    #[error("the client `azservicebus` takes a connection string only; use the default client with an identity")]
    Tokens,
    /// The crate trusts only its compiled-in copy of Mozilla's list.
    #[error("the client `azservicebus` does not support additional CA certificates; use the default client")]
    Roots,
    /// Its sends and receives are not routed through a topic.
    #[error("the client `azservicebus` does not serve endpoints on NimBus's topology; use the default client")]
    Nimbus,
    #[error("`client = \"azservicebus\"` supports neither WebSockets nor a proxy; use the default client")]
    Tunnel,
}

/// Azure Service Bus through the crate `azservicebus`. Cheap to clone.
pub type AzServiceBus = Bus<Arc<Threads>>;

pub struct Threads {
    factory: Arc<ClientFactory>,
    sessions: Arc<IdleThreads>,
    receivers: Mailboxes<Command>,
    senders: Mailboxes<sending::Job>,
}

impl AzServiceBus {
    /// Does not connect: the first call does. This client ignores [`Config::settle`] and settles on links.
    pub fn new(config: Config) -> Result<Self, Unsupported> {
        if config.tokens.is_some() {
            return Err(Unsupported::Tokens);
        }
        if !config.extra_roots.is_empty() {
            return Err(Unsupported::Roots);
        }
        if !config.nimbus.is_empty() {
            return Err(Unsupported::Nimbus);
        }
        if config.uses_websockets() || config.proxy.is_some() || config.connector.is_some() {
            return Err(Unsupported::Tunnel);
        }
        let factory =
            Arc::new(ClientFactory { connection: config.connection.clone(), timeout: config.operation_timeout });
        let (sessions, receivers, senders) = (Arc::default(), Mailboxes::new(), Mailboxes::new());
        Ok(Self::with_driver(config, Arc::new(Threads { factory, sessions, receivers, senders }))?)
    }

    async fn lock(&self, source: &EntityName, wanted: Wanted) -> Result<Arc<dyn Session>, Fault> {
        let granted =
            self.driver.sessions.accept(&self.driver.factory, self.namespace.settings(source), wanted).await?;
        let lock = SessionLock::new(&self.namespace, source, granted.id, granted.requested_at);
        Ok(Arc::new(session::HeldSession::new(lock, granted.mailbox)))
    }

    fn receiver(&self, source: &EntityName) -> Arc<Mailbox<Command>> {
        self.driver.receivers.get_or_start(source, || plain::start(&self.driver.factory, &self.namespace, source))
    }
}

impl Driver for Arc<Threads> {
    async fn send(&self, _: &Namespace, entity: &EntityName, messages: &[Message]) -> Result<(), Error> {
        let messages = messages.iter().map(message::to_crate).collect::<Result<_, _>>()?;
        let sender = self.senders.get_or_start(entity, || sending::start(&self.factory, entity));
        sender.call(|reply| (messages, reply), thread_ended).await.for_entity(entity)
    }
}

#[async_trait]
impl MessageReceiver for AzServiceBus {
    async fn accept_next(&self, source: &EntityName, wait: Duration) -> Result<Option<Arc<dyn Session>>, Error> {
        match self.lock(source, Wanted::Next(wait)).await {
            Err(fault) if fault.is(condition::TIMEOUT) => Ok(None),
            locked => locked.map(Some).for_entity(source),
        }
    }

    async fn accept(&self, source: &EntityName, id: &SessionId, wait: Duration) -> Result<Arc<dyn Session>, Error> {
        match retry_while_held(HELD_BACKOFF, wait, || self.lock(source, Wanted::Named(id.clone()))).await {
            Err(fault) if fault.is(condition::SESSION_HELD) => Err(Error::SessionHeld(id.clone())),
            locked => locked.for_entity(source),
        }
    }

    async fn receive(&self, source: &EntityName, max: usize, wait: Duration) -> Result<Vec<Delivery>, Error> {
        if max == 0 {
            return Ok(Vec::new());
        }
        let deadline = tokio::time::Instant::now() + wait;
        let command = |reply| Command::Receive(plain::Waiter { max, deadline, reply });
        self.receiver(source).call(command, thread_ended).await.for_entity(source)
    }

    async fn renew(&self, source: &EntityName, lock: LockToken) -> Result<Duration, Error> {
        self.receiver(source).call(|reply| Command::Renew(lock, reply), fault::lock_lost).await.for_entity(source)
    }

    async fn settle(&self, source: &EntityName, lock: LockToken, settlement: Settlement) -> Result<(), Error> {
        let command = |reply| Command::Settle(lock, settlement, reply);
        self.receiver(source).call(command, fault::lock_lost).await.for_entity(source)
    }
}
