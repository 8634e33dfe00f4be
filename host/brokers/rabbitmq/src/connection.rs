//! Opens connections, with or without TLS.

use std::{io, net::SocketAddr, ops::Deref, sync::Arc, time::Duration};

use async_compat::Compat;
use async_rs::{Runtime, Tokio, util::RuntimeParts};
use lapin::{
    AsyncTcpStream, Channel, ConnectionProperties,
    protocol::constants::REPLY_SUCCESS,
    types::ShortString,
    uri::{AMQPScheme, AMQPUri},
};
use parking_lot::Mutex;
use sprag_http::connect::Wire;
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};
use tokio_rustls::rustls::pki_types::ServerName;
use tracing::debug;

use crate::{
    BrokerOptions, Error, Url,
    options::host_and_port,
    socket::{Socket, SocketControl, SocketReactor},
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// For the whole handshake with one of several addresses, unless the URL has `connection_timeout`.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// One virtual host of a RabbitMQ server or cluster.
#[derive(Clone)]
pub struct Broker {
    options: Arc<BrokerOptions>,
    /// The host in the URL that last accepted a connection, and which of its addresses did.
    last_good: Arc<Mutex<Option<(String, SocketAddr)>>>,
}

impl Broker {
    /// Fails if a CA file is unusable. The files are read again for every connection.
    pub fn new(options: BrokerOptions) -> Result<Self, sprag_http::Error> {
        if !options.ca_files.is_empty() {
            sprag_http::tls::roots(&options.ca_files)?;
        }
        Ok(Self { options: Arc::new(options), last_good: Arc::default() })
    }

    pub fn url(&self) -> Result<Url, Error> {
        (self.options.url)().map_err(|error| Error::Refused(format!("invalid url: {error}")))
    }

    pub(crate) fn heartbeat(&self) -> Duration {
        self.options.heartbeat
    }

    /// Tries each address of each host, the last good one first. RabbitMQ shows `purpose` in the connection's name.
    pub(crate) async fn connect(&self, purpose: &str) -> Result<Connection, Error> {
        let url = self.url()?;
        let (good_host, good_address) = self.last_good.lock().clone().unzip();
        let mut hosts: Vec<_> = url.0.iter().map(|uri| (host_and_port(uri), uri)).collect();
        hosts.sort_by_key(|(host, _)| Some(host) != good_host.as_ref());
        let mut failures = Vec::new();
        for (host, uri) in &hosts {
            let limit = |has_alternative| {
                let default = if has_alternative { FAILOVER_TIMEOUT } else { REQUEST_TIMEOUT };
                uri.query.connection_timeout.map_or(default, Duration::from_millis)
            };
            let mut addresses = within(limit(hosts.len() > 1), resolve(uri)).await.unwrap_or_else(|error| {
                failures.push((host.clone(), error));
                Vec::new()
            });
            addresses.sort_by_key(|address| Some(*address) != good_address);
            let limit = limit(hosts.len() > 1 || addresses.len() > 1);
            for address in addresses {
                match within(limit, self.handshake((*uri).clone(), address, purpose)).await {
                    Ok(connection) => {
                        *self.last_good.lock() = Some((host.clone(), address));
                        return Ok(connection);
                    }
                    Err(error) => {
                        debug!(%address, %error, "cannot connect to a RabbitMQ node");
                        failures.push((address.to_string(), error));
                    }
                }
            }
        }
        // DNS varies the order of addresses, and the status is logged whenever its text changes.
        failures.sort_by(|left, right| left.0.cmp(&right.0));
        let reasons: Vec<_> = match &failures[..] {
            [(_, error)] => vec![error.to_string()],
            all => all.iter().map(|(address, error)| format!("{address}: {error}")).collect(),
        };
        let text = format!("cannot connect to {url}: {}", reasons.join("; "));
        let is_refused = failures.iter().any(|(_, error)| matches!(error, Error::Refused(_)));
        Err(if is_refused { Error::Refused(text) } else { Error::Unavailable(text) })
    }

    async fn handshake(&self, mut uri: AMQPUri, address: SocketAddr, purpose: &str) -> Result<Connection, Error> {
        // Failover depends on heartbeats, so the URL cannot turn them off.
        uri.query.heartbeat = Some(u16::try_from(self.heartbeat().as_secs().max(1)).unwrap_or(u16::MAX));
        let (socket, control) = Socket::new(self.open_stream(&uri, address).await?);
        let guard = AbortOnDrop(control);
        let socket = Mutex::new(Some(socket));
        let take_socket = move |_, _| {
            let stream = socket.lock().take().map(|socket| AsyncTcpStream::Plain(Compat::new(socket)));
            std::future::ready(stream.ok_or_else(|| io::Error::from(io::ErrorKind::ConnectionAborted).into()))
        };
        let runtime = Runtime::new(RuntimeParts::new(Tokio::current(), SocketReactor(Tokio::current())));
        let properties = ConnectionProperties::default().with_connection_name(format!("sprag {purpose}").into());
        Ok(Connection { inner: lapin::Connection::connector(uri, runtime, take_socket, properties).await?, guard })
    }

    async fn open_stream(&self, uri: &AMQPUri, address: SocketAddr) -> Result<Box<dyn Wire>, Error> {
        let unavailable = |error: io::Error| Error::Unavailable(error.to_string());
        let host = &uri.authority.host;
        let stream = TcpStream::connect(address).await.map_err(unavailable)?;
        stream.set_nodelay(true).map_err(unavailable)?;
        if uri.scheme == AMQPScheme::AMQP {
            return Ok(Box::new(stream));
        }
        let tls =
            sprag_http::tls::connector(&self.options.ca_files).map_err(|error| Error::Refused(error.to_string()))?;
        let name = ServerName::try_from(host.clone()).map_err(|error| Error::Refused(error.to_string()))?;
        match tls.connect(name, stream).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Err(Error::Refused(format!("the TLS handshake failed: {error}; check the port and `ca_files`")))
            }
            Err(error) => Err(unavailable(error)),
        }
    }
}

async fn resolve(uri: &AMQPUri) -> Result<Vec<SocketAddr>, Error> {
    let found = lookup_host((uri.authority.host.as_str(), uri.authority.port)).await;
    found.map(Iterator::collect).map_err(|error| Error::Unavailable(error.to_string()))
}

struct AbortOnDrop(Arc<SocketControl>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Dropping it closes the socket at once, even if the broker does not respond.
pub(crate) struct Connection {
    guard: AbortOnDrop,
    inner: lapin::Connection,
}

impl Deref for Connection {
    type Target = lapin::Connection;

    fn deref(&self) -> &lapin::Connection {
        &self.inner
    }
}

impl Connection {
    pub(crate) fn socket(&self) -> &SocketControl {
        &self.guard.0
    }

    pub(crate) fn ensure_connected(&self) -> Result<(), Error> {
        if self.status().connected() { Ok(()) } else { Err(Error::connection_lost()) }
    }

    /// RabbitMQ closes a channel on any error, so each request that may be refused takes a new one.
    pub(crate) async fn channel(&self) -> Result<Channel, Error> {
        request(self.create_channel()).await
    }

    pub(crate) async fn shut_down(&self) {
        let result = timeout(CLOSE_TIMEOUT, self.close(REPLY_SUCCESS, "OK".into())).await;
        if !matches!(result, Ok(Ok(()))) {
            debug!(?result, "the RabbitMQ connection did not close cleanly");
        }
        self.socket().abort();
    }
}

/// Adds a timeout. Heartbeats continue while a queue without a quorum leaves requests unanswered.
pub(crate) async fn request<T, E: Into<Error>>(call: impl Future<Output = Result<T, E>>) -> Result<T, Error> {
    within(REQUEST_TIMEOUT, call).await
}

async fn within<T, E: Into<Error>>(limit: Duration, call: impl Future<Output = Result<T, E>>) -> Result<T, Error> {
    match timeout(limit, call).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(Error::Unavailable(format!("RabbitMQ did not respond within {limit:?}"))),
    }
}

pub(crate) fn short(name: &str) -> Result<ShortString, Error> {
    ShortString::try_new(name).map_err(|_| Error::Refused(format!("{name:?} is longer than 255 bytes")))
}
