//! The sockets and tokens of a server. They can outlive a restart, so that requests queue and browsers stay signed in.

use std::{io, net::SocketAddr, path::PathBuf, sync::Arc};

use sprag_store::shared::SharedState;
use tokio::net::TcpListener;

use crate::{
    error::ServerError,
    tokens::{OwnTokens, Tokens},
};

#[derive(Clone)]
pub struct ServerConfig {
    /// Port 0 takes any free one. An address other than loopback needs `names`.
    pub listen: SocketAddr,
    /// The accepted host names besides those of loopback, such as a proxy's.
    pub names: Vec<String>,
    /// The host's own token, which has the owner role.
    pub token: String,
    /// The name under which that token's actions are audited.
    pub operator: String,
    /// The file for the hashes of created tokens. `None` keeps them in memory.
    pub tokens: Option<PathBuf>,
    /// Workers need no token for the main listener, as long as only this machine can call it.
    pub admits_local_workers: bool,
}

/// Bound sockets that do not accept connections yet.
pub struct ServerBinding {
    pub(crate) config: ServerConfig,
    pub(crate) tokens: Arc<Tokens>,
    pub(crate) main: ListeningSocket,
    pub(crate) applications: Option<ListeningSocket>,
}

impl ServerBinding {
    /// Binds the main listener. Reuses the socket and the sign-ins of `previous` where `config` allows it.
    pub async fn open(config: ServerConfig, previous: Option<&Self>) -> Result<Self, ServerError> {
        if !config.listen.ip().is_loopback() && config.names.is_empty() {
            return Err(ServerError::NotLoopback(config.listen));
        }
        let main = ListeningSocket::open(config.listen, previous.map(|previous| &previous.main)).await?;
        let tokens = match previous.filter(|it| it.config.tokens == config.tokens && it.config.token == config.token) {
            Some(previous) => Arc::clone(&previous.tokens),
            None => Arc::new(Tokens::open(&config.token, &config.operator, config.tokens.clone())?),
        };
        Ok(Self { config, tokens, main, applications: None })
    }

    /// Binds a second listener, which serves only the routes that are open to applications.
    pub async fn with_applications(self, listen: SocketAddr, previous: Option<&Self>) -> Result<Self, ServerError> {
        let socket =
            ListeningSocket::open(listen, previous.and_then(|previous| previous.applications.as_ref())).await?;
        Ok(Self { applications: Some(socket), ..self })
    }

    /// The tokens in the configured file or, without one, in `engine`.
    pub fn own_tokens(&self, engine: SharedState) -> OwnTokens {
        OwnTokens::new(engine, &self.tokens)
    }

    /// Whether a socket holds the port of one of these addresses, and cannot be reused for it.
    pub fn obstructs(&self, main: SocketAddr, applications: Option<SocketAddr>) -> bool {
        let obstructs = |socket: &ListeningSocket, wanted: Option<SocketAddr>| {
            wanted != Some(socket.configured)
                && applications.iter().chain([&main]).any(|it| it.port() == socket.address.port())
        };
        obstructs(&self.main, Some(main)) || self.applications.as_ref().is_some_and(|it| obstructs(it, applications))
    }

    pub(crate) fn try_clone(&self) -> Result<Self, ServerError> {
        Ok(Self {
            config: self.config.clone(),
            tokens: Arc::clone(&self.tokens),
            main: self.main.try_clone()?,
            applications: self.applications.as_ref().map(ListeningSocket::try_clone).transpose()?,
        })
    }
}

pub(crate) struct ListeningSocket {
    listener: std::net::TcpListener,
    /// Differs from `address` if its port is 0.
    configured: SocketAddr,
    pub address: SocketAddr,
}

impl ListeningSocket {
    /// Binds `listen`, or reuses the previous socket if it is bound to it.
    async fn open(listen: SocketAddr, previous: Option<&Self>) -> Result<Self, ServerError> {
        if let Some(previous) = previous.filter(|previous| previous.configured == listen) {
            return previous.try_clone();
        }
        let listener = TcpListener::bind(listen).await.and_then(TcpListener::into_std);
        let listener = listener.map_err(|error| match error.kind() {
            io::ErrorKind::AddrInUse => ServerError::PortTaken(listen),
            _ => ServerError::Listen(listen, error),
        })?;
        let address = listener.local_addr().map_err(|error| ServerError::Listen(listen, error))?;
        Ok(Self { listener, configured: listen, address })
    }

    fn try_clone(&self) -> Result<Self, ServerError> {
        let listener = self.listener.try_clone().map_err(|error| ServerError::Listen(self.address, error))?;
        Ok(Self { listener, ..*self })
    }

    /// Registers the socket with the current runtime.
    pub(crate) fn into_listener(self) -> Result<TcpListener, ServerError> {
        TcpListener::from_std(self.listener).map_err(ServerError::Serve)
    }
}
