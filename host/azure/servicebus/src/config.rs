//! The configuration of a transport.

use std::{io, num::NonZeroU32, path::PathBuf, pin::Pin, sync::Arc, time::Duration};

use sprag_core::ids::{EndpointName, EntityName};
use sprag_http::connect::Wire;
pub use sprag_http::proxy::Proxy;

use crate::{connection_string::ConnectionString, token::TokenSource};

/// How deliveries are settled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Settle {
    /// With an `update-disposition` request. A release still uses the link, because the request has no such status.
    Management,
    /// With a disposition on the link, as Microsoft's SDKs do, and with a request if the link fails.
    #[default]
    Link,
}

/// An entity's settings. They are configured, because AMQP does not report them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntitySettings {
    pub name: EntityName,
    pub requires_session: bool,
    /// Must match the entity's, because the client computes each lock's expiry from it.
    pub lock_duration: Duration,
    pub max_delivery_count: u32,
}

impl EntitySettings {
    /// An entity with sessions, locks of 30 s and 10 deliveries.
    pub fn sessions(name: impl Into<EntityName>) -> Self {
        Self { requires_session: true, ..Self::plain(name) }
    }

    /// The same without sessions.
    pub fn plain(name: impl Into<EntityName>) -> Self {
        Self {
            name: name.into(),
            requires_session: false,
            lock_duration: Duration::from_secs(30),
            max_delivery_count: 10,
        }
    }
}

#[derive(Clone)]
pub struct Config {
    pub connection: ConnectionString,
    /// Where to re-read the connection string, so that its key can be rotated. Ignored with `tokens`.
    pub connection_source: Option<ConnectionSource>,
    /// Replaces the connection string's credential.
    pub tokens: Option<Arc<dyn TokenSource>>,
    /// The entities that this host serves or lists. Others can be sent to.
    pub entities: Vec<EntitySettings>,
    /// Endpoints on NimBus's topology (P21, [`crate::topology::wanted_nimbus`]). Each receives from the subscription
    /// that `entities` calls `<endpoint>/<endpoint>`. Sends to it go through the topic and reach only that endpoint.
    pub nimbus: Vec<EndpointName>,
    /// Pairs of an entity and the subscription (`topic/subscription`) that forwards to it. Messages that cannot be
    /// forwarded become that subscription's dead letters.
    pub ingress: Vec<(EntityName, EntityName)>,
    pub settle: Settle,
    /// Replaces TCP, TLS and WebSockets. The administration API is then used only if `administration_port` is set.
    pub connector: Option<Connector>,
    /// Overrides the connection string's `TransportType`.
    pub websockets: Option<bool>,
    pub proxy: Option<Proxy>,
    /// Port of the administration API, which provides message counts.
    pub administration_port: Option<u16>,
    /// Messages per second that listings and counts may peek. The Standard tier has 1,000 credits per second in all.
    pub peek_rate: NonZeroU32,
    /// How often dead-letter queues are polled.
    pub dead_letter_interval: Duration,
    /// The first delay after a throttled operation. Azure asks for two seconds.
    pub throttle_delay: Duration,
    /// How long one request or link may take. A send gets a multiple of it. Default 30 s.
    pub operation_timeout: Duration,
    /// A connection that is silent this long is dead. Heartbeats are requested twice as often. Default 30 s.
    pub idle_timeout: Duration,
    /// The size limit of the namespace's messages. It bounds how many a session prefetches.
    pub max_message_size: u64,
    /// The first and the longest delay between attempts to connect, or to use a failing session.
    /// Default 200 ms and 30 s.
    pub backoff: (Duration, Duration),
    /// PEM files with CA certificates in addition to the system's.
    pub extra_roots: Vec<PathBuf>,
}

impl Config {
    pub(crate) fn uses_websockets(&self) -> bool {
        self.websockets.unwrap_or(self.connection.websockets)
    }

    pub fn new(connection: ConnectionString) -> Self {
        Self {
            connection,
            connection_source: None,
            tokens: None,
            entities: Vec::new(),
            nimbus: Vec::new(),
            ingress: Vec::new(),
            settle: Settle::default(),
            connector: None,
            websockets: None,
            proxy: None,
            administration_port: None,
            peek_rate: NonZeroU32::new(400).expect("not zero"),
            dead_letter_interval: Duration::from_secs(60),
            throttle_delay: Duration::from_secs(2),
            operation_timeout: Duration::from_secs(30),
            idle_timeout: Duration::from_secs(30),
            max_message_size: 256 << 10,
            backoff: (Duration::from_millis(200), Duration::from_secs(30)),
            extra_roots: Vec::new(),
        }
    }
}

/// Reads the current connection string. It may block, and its errors must not contain the secret.
pub type ConnectionSource = Arc<dyn Fn() -> Result<String, Box<dyn std::error::Error + Send + Sync>> + Send + Sync>;

type Connecting = Pin<Box<dyn Future<Output = io::Result<Box<dyn Wire>>> + Send>>;

/// Opens the byte stream of each AMQP connection, for a broker that is not reached through a socket.
#[derive(Clone)]
pub struct Connector(pub(crate) Arc<dyn Fn() -> Connecting + Send + Sync>);

impl Connector {
    pub fn new<S: Wire, F>(connect: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
    {
        Self(Arc::new(move || {
            let connecting = connect();
            Box::pin(async move { Ok(Box::new(connecting.await?) as Box<dyn Wire>) })
        }))
    }
}

/// Why a transport cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    #[error("no CA certificates were found on this machine; install them to use TLS with Service Bus")]
    NoRoots,
    #[error("{file} cannot be used for TLS: {problem}", file = file.display())]
    Roots { file: PathBuf, problem: String },
    #[error("TLS cannot be set up: {0}")]
    Tls(String),
    #[error("{0:?} in the connection string is not a valid host name")]
    Host(String),
    #[error(transparent)]
    ProxyVariable(#[from] sprag_http::proxy::InvalidVariable),
    #[error(
        "`proxy` needs TLS, because the proxy could read the tokens of a plain connection; remove it for an emulator"
    )]
    PlainProxy,
    #[error("cannot get random numbers from the system: {0}")]
    Random(getrandom::Error),
}

impl From<sprag_http::Error> for BuildError {
    fn from(error: sprag_http::Error) -> Self {
        match error {
            sprag_http::Error::File { file, problem } => Self::Roots { file, problem },
            sprag_http::Error::Nobody => Self::NoRoots,
        }
    }
}
