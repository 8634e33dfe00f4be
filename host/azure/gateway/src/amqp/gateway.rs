//! Who listens: ports, connections, and their end.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
};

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
    context::{Context, Counted},
    http::Client,
};
use crate::{
    administration::shared_port::Channel,
    listening::{self, Certificate, TLS_FIRST_BYTE, TLS_HANDSHAKE},
};

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Connections above the limit that are heard, so that they can be told why they are closed.
const MAX_TURNED_AWAY: usize = 100;

/// Ports that are taken and not served yet.
pub struct Gateway {
    plain: Option<TcpListener>,
    tls: Option<(TcpListener, Certificate)>,
    context: Arc<Context>,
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
        Server(Arc::clone(&self.context)).counts()
    }
}

/// A gateway without a listener: it serves the streams that it is given. Cheap to clone.
#[derive(Clone)]
pub struct Server(Arc<Context>);

impl Server {
    /// Ignores the addresses in `config`, and serves no administration requests.
    pub fn new(config: Config, engine: Engine) -> Result<Self, BuildError> {
        Context::new(config, engine).map(Self)
    }

    pub fn counts(&self) -> Counts {
        let Context { connections, links, sessions, .. } = &*self.0;
        Counts { connections: connections.get(), links: links.get(), sessions: sessions.get() }
    }

    /// Serves one client until its connection ends. To cut the connection, close the other end of the stream.
    pub async fn serve(self, stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
        let counted = admit(&self.0);
        let (_running, stop) = watch::channel(false);
        let client = Client { context: self.0, channel: None, is_admitted: counted.is_some(), stop };
        Box::pin(client.serve(stream)).await;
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
        Ok(Self { plain, tls, context: Context::new(config, engine)? })
    }

    pub fn certificate(&self) -> Option<Certificate> {
        self.tls.as_ref().map(|(_, certificate)| certificate.clone())
    }

    pub fn handle(&self) -> Handle {
        Handle {
            context: Arc::clone(&self.context),
            plain: self.plain.as_ref().and_then(|listener| listener.local_addr().ok()),
            tls: self.tls.as_ref().and_then(|(listener, _)| listener.local_addr().ok()),
        }
    }

    /// Serves until `stop` is there, and then until every connection has ended its writes and is closed, or the grace is over.
    pub fn run(self, stop: impl Future<Output = ()> + Send + 'static) -> BoxFuture<()> {
        self.run_boxed(Box::pin(stop))
    }

    /// Not generic, so that connections are compiled at this crate's optimisation level.
    #[inline(never)]
    fn run_boxed(self, stop: BoxFuture<()>) -> BoxFuture<()> {
        Box::pin(self.accept_until(stop))
    }

    async fn accept_until(self, mut stop: BoxFuture<()>) {
        let Self { plain, tls, context } = self;
        let max_connections = context.config.max_connections;
        let (stopping, stopped) = watch::channel(false);
        let mut connections = JoinSet::new();
        loop {
            let (accepted, needs_tls) = tokio::select! {
                () = &mut stop => break,
                Some(ended) = connections.join_next(), if !connections.is_empty() => {
                    report(ended);
                    continue;
                }
                accepted = accept(plain.as_ref()) => (accepted, false),
                accepted = accept(tls.as_ref().map(|(listener, _)| listener)) => (accepted, true),
            };
            if connections.len() >= max_connections + MAX_TURNED_AWAY {
                tracing::warn!(max_connections, "too many connections; closed one without a handshake");
                continue;
            }
            let counted = admit(&context);
            let acceptor = tls.as_ref().map(|(_, certificate)| certificate.acceptor());
            connections.spawn(serve(Arc::clone(&context), accepted, acceptor, needs_tls, stopped.clone(), counted));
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

struct Accepted {
    stream: TcpStream,
    /// The address that the port is bound to.
    listener: io::Result<IpAddr>,
}

/// The next connection; never, without a listener.
async fn accept(listener: Option<&TcpListener>) -> Accepted {
    let Some(listener) = listener else { return std::future::pending().await };
    Accepted { stream: listening::accept(listener).await, listener: listener.local_addr().map(|address| address.ip()) }
}

/// Counts a new connection, unless the gateway is at its limit.
fn admit(context: &Context) -> Option<Counted> {
    let max_connections = context.config.max_connections;
    if context.connections.get() >= max_connections as u64 {
        tracing::warn!(max_connections, "too many connections; refusing a new one");
        return None;
    }
    Some(context.connections.count())
}

/// Without a count, the client is told that there is no room for it.
async fn serve(
    context: Arc<Context>,
    accepted: Accepted,
    acceptor: Option<TlsAcceptor>,
    needs_tls: bool,
    stop: watch::Receiver<bool>,
    counted: Option<Counted>,
) {
    let Accepted { stream, listener } = accepted;
    let (listener, local) = match listener.and_then(|listener| Ok((listener, stream.local_addr()?.ip()))) {
        Ok(addresses) => addresses,
        Err(error) => return tracing::debug!(%error, "cannot read the local address of a connection"),
    };
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "cannot set TCP_NODELAY");
    }
    // The plain port accepts TLS too, because the Python and JavaScript administration clients always use HTTPS.
    let is_tls = needs_tls || (acceptor.is_some() && begins_tls(&stream, stop.clone()).await);
    let channel = Some(Channel { listener, local, is_tls });
    let client = Client { context, channel, is_admitted: counted.is_some(), stop };
    // Boxed: the future of a connection is large, and a task's place is reserved for the largest of what it may become.
    match acceptor.filter(|_| is_tls) {
        None => Box::pin(client.serve(stream)).await,
        Some(acceptor) => match tokio::time::timeout(TLS_HANDSHAKE, acceptor.accept(stream)).await {
            Ok(Ok(stream)) => Box::pin(client.serve(stream)).await,
            Ok(Err(error)) => tracing::debug!(%error, "the TLS handshake with a client failed"),
            Err(_) => tracing::debug!("TLS handshake with a client timed out"),
        },
    }
}

/// False for a silent or broken connection, which the plain path then closes.
async fn begins_tls(stream: &TcpStream, mut stop: watch::Receiver<bool>) -> bool {
    let mut first = [0];
    let has_byte = tokio::select! {
        peeked = tokio::time::timeout(TLS_HANDSHAKE, stream.peek(&mut first)) => matches!(peeked, Ok(Ok(1))),
        _ = stop.changed() => false,
    };
    has_byte && first == [TLS_FIRST_BYTE]
}

fn report(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended {
        tracing::error!(%error, "a connection task panicked");
    }
}
