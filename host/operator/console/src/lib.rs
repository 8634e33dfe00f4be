//! The HTTP API and the web console: what an operator can do through [`Operations`], with a token, over loopback unless told otherwise.
//!
//! Start reading at [`Console`], then [`routes`](mod@routes). Every answer that is not a success is a problem detail (RFC 9457) with a code that
//! `sprag explain` knows. `web` is the console for browsers; it asks this API. [`wire`] is what senders write; the command reads lines with the same code.
//!
//! *Invariant:* this crate acts through `Operations` only; it knows no store, no transport and no loop.

mod access;
pub mod answer;
mod api;
mod body;
mod gate;
mod idempotency;
pub mod ingress;
mod limit;
mod listener;
mod live;
mod metrics;
pub mod oidc;
pub mod problem;
mod readiness;
mod routes;
mod web;
pub mod wire;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

pub use access::{Access, NewToken, Revoked, Role, TokenLine, shared::shared_tokens};
use access::{Tokens, shared::TokenStore};
use axum::serve::ListenerExt as _;
use futures_util::future::BoxFuture;
pub use sprag_api::duration;
use sprag_api::{Operations, membership::Membership, shared::SharedState};
use tokio::{net::TcpListener, sync::watch};

pub use metrics::Metrics;

/// Largest request that is read: a body of 16 MiB in base64, with room.
pub const MAX_REQUEST: usize = 32 << 20;
/// Largest component that can be uploaded for a replay or a deployment.
pub const MAX_COMPONENT: usize = 128 << 20;
/// Largest total size of the components of one deployment.
pub const MAX_DEPLOYMENT: usize = 256 << 20;

/// Why the audit trail has no line of what was done, where the answer itself has no place for it.
pub const AUDIT_ERROR: &str = "sprag-audit-error";

/// What the API needs to know.
#[derive(Clone)]
pub struct Config {
    /// Port 0 takes any free one. Beyond loopback only with `names`.
    pub listen: SocketAddr,
    /// Names that it may be called by, beside loopback's: a proxy's, or its own in a network. Any other is refused.
    pub names: Vec<String>,
    /// The host's own token, an owner's.
    pub token: String,
    /// The name that actions of the token's holder are audited under.
    pub operator: String,
    /// Where tokens are kept, hashed; None keeps them in memory.
    pub tokens: Option<PathBuf>,
    /// How the message ids of webhooks and schedules begin.
    pub reserved_id_prefixes: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0} can be reached from other machines; list the accepted host names in `console_names`")]
    NotLoopback(SocketAddr),
    #[error("the tokens in {0} cannot be read: {1}")]
    Tokens(PathBuf, String),
    #[error("cannot listen on {0}: another program uses the port")]
    PortTaken(SocketAddr),
    #[error("cannot listen on {0}: {1}")]
    Listen(SocketAddr, std::io::Error),
    #[error("the API stopped: {0}")]
    Serve(std::io::Error),
}

/// A bound API that does not serve yet.
pub struct Console {
    socket: Socket,
    config: Config,
    tokens: Arc<Tokens>,
    metrics: Option<Metrics>,
    ingress: axum::Router,
    shared: Option<SharedState>,
    membership: Option<Membership>,
    identities: Option<Arc<oidc::Provider>>,
    applications: Option<Socket>,
}

/// A listening socket: the console's, or that of `[host] applications`.
struct Socket {
    listener: std::net::TcpListener,
    /// Differs from `address` if its port is 0.
    configured: SocketAddr,
    address: SocketAddr,
}

impl Socket {
    /// Binds `listen`, or reuses the previous socket if it is bound to it.
    async fn open(listen: SocketAddr, previous: Option<&Self>) -> Result<Self, Error> {
        if let Some(previous) = previous.filter(|previous| previous.configured == listen) {
            return previous.try_clone();
        }
        let listener = TcpListener::bind(listen).await.and_then(TcpListener::into_std);
        let listener = listener.map_err(|error| match error.kind() {
            std::io::ErrorKind::AddrInUse => Error::PortTaken(listen),
            _ => Error::Listen(listen, error),
        })?;
        let address = listener.local_addr().map_err(|error| Error::Listen(listen, error))?;
        Ok(Self { listener, configured: listen, address })
    }

    fn try_clone(&self) -> Result<Self, Error> {
        let listener = self.listener.try_clone().map_err(|error| Error::Listen(self.address, error))?;
        Ok(Self { listener, ..*self })
    }
}

/// Keeps a console's socket open during a restart, so that requests queue instead of being refused.
pub struct Handover {
    socket: Socket,
    config: Config,
    tokens: Arc<Tokens>,
    applications: Option<Socket>,
}

impl Handover {
    /// Whether a socket holds the port of one of these addresses, and cannot be reused for it.
    pub fn obstructs(&self, console: SocketAddr, applications: Option<SocketAddr>) -> bool {
        let obstructs = |socket: &Socket, wanted: Option<SocketAddr>| {
            wanted != Some(socket.configured)
                && applications.iter().chain([&console]).any(|it| it.port() == socket.address.port())
        };
        obstructs(&self.socket, Some(console))
            || self.applications.as_ref().is_some_and(|it| obstructs(it, applications))
    }
}

/// What a browser opens to be signed in. The ticket is a fragment: it is never sent with a request, and stands in no log.
fn link(address: SocketAddr, ticket: &str) -> String {
    format!("http://{address}/#ticket={ticket}")
}

impl Console {
    /// Takes the port, so that one that is taken is known before anything else starts.
    /// Reuses the socket and the sign-ins of a previous console where `config` allows it.
    pub async fn rebind(config: Config, previous: Option<&Handover>) -> Result<Self, Error> {
        if !config.listen.ip().is_loopback() && config.names.is_empty() {
            return Err(Error::NotLoopback(config.listen));
        }
        let socket = Socket::open(config.listen, previous.map(|previous| &previous.socket)).await?;
        let tokens = match previous.filter(|it| it.config.tokens == config.tokens && it.config.token == config.token) {
            Some(previous) => Arc::clone(&previous.tokens),
            None => Tokens::open(&config.token, &config.operator, config.tokens.clone())
                .map(Arc::new)
                .map_err(|(path, why)| Error::Tokens(path, why))?,
        };
        Ok(Self {
            socket,
            config,
            tokens,
            metrics: None,
            ingress: axum::Router::new(),
            shared: None,
            membership: None,
            identities: None,
            applications: None,
        })
    }

    /// Binds a second listener, which serves only the routes that are open to applications.
    pub async fn with_applications(self, listen: SocketAddr, previous: Option<&Handover>) -> Result<Self, Error> {
        let socket = Socket::open(listen, previous.and_then(|previous| previous.applications.as_ref())).await?;
        Ok(Self { applications: Some(socket), ..self })
    }

    pub fn handover(&self) -> Result<Handover, Error> {
        Ok(Handover {
            socket: self.socket.try_clone()?,
            config: self.config.clone(),
            tokens: Arc::clone(&self.tokens),
            applications: self.applications.as_ref().map(Socket::try_clone).transpose()?,
        })
    }

    pub fn applications_address(&self) -> Option<SocketAddr> {
        self.applications.as_ref().map(|it| it.address)
    }

    pub fn address(&self) -> SocketAddr {
        self.socket.address
    }

    /// A link that signs a browser in, once, within ten minutes, as who holds the host's own token.
    pub fn link(&self) -> String {
        link(self.socket.address, &self.tokens.ticket(&self.tokens.own()).0)
    }

    /// What `/metrics` answers; without it there is no such place.
    pub fn with_metrics(self, metrics: Metrics) -> Self {
        Self { metrics: Some(metrics), ..self }
    }

    /// Serves incoming webhooks. Their signatures replace the token and the check of the host name.
    pub fn with_ingress(self, ingress: axum::Router) -> Self {
        Self { ingress, ..self }
    }

    /// Lets people in by the tokens of an identity provider, too.
    pub fn with_identities(self, provider: oidc::Provider) -> Self {
        Self { identities: Some(Arc::new(provider)), ..self }
    }

    /// Shares tokens, sign-ins and idempotency keys with other hosts. A new database gets the tokens of `token_file`.
    pub async fn with_shared_state(
        self,
        membership: Membership,
        state: SharedState,
        token_file: &Path,
    ) -> Result<Self, Error> {
        access::shared::import(&state, token_file).await.map_err(|why| Error::Tokens(token_file.to_owned(), why))?;
        Ok(Self { shared: Some(state), membership: Some(membership), ..self })
    }

    /// Serves until `stop`, then finishes the requests that have begun. Those that wait for an action stop waiting.
    ///
    /// The futures are boxed so that the HTTP server is compiled in this crate, and not in one that is optimised for size.
    pub fn serve(
        self,
        operations: Arc<dyn Operations>,
        stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(self.run(operations, stop))
    }

    async fn run(self, operations: Arc<dyn Operations>, stop: BoxFuture<'static, ()>) -> Result<(), Error> {
        let register = |socket: Socket| TcpListener::from_std(socket.listener).map_err(Error::Serve);
        let application_listener = self.applications.map(register).transpose()?;
        let (stopping, stopped) = watch::channel(false);
        let state = Arc::new(routes::Shared {
            operations,
            tokens: Arc::clone(&self.tokens),
            token_store: TokenStore::new(self.tokens, self.shared),
            membership: self.membership,
            identities: self.identities,
            limits: Default::default(),
            address: self.socket.address,
            names: self.config.names,
            reserved_id_prefixes: self.config.reserved_id_prefixes,
            answers: Default::default(),
            post_slots: Default::default(),
            get_slots: Default::default(),
            readiness: Default::default(),
            stopped,
        });
        let stop = async move {
            stop.await;
            // Nobody listens when no request waits.
            let _ = stopping.send(true);
        };
        let (console, applications) = routes::app(state.clone());
        let console = metrics::beside(console, self.metrics, state.clone());
        // Merged last, so that the host name check and authentication do not apply to webhooks.
        let [console, applications] =
            [console, applications].map(|router| router.merge(self.ingress.clone()).with_state::<()>(()));
        let socket = register(self.socket)?.tap_io(listener::set_nodelay);
        // Served directly, the router would copy all routes and the OpenAPI document for each connection.
        let server = axum::serve(socket, console.into_make_service()).with_graceful_shutdown(stop);
        let applications = async {
            if let Some(socket) = application_listener {
                listener::serve(socket, applications, state.stopped.clone()).await;
            }
        };
        tokio::select! {
            (result, ()) = async { tokio::join!(server, applications) } => result.map_err(Error::Serve),
            never = state.token_store.poll() => match never {},
        }
    }
}
