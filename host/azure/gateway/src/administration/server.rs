//! The API on a port of its own.
//!
//! With a certificate the port speaks TLS, which Azure's clients insist on; on loopback it goes on speaking plain HTTP beside it, to those who
//! begin with that.

use std::{convert::Infallible, net::SocketAddr, path::PathBuf, pin::Pin, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{Request, State},
    http::{StatusCode, header::HOST},
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
    serve::Listener,
};
use sprag_embedded::Engine;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};
use tokio_rustls::TlsAcceptor;

use super::handle::router;
use crate::{
    access::Access,
    listening::{self, Certificate, TLS_FIRST_BYTE, TLS_HANDSHAKE, TlsError},
};

/// How often entities are looked for that nobody uses any more.
const IDLE_CHECK: Duration = Duration::from_secs(60);
/// By which a client on this machine may ask.
const OWN_NAMES: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

/// How the API is opened.
#[derive(Debug, Clone)]
pub struct ServerConfig {
    /// A loopback address, unless there is a certificate.
    pub listen: SocketAddr,
    /// PEM files: the certificate, with those that lead to its authority, and its private key. Default: none.
    pub tls: Option<(PathBuf, PathBuf)>,
    /// Names by which clients may ask beside localhost's: those of a proxy in front, or of this machine. Default: none.
    pub names: Vec<String>,
}

/// In the clear.
impl From<SocketAddr> for ServerConfig {
    fn from(listen: SocketAddr) -> Self {
        Self { listen, tls: None, names: Vec::new() }
    }
}

/// Why the API is not served.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error(
        "{0} can be reached from other machines, and the administration API would speak plain HTTP there: give it a certificate, or listen on loopback, behind a proxy with TLS"
    )]
    BeyondLoopback(SocketAddr),
    #[error("cannot listen on {0}: another program uses the port")]
    PortTaken(SocketAddr),
    #[error("cannot listen on {address}: {source}")]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// A port that is taken and not served yet.
pub struct Server {
    door: Door,
    address: SocketAddr,
    names: Arc<[String]>,
}

impl Server {
    /// Takes the port.
    pub async fn bind(config: impl Into<ServerConfig>) -> Result<Self, BindError> {
        let ServerConfig { listen: address, tls, names } = config.into();
        if !address.ip().is_loopback() && tls.is_none() {
            return Err(BindError::BeyondLoopback(address));
        }
        let tls = tls.map(|(certificate, key)| Certificate::load(&certificate, &key)).transpose()?;
        let failed = |source: std::io::Error| match source.kind() {
            std::io::ErrorKind::AddrInUse => BindError::PortTaken(address),
            _ => BindError::Listen { address, source },
        };
        let listener = TcpListener::bind(address).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let door = Door { listener, tls, takes_plain: address.ip().is_loopback(), opening: JoinSet::new() };
        Ok(Self { door, address, names: names.into() })
    }

    pub fn certificate(&self) -> Option<Certificate> {
        self.door.tls.clone()
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves until `stop` is there and the requests that have begun are answered.
    pub fn run(
        self,
        engine: Engine,
        access: Access,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<std::io::Result<()>> {
        self.run_boxed(engine, access, Box::pin(stop))
    }

    /// Not generic, so that the server is compiled at this crate's optimisation level.
    #[inline(never)]
    fn run_boxed(self, engine: Engine, access: Access, stop: BoxFuture<()>) -> BoxFuture<std::io::Result<()>> {
        Box::pin(self.serve(engine, access, stop))
    }

    async fn serve(self, engine: Engine, access: Access, stop: BoxFuture<()>) -> std::io::Result<()> {
        sprag_intake::listener::serve(self.door, guarded_router(engine, access, self.names), stop).await;
        Ok(())
    }
}

/// The API with its check of host names, as every port serves it.
pub(super) fn guarded_router(engine: Engine, access: Access, names: Arc<[String]>) -> Router {
    router(engine, access).layer(middleware::from_fn_with_state(names, only_by_its_names))
}

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Applies `AutoDeleteOnIdle`. Run it while any port serves the API.
pub async fn remove_idle(engine: Engine) -> Infallible {
    loop {
        tokio::time::sleep(IDLE_CHECK).await;
        match engine.remove_idle().await {
            Ok(gone) => {
                gone.iter().for_each(|entity| tracing::info!(%entity, "idle entity removed (AutoDeleteOnIdle)"))
            }
            Err(error) => tracing::warn!(%error, "cannot remove idle entities; retrying"),
        }
    }
}

/// Where connections come in. One that is slow to say how it speaks holds up no other.
struct Door {
    listener: TcpListener,
    tls: Option<Certificate>,
    takes_plain: bool,
    opening: JoinSet<Option<Box<dyn Stream>>>,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Listener for Door {
    type Io = Box<dyn Stream>;
    type Addr = ();

    async fn accept(&mut self) -> (Self::Io, ()) {
        loop {
            tokio::select! {
                stream = listening::accept(&self.listener) => {
                    self.opening.spawn(open(stream, self.tls.as_ref().map(Certificate::acceptor), self.takes_plain));
                }
                Some(opened) = self.opening.join_next(), if !self.opening.is_empty() => match opened {
                    Ok(Some(stream)) => return (stream, ()),
                    Ok(None) => {}
                    Err(error) => tracing::error!(%error, "a connection task panicked"),
                },
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<()> {
        Ok(())
    }
}

/// None: it did not say how it speaks in time, or speaks as it may not.
async fn open(stream: TcpStream, tls: Option<TlsAcceptor>, takes_plain: bool) -> Option<Box<dyn Stream>> {
    let Some(tls) = tls else { return Some(Box::new(stream)) };
    let opened = tokio::time::timeout(TLS_HANDSHAKE, async {
        let mut first = [0];
        let is_plain = takes_plain && stream.peek(&mut first).await? == 1 && first[0] != TLS_FIRST_BYTE;
        let stream: Box<dyn Stream> = if is_plain { Box::new(stream) } else { Box::new(tls.accept(stream).await?) };
        Ok::<_, std::io::Error>(stream)
    });
    match opened.await {
        Ok(Ok(stream)) => Some(stream),
        Ok(Err(error)) => {
            tracing::debug!(%error, "the TLS handshake with an administration client failed");
            None
        }
        Err(_) => {
            tracing::debug!("an administration client timed out before its first request");
            None
        }
    }
}

/// A page in a browser may ask this port under a name of its own that it lets point here (DNS rebinding). Who means this host says so.
async fn only_by_its_names(State(names): State<Arc<[String]>>, request: Request, next: Next) -> Response {
    let host = request.headers().get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let name =
        host.rsplit_once(':').filter(|(_, port)| port.bytes().all(|b| b.is_ascii_digit())).map_or(host, |it| it.0);
    if OWN_NAMES.into_iter().chain(names.iter().map(String::as_str)).any(|own| name.eq_ignore_ascii_case(own)) {
        return next.run(request).await;
    }
    let text = format!(
        "the host name {name:?} is not allowed: use 127.0.0.1 or localhost, or add the name to `administration_names` in [embedded]"
    );
    (StatusCode::MISDIRECTED_REQUEST, text).into_response()
}
