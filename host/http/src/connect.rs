//! Connections for requests that are made without blocking: those of handlers.
//!
//! Who asks says which of a host's addresses may be connected to, and it is those that are connected to: a name that leads elsewhere a moment
//! later changes nothing.

use std::{
    io,
    net::{IpAddr, SocketAddr, ToSocketAddrs as _},
    path::PathBuf,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    sync::Semaphore,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{self, pki_types::ServerName},
};
use ureq::{Proxy, ProxyProtocol, http::Uri};

use crate::{Error, tls};

/// Names looked up at a time, in the whole process. Each holds a thread for as long as the resolver takes, and those threads are everybody's.
static LOOKUPS: Semaphore = Semaphore::const_new(32);
/// The longest answer of a proxy.
const MAX_PROXY_ANSWER: usize = 16 << 10;

/// Where a request goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// A name, or an address without brackets.
    pub host: String,
    pub port: u16,
    /// Speaks TLS.
    pub secure: bool,
}

impl Place {
    /// Whether it is this machine by its name. Others' names may lead here, too.
    pub fn is_here(&self) -> bool {
        match self.host.parse::<IpAddr>() {
            Ok(address) => address.to_canonical().is_loopback(),
            Err(_) => self.host.rsplit('.').next().is_some_and(|last| last.eq_ignore_ascii_case("localhost")),
        }
    }
}

/// What a connection can be read from and written to by.
pub trait Wire: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Wire for T {}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    #[error("DNS lookup failed: {0}")]
    Lookup(String),
    /// No address of the host may be connected to.
    #[error("its name resolves to {}", list(.0))]
    Addresses(Vec<IpAddr>),
    #[error("cannot connect: {0}")]
    Connect(io::Error),
    #[error("the proxy {proxy} cannot reach it: {problem}")]
    Proxy { proxy: String, problem: String },
    #[error("its certificate was rejected: {0}")]
    Certificate(String),
    #[error("the TLS handshake failed: {0}")]
    Tls(io::Error),
    #[error("{0}")]
    Trust(Error),
}

fn list(addresses: &[IpAddr]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Makes connections. What speaks TLS goes through the environment's proxy, what is in the clear goes straight, as with [`crate::secure`] and
/// [`crate::plain`]. No way to this machine leads through a proxy: it would be the proxy's own.
pub struct Connector {
    /// None: this machine has nobody to trust.
    tls: Option<TlsConnector>,
    proxy: Option<Proxy>,
}

impl Connector {
    /// It trusts the platform's authorities and those in these files (PEM). A machine without any can still speak in the clear.
    pub fn new(authorities: &[PathBuf]) -> Result<Self, Error> {
        let tls = match tls::connector(authorities) {
            Ok(connector) => Some(connector),
            Err(Error::Nobody) => None,
            Err(error) => return Err(error),
        };
        Ok(Self { tls, proxy: Proxy::try_from_env() })
    }

    /// Connects to the first address of the host that `may` allows and that answers. A proxy looks names up by itself, so `may` is not asked there.
    pub async fn connect(&self, to: &Place, may: impl Fn(IpAddr) -> bool) -> Result<Box<dyn Wire>, Fault> {
        if !to.secure {
            return Ok(Box::new(straight(&to.host, to.port, may).await?));
        }
        match self.proxy.as_ref().filter(|proxy| !to.is_here() && !proxy.is_no_proxy(&address(to))) {
            Some(proxy) => self.shake_hands(&to.host, self.through(proxy, to).await?).await,
            None => self.shake_hands(&to.host, straight(&to.host, to.port, may).await?).await,
        }
    }

    async fn shake_hands(&self, host: &str, stream: impl Wire) -> Result<Box<dyn Wire>, Fault> {
        let tls = self.tls.as_ref().ok_or(Fault::Trust(Error::Nobody))?;
        let name = ServerName::try_from(host.to_owned()).map_err(|error| Fault::Certificate(error.to_string()))?;
        match tls.connect(name, stream).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(match error.get_ref().and_then(|error| error.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(problem)) => Fault::Certificate(problem.to_string()),
                _ => Fault::Tls(error),
            }),
        }
    }

    /// Opens a tunnel through an HTTP proxy.
    pub async fn through(&self, proxy: &Proxy, to: &Place) -> Result<Box<dyn Wire>, Fault> {
        let fault = |problem: String| Fault::Proxy { proxy: format!("{}:{}", proxy.host(), proxy.port()), problem };
        let host = proxy.host().trim_matches(['[', ']']);
        let stream = straight(host, proxy.port(), |_| true).await.map_err(|error| fault(error.to_string()))?;
        let mut stream: Box<dyn Wire> = match proxy.protocol() {
            ProxyProtocol::Http => Box::new(stream),
            ProxyProtocol::Https => self.shake_hands(host, stream).await.map_err(|error| fault(error.to_string()))?,
            other => return Err(fault(format!("it uses {other}; only http and https are supported"))),
        };
        match ask(&mut stream, proxy, to).await {
            Ok(()) => Ok(stream),
            Err(error) => Err(fault(error.to_string())),
        }
    }
}

/// As it stands in a request. A host of IPv6 has brackets there.
fn authority(to: &Place) -> String {
    if to.host.contains(':') { format!("[{}]:{}", to.host, to.port) } else { format!("{}:{}", to.host, to.port) }
}

fn address(to: &Place) -> Uri {
    Uri::builder().scheme("https").authority(authority(to)).path_and_query("/").build().unwrap_or_default()
}

async fn straight(host: &str, port: u16, may: impl Fn(IpAddr) -> bool) -> Result<TcpStream, Fault> {
    let found = look_up(host, port).await?;
    let allowed: Vec<SocketAddr> = found.iter().copied().filter(|address| may(address.ip())).collect();
    if allowed.is_empty() {
        return Err(Fault::Addresses(found.iter().map(SocketAddr::ip).collect()));
    }
    let stream = TcpStream::connect(&*allowed).await.map_err(Fault::Connect)?;
    // A request is written in one go; nothing is gained by waiting for more.
    stream.set_nodelay(true).map_err(Fault::Connect)?;
    Ok(stream)
}

async fn look_up(host: &str, port: u16) -> Result<Vec<SocketAddr>, Fault> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let turn = LOOKUPS.acquire().await.expect("nobody closes it");
    let host = host.to_owned();
    // Who no longer waits does not end it, so the turn is the thread's.
    let looked = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        (host.as_str(), port).to_socket_addrs().map(Vec::from_iter)
    });
    match looked.await {
        Ok(Ok(found)) if !found.is_empty() => Ok(found),
        Ok(Ok(_)) => Err(Fault::Lookup("it has no address".to_owned())),
        Ok(Err(error)) => Err(Fault::Lookup(error.to_string())),
        Err(error) => Err(Fault::Lookup(error.to_string())),
    }
}

/// Asks a proxy for the way to a place.
async fn ask(stream: &mut Box<dyn Wire>, proxy: &Proxy, to: &Place) -> io::Result<()> {
    let authority = authority(to);
    let mut request = format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n");
    if let Some(user) = proxy.username() {
        let credentials = STANDARD.encode(format!("{user}:{}", proxy.password().unwrap_or_default()));
        request.push_str(&format!("Proxy-Authorization: Basic {credentials}\r\n"));
    }
    request.push_str("\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut answer = Vec::new();
    while !answer.windows(4).any(|end| end == b"\r\n\r\n") {
        if answer.len() > MAX_PROXY_ANSWER || stream.read_buf(&mut answer).await? == 0 {
            return Err(io::Error::other("its response headers are incomplete"));
        }
    }
    let line = String::from_utf8_lossy(answer.split(|byte| *byte == b'\r').next().unwrap_or_default()).into_owned();
    let mut words = line.split(' ');
    let speaks = words.next().is_some_and(|word| word.starts_with("HTTP/1."));
    // The other end does not speak first, so nothing comes after the empty line.
    if speaks && words.next().is_some_and(|status| status.starts_with('2')) && answer.ends_with(b"\r\n\r\n") {
        Ok(())
    } else {
        Err(io::Error::other(format!("it returned {line:?}")))
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use tokio::net::TcpListener;
    use tokio_rustls::{
        TlsAcceptor,
        rustls::{
            ServerConfig,
            pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
        },
    };

    use super::*;

    /// Certificates of an authority that nobody knows, for `localhost`.
    fn certificate(name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/tls").join(name)
    }

    fn place(host: &str, port: u16, secure: bool) -> Place {
        Place { host: host.to_owned(), port, secure }
    }

    #[tokio::test]
    async fn only_an_address_that_may_be_is_connected_to() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let to = place("localhost", listener.local_addr().expect("it is bound").port(), false);
        let connector = Connector { tls: None, proxy: None };
        let refused = connector.connect(&to, |_| false).await.err().expect("no address may be");
        assert!(matches!(&refused, Fault::Addresses(found) if found.iter().all(IpAddr::is_loopback)), "{refused}");
        connector.connect(&to, |address| address.is_loopback()).await.expect("it is there");
        let secure = connector.connect(&Place { secure: true, ..to }, |_| true).await.err().expect("nobody is trusted");
        assert!(matches!(secure, Fault::Trust(Error::Nobody)), "{secure}");
    }

    /// A proxy that takes one request, answers so, and then is the server itself. Answers the request.
    async fn be_a_proxy(listener: TcpListener, answer: &str) -> String {
        let chain = vec![CertificateDer::from_pem_file(certificate("server.pem")).expect("a fixture")];
        let key = PrivateKeyDer::from_pem_file(certificate("server-key.pem")).expect("a fixture");
        let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("the provider has them")
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .expect("they belong together");
        let (mut stream, _) = listener.accept().await.expect("somebody comes");
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            assert!(stream.read_buf(&mut request).await.expect("readable") > 0, "a whole request");
        }
        stream.write_all(answer.as_bytes()).await.expect("writable");
        // Whether the other side goes on is what the test looks at, there.
        let _ = TlsAcceptor::from(Arc::new(config)).accept(stream).await;
        String::from_utf8(request).expect("a string")
    }

    #[tokio::test]
    async fn a_proxy_leads_to_others_and_not_to_this_machine() {
        for (answer, expected) in [
            ("HTTP/1.1 200 OK\r\n\r\n", "its certificate was rejected"),
            ("HTTP/1.1 407 Who are you\r\n\r\n", "cannot reach it: it returned \"HTTP/1.1 407 Who are you\""),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            let proxy = format!("http://me:secret@{}", listener.local_addr().expect("it is bound"));
            let trusted = tls::connector(&[certificate("root.pem")]).expect("a fixture");
            let connector = Connector { tls: Some(trusted), proxy: Some(Proxy::new(&proxy).expect("an address")) };
            let to = place("api.example.com", 443, true);
            // The name is the proxy's to look up, so no address is asked about.
            let (request, came) =
                tokio::join!(be_a_proxy(listener, answer), connector.connect(&to, |_| unreachable!("it is not ours")));
            assert!(request.starts_with("CONNECT api.example.com:443 HTTP/1.1\r\n"), "{request}");
            assert!(request.contains("\r\nProxy-Authorization: Basic bWU6c2VjcmV0\r\n"), "{request}");
            // The certificate is for another name, so the handshake was with who is behind the proxy.
            let error = came.err().expect("it is not who it should be").to_string();
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");

            // The proxy is gone: this goes straight.
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            let here = place("localhost", listener.local_addr().expect("it is bound").port(), true);
            drop(listener);
            let error = connector.connect(&here, |_| true).await.err().expect("nobody listens");
            assert!(matches!(error, Fault::Connect(_)), "{error}");
        }
    }
}
