//! The connections to one namespace.
//!
//! Sends and requests use the first live connection. Receive links use the first with a free slot, and another
//! connection is opened when all are full. One connection is opened at a time, with backoff after a failure.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use sprag_clock::Backoff;
use sprag_core::{ids::EntityName, message::Message};
use tokio::{
    sync::{Mutex, OwnedSemaphorePermit, Semaphore},
    time::Instant,
};
use tracing::{info, warn};

use super::{
    authorization::Authorizer,
    cache::{LinkCache, uncancellable},
    request::RequestLink,
    send::SendLink,
    throttle::{PeekBudget, Throttle},
};
use crate::{
    address,
    config::{BuildError, Config},
    connection::{
        amqp::{Connection, Names},
        rotation::Rotation,
        socket::Dialer,
    },
    connection_string::Credential,
    fault::{Fault, within},
};

/// Receive links per connection. The embedded broker allows 256 AMQP sessions on one, and Azure more. The rest is for
/// sends and requests, which need up to three per entity.
const RECEIVE_LINKS: usize = 128;

pub(crate) struct Client {
    pub(crate) config: Config,
    pub(crate) names: Arc<Names>,
    pub(crate) throttle: Throttle,
    pub(crate) peek_budget: PeekBudget,
    /// Counts sends and settlements, which outdate cached counts.
    pub(crate) changes: AtomicU64,
    /// The entities that have refused a receive link as disabled, and have accepted none since.
    pub(crate) receive_disabled: parking_lot::Mutex<HashSet<EntityName>>,
    rotation: Option<Arc<Rotation>>,
    dialer: Dialer,
    pool: Mutex<Pool>,
}

struct Pool {
    /// Oldest first.
    open: Vec<Arc<PooledConnection>>,
    backoff: Backoff,
    not_before: Instant,
    /// When the last attempt to connect failed, unless one has succeeded since.
    failure: Option<(Instant, Fault)>,
}

/// A connection with its tokens and shared links.
pub(super) struct PooledConnection {
    pub(super) amqp: Arc<Connection>,
    pub(super) authorizer: Arc<Authorizer>,
    request_links: LinkCache<RequestLink>,
    send_links: LinkCache<SendLink>,
    receive_slots: Arc<Semaphore>,
}

/// What a transport has open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    pub connections: usize,
    /// AMQP sessions begun on these connections. Each costs a round trip.
    pub begins: u64,
}

impl Client {
    pub(crate) fn new(config: Config) -> Result<Self, BuildError> {
        let source = config.connection_source.clone().filter(|_| config.tokens.is_none());
        let backoff = Backoff::new(config.backoff.0, config.backoff.1);
        Ok(Self {
            names: Arc::new(Names::new()?),
            throttle: Throttle::new(&config),
            peek_budget: PeekBudget::new(config.peek_rate),
            changes: AtomicU64::new(0),
            receive_disabled: parking_lot::Mutex::default(),
            rotation: source.map(|source| Arc::new(Rotation::new(source, config.connection.clone()))),
            dialer: Dialer::new(&config)?,
            pool: Mutex::new(Pool { open: Vec::new(), backoff, not_before: Instant::now(), failure: None }),
            config,
        })
    }

    /// The key or signature in use, which rotation may replace.
    pub(crate) fn credential(&self) -> Credential {
        self.rotation.as_deref().map_or_else(|| self.config.connection.credential.clone(), Rotation::accepted)
    }

    pub(crate) async fn counts(&self) -> Counts {
        let pool = self.pool.lock().await;
        let live = pool.open.iter().filter(|open| !open.amqp.is_dead());
        Counts { connections: live.clone().count(), begins: live.map(|open| open.amqp.begins()).sum() }
    }

    /// Sends the messages unchanged, all or none.
    pub(crate) async fn send(self: &Arc<Self>, entity: &EntityName, messages: &[Message]) -> Result<(), Fault> {
        let path = address::path(entity);
        let send = || async {
            // Held to the end, so that an eviction from the pool does not close it under the send.
            let connection = self.connection().await?;
            Arc::clone(&connection).send_link(&path).await?.send(messages).await
        };
        self.throttle.retry(send).await?;
        self.changes.fetch_add(1, Relaxed);
        Ok(())
    }

    /// Attaches a new send link and closes it. A cached link stays open when its entity is disabled.
    pub(crate) async fn probe_send(self: &Arc<Self>, entity: &EntityName) -> Result<(), Fault> {
        let connection = self.connection().await?;
        let path = address::path(entity);
        uncancellable(async move {
            connection.authorizer.authorize(&path).await?;
            Box::pin(SendLink::open(&connection.amqp, &path)).await.map(drop)
        })
        .await
    }

    pub(super) async fn connection(self: &Arc<Self>) -> Result<Arc<PooledConnection>, Fault> {
        let client = Arc::clone(self);
        uncancellable(async move { client.find_or_open(|open| Some(Arc::clone(open))).await }).await
    }

    /// Reserves room for a receive link. The permit must be kept until the link's AMQP session is free.
    pub(super) async fn receive_slot(self: &Arc<Self>) -> Result<(Arc<PooledConnection>, OwnedSemaphorePermit), Fault> {
        let client = Arc::clone(self);
        let reserve = |open: &Arc<PooledConnection>| {
            let slot = Arc::clone(&open.receive_slots).try_acquire_owned().ok()?;
            Some((Arc::clone(open), slot))
        };
        uncancellable(async move { client.find_or_open(reserve).await }).await
    }

    async fn find_or_open<T>(&self, take: impl Fn(&Arc<PooledConnection>) -> Option<T>) -> Result<T, Fault> {
        let called = Instant::now();
        let mut pool = self.pool.lock().await;
        pool.open.retain(|open| !open.amqp.is_dead());
        if let Some(taken) = pool.open.iter().find_map(&take) {
            return Ok(taken);
        }
        // Callers share the attempt that they waited for. With one each, a send could keep its outbox rows for minutes.
        if let Some((_, fault)) = pool.failure.as_ref().filter(|(at, _)| *at > called) {
            return Err(fault.clone());
        }
        tokio::time::sleep_until(pool.not_before).await;
        let Config { connection, operation_timeout, backoff, .. } = &self.config;
        let opened =
            within(*operation_timeout, Box::pin(Connection::open(&self.dialer, &self.config, &self.names))).await;
        let amqp = Arc::new(opened.inspect_err(|fault| {
            pool.failure = Some((Instant::now(), fault.clone()));
            let pause = pool.backoff.next_delay();
            pool.not_before = Instant::now() + pause;
            warn!(host = %connection.host, %fault, ?pause, "no connection to Service Bus");
        })?);
        info!(host = %connection.host, "connected to Service Bus");
        pool.backoff.reset();
        pool.failure = None;
        // Avoids a tight loop if each connection breaks right after it opens.
        pool.not_before = Instant::now() + backoff.0;
        let open = Arc::new(PooledConnection {
            authorizer: Authorizer::start(Arc::clone(&amqp), &self.config, self.rotation.clone()),
            amqp,
            request_links: LinkCache::new(RequestLink::is_open),
            send_links: LinkCache::new(SendLink::is_open),
            receive_slots: Arc::new(Semaphore::new(RECEIVE_LINKS)),
        });
        pool.open.push(Arc::clone(&open));
        take(&open).ok_or_else(|| Fault::gone("the new connection has reached its link limit"))
    }
}

impl PooledConnection {
    /// The link to an entity's management node.
    pub(super) async fn request_link(self: Arc<Self>, path: &str) -> Result<Arc<RequestLink>, Fault> {
        let address = format!("{path}/$management");
        uncancellable(async move {
            let open = || async {
                self.authorizer.authorize(&address).await?;
                RequestLink::open(&self.amqp, &address).await
            };
            self.request_links.get_or_open(&address, open).await
        })
        .await
    }

    async fn send_link(self: Arc<Self>, path: &str) -> Result<Arc<SendLink>, Fault> {
        let address = path.to_owned();
        uncancellable(async move {
            let open = || async {
                self.authorizer.authorize(&address).await?;
                SendLink::open(&self.amqp, &address).await
            };
            self.send_links.get_or_open(&address, open).await
        })
        .await
    }
}
