//! Connects the parts of this crate, and serves the registered routes until the host stops.

use std::{net::SocketAddr, path::PathBuf, sync::Arc};

use axum::serve::ListenerExt as _;
use futures_util::future::BoxFuture;
use sprag_intake::listener;
use sprag_store::{membership::Membership, shared::SharedState};
use tokio::{net::TcpStream, sync::watch};

use crate::{
    authentication::Authenticator,
    binding::{ListeningSocket, ServerBinding},
    error::ServerError,
    gate::GateState,
    host_names::HostNames,
    idempotency::SavedResponses,
    metrics::Metrics,
    oidc::Provider,
    probes::{HealthSource, Probes},
    route_set::RouteSet,
    router,
    shutdown::Shutdown,
    tokens::{self, TokenStore},
};

/// Where several hosts share their tokens, sign-ins and idempotency keys.
pub struct SharedDatabase {
    pub membership: Membership,
    pub state: SharedState,
    /// A database without tokens imports those of this file.
    pub token_file: PathBuf,
}

/// A bound server that does not serve yet. Its accessors give route sets the parts that they need.
pub struct Server {
    binding: ServerBinding,
    tokens: Arc<TokenStore>,
    state: Arc<GateState>,
    begin_shutdown: watch::Sender<bool>,
    shutdown: Shutdown,
}

impl Server {
    /// With a `provider`, its tokens are accepted too.
    pub async fn new(
        binding: ServerBinding,
        provider: Option<Provider>,
        database: Option<SharedDatabase>,
    ) -> Result<Self, ServerError> {
        if let Some(SharedDatabase { state, token_file, .. }) = &database {
            tokens::import(state, token_file).await.map_err(|error| ServerError::Tokens(token_file.clone(), error))?;
        }
        let shared_state = database.as_ref().map(|database| database.state.clone());
        let tokens = Arc::new(TokenStore::new(Arc::clone(&binding.tokens), shared_state));
        let responses = match database {
            Some(database) => SavedResponses::shared(database.state, database.membership),
            None => SavedResponses::local(),
        };
        Ok(Self::with_tokens(binding, provider, tokens, responses))
    }

    /// For hosts that share a store, but no engine. They share tokens and sign-ins; idempotency keys stay with each
    /// host, whose engine commits them. If `imports`, the group gets the tokens in this host's file.
    pub async fn in_group(
        binding: ServerBinding,
        provider: Option<Provider>,
        engine: SharedState,
        group: SharedState,
        imports: bool,
    ) -> sprag_api::Result<Self> {
        let tokens = TokenStore::join(Arc::clone(&binding.tokens), engine, group, imports).await?;
        Ok(Self::with_tokens(binding, provider, Arc::new(tokens), SavedResponses::local()))
    }

    fn with_tokens(
        binding: ServerBinding,
        provider: Option<Provider>,
        tokens: Arc<TokenStore>,
        responses: SavedResponses,
    ) -> Self {
        let state = Arc::new(GateState {
            hosts: HostNames::new(binding.main.address, binding.config.names.clone()),
            authenticator: Authenticator::new(Arc::clone(&tokens), provider),
            responses: Arc::new(responses),
            admits_local_workers: binding.config.admits_local_workers,
        });
        let (begin_shutdown, shutdown) = Shutdown::channel();
        Self { binding, tokens, state, begin_shutdown, shutdown }
    }

    pub fn address(&self) -> SocketAddr {
        self.binding.main.address
    }

    pub fn applications_address(&self) -> Option<SocketAddr> {
        self.binding.applications.as_ref().map(|socket| socket.address)
    }

    pub fn tokens(&self) -> &Arc<TokenStore> {
        &self.tokens
    }

    pub fn saved_responses(&self) -> &Arc<SavedResponses> {
        &self.state.responses
    }

    pub fn shutdown(&self) -> &Shutdown {
        &self.shutdown
    }

    /// Keeps the sockets open for the server that replaces this one.
    pub fn handover(&self) -> Result<ServerBinding, ServerError> {
        self.binding.try_clone()
    }

    /// Serves until `stop`, and then finishes the requests in progress.
    ///
    /// The futures are boxed so that the HTTP server is compiled in this crate, and not in a less optimised one.
    pub fn serve(
        self,
        routes: RouteSet,
        health: HealthSource,
        metrics: Metrics,
        stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<(), ServerError>> {
        Box::pin(self.run(routes, health, metrics, stop))
    }

    async fn run(
        self,
        routes: RouteSet,
        health: HealthSource,
        metrics: Metrics,
        stop: BoxFuture<'static, ()>,
    ) -> Result<(), ServerError> {
        let Self { binding, tokens, state, begin_shutdown, shutdown } = self;
        let application_listener = binding.applications.map(ListeningSocket::into_listener).transpose()?;
        let probes = Arc::new(Probes::new(health, state.hosts.is_loopback_only()));
        let main_router = router::main(&routes, &state, &probes, metrics);
        let application_router = router::applications(&routes, &state, &probes);
        let stop = async move {
            stop.await;
            begin_shutdown.send_replace(true);
        };
        let main_listener = binding.main.into_listener()?;
        let main = listener::serve(main_listener.tap_io(set_nodelay), main_router, shutdown.wait());
        let applications = async {
            if let Some(socket) = application_listener {
                listener::serve(socket.tap_io(set_nodelay), application_router, shutdown.wait()).await;
            }
        };
        tokio::select! {
            ((), (), ()) = async { tokio::join!(stop, main, applications) } => Ok(()),
            never = tokens.poll() => match never {},
        }
    }
}

/// Otherwise the end of a response that takes several writes can wait for the client's delayed ACK.
fn set_nodelay(stream: &mut TcpStream) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "cannot set TCP_NODELAY on a connection");
    }
}
