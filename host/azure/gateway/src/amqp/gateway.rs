//! Who listens: ports, connections, and their end.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use sprag_amqp::connection as amqp;
use sprag_embedded::Engine;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
};
use tokio_rustls::TlsAcceptor;

use super::{
    config::{BuildError, Config},
    context::{Context, Counters, Settings},
    peer::{IdleLimits, Peer},
    receivers::Receivers,
    token::Tokens,
    websocket,
};
use crate::listening::{self, Certificate, TLS_HANDSHAKE};

/// Connections above the limit that are heard, so that they can be told why they are closed.
const MAX_TURNED_AWAY: usize = 100;

/// Ports that are taken and not served yet.
pub struct Gateway {
    plain: Option<TcpListener>,
    tls: Option<(TcpListener, Certificate)>,
    max_connections: usize,
    context: Arc<Context>,
    handle: Handle,
}

/// What is to be known of a gateway while it runs. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    context: Arc<Context>,
    plain: Option<SocketAddr>,
    tls: Option<SocketAddr>,
}

/// What there is at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    pub connections: u64,
    pub links: u64,
    /// Sessions of entities that clients hold.
    pub sessions: u64,
}

impl Handle {
    /// Where AMQP is spoken in the clear.
    pub fn address(&self) -> Option<SocketAddr> {
        self.plain
    }

    pub fn tls_address(&self) -> Option<SocketAddr> {
        self.tls
    }

    pub fn counts(&self) -> Counts {
        let [connections, links, sessions] = self.context.counters.all();
        Counts { connections, links, sessions }
    }
}

/// A gateway without a listener: it serves the streams that it is given. Cheap to clone.
#[derive(Clone)]
pub struct Server {
    context: Arc<Context>,
    max_connections: usize,
}

impl Server {
    /// Ignores the addresses in `config`.
    pub fn new(config: Config, engine: Engine) -> Result<Self, BuildError> {
        let protocol = amqp::Config {
            max_frame_size: config.max_frame_size,
            idle_time_out: Some(config.idle_time_out),
            ..amqp::Config::default()
        };
        let context = Arc::new(Context {
            engine,
            access: config.access,
            tokens: Tokens::new().map_err(BuildError::Random)?,
            protocol: Arc::new(protocol),
            settings: Settings {
                session_wait: config.session_wait,
                credit: config.credit,
                max_unsettled: config.max_unsettled,
                stop_grace: config.stop_grace,
                idle: IdleLimits { link: config.link_idle, connection: config.connection_idle },
            },
            counters: Counters::default(),
            receivers: Receivers::new(config.max_receivers),
        });
        Ok(Self { context, max_connections: config.max_connections })
    }

    /// Serves one client until its connection ends. To cut the connection, close the other end of the stream.
    pub async fn serve(self, stream: impl AsyncRead + AsyncWrite + Unpin) {
        let counted = Counted::new(&self.context, self.max_connections);
        let (_running, stop) = watch::channel(false);
        Box::pin(websocket::serve(stream, false, Peer::new(self.context, counted.is_some()), stop)).await;
    }
}

impl Gateway {
    /// Takes the ports, so that one that is taken is known before anything else starts.
    pub async fn build(config: Config, engine: Engine) -> Result<Self, BuildError> {
        if config.listen.is_none() && config.tls.is_none() {
            return Err(BuildError::Nowhere);
        }
        if let Some(address) = config.listen
            && !address.ip().is_loopback()
            && !config.plain_beyond_loopback
        {
            return Err(BuildError::PlainBeyondLoopback(address));
        }
        let plain = match config.listen {
            Some(address) => Some(listen(address).await?),
            None => None,
        };
        let tls = match &config.tls {
            Some(tls) => Some((listen(tls.listen).await?, Certificate::load(&tls.certificate, &tls.key)?)),
            None => None,
        };
        let max_connections = config.max_connections;
        let Server { context, .. } = Server::new(config, engine)?;
        let handle = Handle {
            context: Arc::clone(&context),
            plain: plain.as_ref().and_then(|listener| listener.local_addr().ok()),
            tls: tls.as_ref().and_then(|(listener, _)| listener.local_addr().ok()),
        };
        Ok(Self { plain, tls, max_connections, context, handle })
    }

    pub fn certificate(&self) -> Option<Certificate> {
        self.tls.as_ref().map(|(_, certificate)| certificate.clone())
    }

    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Serves until `stop` is there, and then until every connection has ended its writes and is closed, or the grace is over.
    pub async fn run(self, stop: impl Future<Output = ()>) {
        let Self { plain, tls, max_connections, context, .. } = self;
        let (stopping, stopped) = watch::channel(false);
        let mut connections = JoinSet::new();
        tokio::pin!(stop);
        loop {
            let (stream, acceptor) = tokio::select! {
                () = &mut stop => break,
                Some(ended) = connections.join_next(), if !connections.is_empty() => {
                    report(ended);
                    continue;
                }
                stream = accept(plain.as_ref()) => (stream, None),
                stream = accept(tls.as_ref().map(|(listener, _)| listener)) => {
                    (stream, tls.as_ref().map(|(_, certificate)| certificate.acceptor()))
                }
            };
            if connections.len() >= max_connections + MAX_TURNED_AWAY {
                tracing::warn!(max_connections, "too many connections; closed one without a handshake");
                continue;
            }
            let counted = Counted::new(&context, max_connections);
            if counted.is_none() {
                tracing::warn!(max_connections, "too many connections; refusing a new one");
            }
            connections.spawn(serve(Arc::clone(&context), stream, acceptor, stopped.clone(), counted));
        }
        drop((plain, tls));
        // Nobody listens to it when there is no connection.
        let _ = stopping.send(true);
        while let Some(ended) = connections.join_next().await {
            report(ended);
        }
    }
}

async fn listen(address: SocketAddr) -> Result<TcpListener, BuildError> {
    TcpListener::bind(address).await.map_err(|source| match source.kind() {
        std::io::ErrorKind::AddrInUse => BuildError::PortTaken(address),
        _ => BuildError::Listen { address, source },
    })
}

/// The next connection; never, without a listener.
async fn accept(listener: Option<&TcpListener>) -> TcpStream {
    match listener {
        Some(listener) => listening::accept(listener).await,
        None => std::future::pending().await,
    }
}

/// Counts a connection for as long as it lives, however it ends.
struct Counted(Arc<Context>);

impl Counted {
    /// None: there are as many as there may be. Only the one task that accepts calls it.
    fn new(context: &Arc<Context>, most: usize) -> Option<Self> {
        let connections = &context.counters.connections;
        if usize::try_from(connections.load(Relaxed)).is_ok_and(|there| there >= most) {
            return None;
        }
        connections.fetch_add(1, Relaxed);
        Some(Self(Arc::clone(context)))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.counters.connections.fetch_sub(1, Relaxed);
    }
}

/// Without a count, the client is told that there is no room for it.
async fn serve(
    context: Arc<Context>,
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
    stop: watch::Receiver<bool>,
    counted: Option<Counted>,
) {
    let is_welcome = counted.is_some();
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "cannot set TCP_NODELAY");
    }
    // Boxed: the future of a connection is large, and a task's place is reserved for the largest of what it may become.
    match tls {
        None => Box::pin(websocket::serve(stream, false, Peer::new(context, is_welcome), stop)).await,
        Some(acceptor) => match tokio::time::timeout(TLS_HANDSHAKE, acceptor.accept(stream)).await {
            Ok(Ok(stream)) => Box::pin(websocket::serve(stream, true, Peer::new(context, is_welcome), stop)).await,
            Ok(Err(error)) => tracing::debug!(%error, "the TLS handshake with a client failed"),
            Err(_) => tracing::debug!("TLS handshake with a client timed out"),
        },
    }
}

fn report(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended {
        tracing::error!(%error, "a connection task panicked");
    }
}
