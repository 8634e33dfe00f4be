//! Connections for asynchronous clients, such as handlers' requests.
//!
//! The caller decides which addresses are allowed. A direct connection goes to an address that was checked, so a DNS
//! record that changes afterwards has no effect.

mod eof;
mod network;

use std::{
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::Semaphore,
    time::timeout,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{self, pki_types::ServerName},
};

pub use self::network::{IoFuture, Network, Wire};
use self::{eof::LenientEof, network::SystemNetwork};
pub use crate::place::Place;
use crate::{
    Error,
    address::is_public,
    proxy::{InvalidVariable, Proxy, ProxyError, Settings, tunnel},
    tcp, tls,
};

/// Behind a proxy, DNS queries for outside names may get no response. The address check therefore waits only briefly,
/// and has its own limit on lookups, so that it cannot hold up those that connections need.
const PROXIED_LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
static PROXIED_LOOKUPS: Semaphore = Semaphore::const_new(16);
/// Third parties choose these names and run their DNS servers. Slow ones must not hold up the host's other lookups.
static PUBLIC_LOOKUPS: Semaphore = Semaphore::const_new(64);

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    #[error("DNS lookup failed: {0}")]
    Lookup(String),
    /// These addresses of the host are not allowed.
    #[error("its name resolves to {}", list(.0))]
    Addresses(Vec<IpAddr>),
    #[error("its name has no public address; it resolves to {}", list(.0))]
    NotPublic(Vec<IpAddr>),
    #[error("cannot connect: {0}")]
    Connect(io::Error),
    #[error(transparent)]
    Proxy(#[from] ProxyError),
    #[error(transparent)]
    ProxyVariable(#[from] InvalidVariable),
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

/// Opens connections, through the environment's proxy where that applies.
pub struct Connector {
    /// `None` if this machine has no CA certificates.
    tls: Option<TlsConnector>,
    proxies: Settings,
    network: Arc<dyn Network>,
}

impl Connector {
    /// Trusts the system's CA certificates and those in these PEM files. Without any, only plain HTTP works.
    pub fn new(ca_files: &[PathBuf]) -> Result<Self, Error> {
        Self::with_network(ca_files, Settings::from_env(), Arc::new(SystemNetwork))
    }

    /// Like [`Self::new`], but makes every lookup and connection through `network`.
    pub fn with_network(ca_files: &[PathBuf], proxies: Settings, network: Arc<dyn Network>) -> Result<Self, Error> {
        let tls = match tls::connector(ca_files) {
            Ok(connector) => Some(connector),
            Err(Error::Nobody) => None,
            Err(error) => return Err(error),
        };
        Ok(Self { tls, proxies, network })
    }

    pub fn proxies(&self) -> &Settings {
        &self.proxies
    }

    /// Connects to the host, with TLS if `to` asks for it.
    pub async fn connect(&self, to: &Place, is_allowed: impl Fn(IpAddr) -> bool) -> Result<Box<dyn Wire>, Fault> {
        if let Some(proxy) = self.proxies.proxy_for(to)? {
            self.check_proxied_addresses(to, is_allowed).await?;
            return self.handshake(&to.host, self.tunnel(proxy, to).await?).await;
        }
        let allowed = filter_addresses(self.resolve(to, &tcp::LOOKUPS).await?, is_allowed).map_err(Fault::Addresses)?;
        self.connect_directly(to, allowed).await
    }

    /// Connects to a public address of a host whose name is not trusted.
    ///
    /// A proxy gets the checked address instead of the name, which it could resolve differently.
    pub async fn connect_public(&self, to: &Place) -> Result<Box<dyn Wire>, Fault> {
        let proxy = self.proxies.proxy_for(to)?;
        let public = filter_addresses(self.resolve(to, &PUBLIC_LOOKUPS).await?, is_public).map_err(Fault::NotPublic)?;
        let Some(proxy) = proxy else { return self.connect_directly(to, public).await };
        let open_tunnel = |address: SocketAddr| async move {
            self.tunnel(proxy, &Place { host: address.ip().to_canonical().to_string(), ..*to }).await
        };
        let stream = tcp::race(public, open_tunnel)
            .await
            .map_err(|mut failures| failures.pop().map_or_else(|| Fault::Connect(tcp::no_address()), Fault::Proxy))?;
        self.handshake(&to.host, stream).await
    }

    async fn resolve(&self, to: &Place, limit: &'static Semaphore) -> Result<Vec<SocketAddr>, Fault> {
        self.network.resolve(to, limit).await.map_err(|error| Fault::Lookup(error.to_string()))
    }

    async fn connect_directly(&self, to: &Place, addresses: Vec<SocketAddr>) -> Result<Box<dyn Wire>, Fault> {
        let stream = self.network.connect(addresses).await.map_err(Fault::Connect)?;
        if to.secure { self.handshake(&to.host, stream).await } else { Ok(stream) }
    }

    /// The proxy needs the name for its own rules and may choose any of its addresses, so all of them must be allowed.
    /// A name that does not resolve here is left to the proxy.
    async fn check_proxied_addresses(&self, to: &Place, is_allowed: impl Fn(IpAddr) -> bool) -> Result<(), Fault> {
        let Ok(Ok(found)) = timeout(PROXIED_LOOKUP_TIMEOUT, self.resolve(to, &PROXIED_LOOKUPS)).await else {
            return Ok(());
        };
        let forbidden: Vec<IpAddr> = found.iter().map(SocketAddr::ip).filter(|address| !is_allowed(*address)).collect();
        if forbidden.is_empty() { Ok(()) } else { Err(Fault::Addresses(forbidden)) }
    }

    /// Opens a tunnel through an HTTP proxy. The caller must speak TLS in it.
    pub async fn tunnel(&self, proxy: &Proxy, to: &Place) -> Result<Box<dyn Wire>, ProxyError> {
        let Place { host, secure, .. } = &proxy.place;
        let unusable = |error: io::Error| ProxyError::unusable(proxy, error);
        let addresses = self.network.resolve(&proxy.place, &tcp::LOOKUPS).await.map_err(unusable)?;
        let mut stream = self.network.connect(addresses).await.map_err(unusable)?;
        if *secure {
            stream = self.handshake(host, stream).await.map_err(|fault| ProxyError::unusable(proxy, fault))?;
        }
        stream.write_all(tunnel::request(proxy, to).as_bytes()).await.map_err(unusable)?;
        stream.flush().await.map_err(unusable)?;
        let mut response = tunnel::Response::new(proxy);
        let mut buffer = vec![0; 4096];
        loop {
            let read = stream.read(&mut buffer).await;
            if response.push(read.map(|length| &buffer[..length]))? {
                return Ok(stream);
            }
        }
    }

    async fn handshake(&self, host: &str, stream: impl Wire) -> Result<Box<dyn Wire>, Fault> {
        let tls = self.tls.as_ref().ok_or(Fault::Trust(Error::Nobody))?;
        let name = ServerName::try_from(host.to_owned()).map_err(|error| Fault::Certificate(error.to_string()))?;
        match tls.connect(name, stream).await {
            Ok(stream) => Ok(Box::new(LenientEof(stream))),
            Err(error) => Err(match error.get_ref().and_then(|error| error.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(problem)) => Fault::Certificate(problem.to_string()),
                _ => Fault::Tls(error),
            }),
        }
    }
}

/// Fails with the refused addresses if none is allowed.
fn filter_addresses(
    found: Vec<SocketAddr>,
    is_allowed: impl Fn(IpAddr) -> bool,
) -> Result<Vec<SocketAddr>, Vec<IpAddr>> {
    let (allowed, refused): (Vec<_>, Vec<_>) = found.into_iter().partition(|address| is_allowed(address.ip()));
    if allowed.is_empty() { Err(refused.iter().map(SocketAddr::ip).collect()) } else { Ok(allowed) }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::tests::{FakeProxy, OPEN, RESPONSE, certificate};

    /// Linux treats it as this machine, but Sprag does not count it as loopback. It needs no DNS lookup.
    const REMOTE: &str = "0.0.0.0";

    fn place(host: &str, port: u16, secure: bool) -> Place {
        Place { host: host.to_owned(), port, secure }
    }

    fn connector(proxy: &Proxy) -> Connector {
        Connector {
            tls: Some(tls::connector(&[certificate("root.pem")]).unwrap()),
            proxies: proxy.clone().into(),
            network: Arc::new(SystemNetwork),
        }
    }

    #[tokio::test]
    async fn only_an_allowed_address_is_connected_to() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let to = place("localhost", listener.local_addr().expect("it is bound").port(), false);
        let connector = Connector { tls: None, proxies: Settings::default(), network: Arc::new(SystemNetwork) };
        let refused = connector.connect(&to, |_| false).await.err().expect("no address is allowed");
        assert!(matches!(&refused, Fault::Addresses(found) if found.iter().all(IpAddr::is_loopback)), "{refused}");
        connector.connect(&to, |address| address.is_loopback()).await.expect("it is there");
        let secure = connector.connect(&Place { secure: true, ..to }, |_| true).await.err().expect("nobody is trusted");
        assert!(matches!(secure, Fault::Trust(Error::Nobody)), "{secure}");
    }

    #[tokio::test]
    async fn the_address_and_the_certificate_are_checked_behind_a_proxy() {
        for (answer, expected) in [
            (OPEN, "its certificate was rejected"),
            ("HTTP/1.1 407 Who are you\r\n\r\n", "refused the connection with HTTP 407 Proxy Authentication Required"),
        ] {
            let fake = FakeProxy::start("http", answer);
            let connector = connector(&fake.proxy);
            let to = place(REMOTE, fake.proxy.place.port, true);
            let forbidden = connector.connect(&to, |_| false).await.err().unwrap();
            assert!(matches!(forbidden, Fault::Addresses(_)), "{forbidden}");
            let error = connector.connect(&to, |_| true).await.err().unwrap().to_string();
            assert!(error.contains(expected) && !error.contains("pa^ss"), "{error}");
            assert!(fake.finish().starts_with(&format!("CONNECT {} HTTP/1.1\r\n", to.authority())));
        }
    }

    #[tokio::test]
    async fn a_tunnel_carries_tls_that_ends_without_close_notify() {
        for scheme in ["http", "https"] {
            let fake = FakeProxy::start(scheme, OPEN);
            let connector = connector(&fake.proxy);
            let tunnel = connector.tunnel(&fake.proxy, &place("localhost", 443, true)).await.unwrap();
            let mut stream = connector.handshake("localhost", tunnel).await.unwrap();
            stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
            stream.flush().await.unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            assert_eq!(response, RESPONSE);
            assert!(fake.finish().contains("\r\nProxy-Authorization: Basic bWU6cGFec3M=\r\n"));
        }
    }
}
