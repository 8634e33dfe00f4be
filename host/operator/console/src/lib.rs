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
pub mod duration;
mod gate;
mod idempotency;
mod limit;
mod live;
mod metrics;
pub mod oidc;
pub mod problem;
mod readiness;
mod routes;
mod web;
pub mod wire;

use std::{
    future::Future,
    net::SocketAddr,
    os::fd::AsFd as _,
    path::{Path, PathBuf},
    sync::Arc,
};

pub use access::{Access, NewToken, Revoked, Role, TokenLine};
use access::{Tokens, shared::TokenStore};
use sprag_api::{Operations, shared::SharedState};
use sprag_core::time::Timestamp;
use tokio::{net::TcpListener, sync::watch};

pub use metrics::Metrics;

/// Largest request that is read: a body of 16 MiB in base64, with room.
pub const MAX_REQUEST: usize = 32 << 20;
/// Largest component that can be uploaded for a replay.
pub const MAX_COMPONENT: usize = 128 << 20;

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
    pub clock: fn() -> Timestamp,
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
    listener: TcpListener,
    address: SocketAddr,
    config: Config,
    tokens: Arc<Tokens>,
    metrics: Option<Metrics>,
    shared: Option<SharedState>,
    identities: Option<Arc<oidc::Provider>>,
}

/// Keeps a console's socket open during a restart, so that requests queue instead of being refused.
pub struct Handover {
    socket: std::net::TcpListener,
    config: Config,
    tokens: Arc<Tokens>,
}

impl Handover {
    /// Whether this socket cannot be reused for `listen`, and holds its port.
    pub fn obstructs(&self, listen: SocketAddr) -> bool {
        listen != self.config.listen && self.socket.local_addr().is_ok_and(|own| own.port() == listen.port())
    }
}

/// What a browser opens to be signed in. The ticket is a fragment: it is never sent with a request, and stands in no log.
fn link(address: SocketAddr, ticket: &str) -> String {
    format!("http://{address}/#ticket={ticket}")
}

impl Console {
    /// Takes the port, so that one that is taken is known before anything else starts.
    pub async fn bind(config: Config) -> Result<Self, Error> {
        Self::rebind(config, None).await
    }

    /// Like [`Self::bind`], but reuses the socket and the sign-ins of a previous console where `config` allows it.
    pub async fn rebind(config: Config, previous: Option<&Handover>) -> Result<Self, Error> {
        if !config.listen.ip().is_loopback() && config.names.is_empty() {
            return Err(Error::NotLoopback(config.listen));
        }
        let listener = match previous.filter(|previous| previous.config.listen == config.listen) {
            Some(previous) => previous.socket.try_clone().and_then(TcpListener::from_std),
            None => TcpListener::bind(config.listen).await,
        };
        let listener = listener.map_err(|error| match error.kind() {
            std::io::ErrorKind::AddrInUse => Error::PortTaken(config.listen),
            _ => Error::Listen(config.listen, error),
        })?;
        let address = listener.local_addr().map_err(|error| Error::Listen(config.listen, error))?;
        let tokens = match previous.filter(|it| it.config.tokens == config.tokens && it.config.token == config.token) {
            Some(previous) => Arc::clone(&previous.tokens),
            None => Tokens::open(&config.token, &config.operator, config.tokens.clone(), config.clock)
                .map(Arc::new)
                .map_err(|(path, why)| Error::Tokens(path, why))?,
        };
        Ok(Self { listener, address, config, tokens, metrics: None, shared: None, identities: None })
    }

    pub fn handover(&self) -> Result<Handover, Error> {
        let socket = self.listener.as_fd().try_clone_to_owned().map_err(|error| Error::Listen(self.address, error))?;
        Ok(Handover { socket: socket.into(), config: self.config.clone(), tokens: Arc::clone(&self.tokens) })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// A link that signs a browser in, once, within ten minutes, as who holds the host's own token.
    pub fn link(&self) -> String {
        link(self.address, &self.tokens.ticket(&self.tokens.own()).0)
    }

    /// What `/metrics` answers; without it there is no such place.
    pub fn with_metrics(self, metrics: Metrics) -> Self {
        Self { metrics: Some(metrics), ..self }
    }

    /// Lets people in by the tokens of an identity provider, too.
    pub fn with_identities(self, provider: oidc::Provider) -> Self {
        Self { identities: Some(Arc::new(provider)), ..self }
    }

    /// Shares tokens, sign-ins and idempotency keys with other hosts. A new database gets the tokens of `token_file`.
    pub async fn with_shared_state(self, state: SharedState, token_file: &Path) -> Result<Self, Error> {
        access::shared::import(&state, token_file).await.map_err(|why| Error::Tokens(token_file.to_owned(), why))?;
        Ok(Self { shared: Some(state), ..self })
    }

    /// Serves until `stop`, then finishes the requests that have begun. Those that wait for an action stop waiting.
    pub async fn serve(
        self,
        operations: Arc<dyn Operations>,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), Error> {
        let (stopping, stopped) = watch::channel(false);
        let tokens = TokenStore::new(self.tokens, self.shared);
        let state = routes::Shared::new(operations, &self.config, tokens, self.identities, self.address, stopped);
        let stop = async move {
            stop.await;
            // Nobody listens when no request waits.
            let _ = stopping.send(true);
        };
        let app = metrics::beside(routes::app(state.clone()), self.metrics, state.clone());
        // Served directly, the router would copy all routes and the OpenAPI document for each connection.
        let server = axum::serve(self.listener, app.with_state::<()>(()).into_make_service());
        tokio::select! {
            result = server.with_graceful_shutdown(stop) => result.map_err(Error::Serve),
            never = state.token_store.poll() => match never {},
        }
    }
}
