//! Opens connections, with or without TLS.

use std::{io, ops::Deref, sync::Arc, time::Duration};

use async_compat::Compat;
use async_rs::{Runtime, Tokio, util::RuntimeParts};
use lapin::{
    AsyncTcpStream, Channel, ConnectionProperties,
    protocol::constants::REPLY_SUCCESS,
    types::ShortString,
    uri::{AMQPScheme, AMQPUri},
};
use parking_lot::Mutex;
use sprag_core::backoff::Backoff;
use sprag_http::connect::Wire;
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::rustls::pki_types::ServerName;
use tracing::debug;

use crate::{
    BrokerOptions, Error, Url,
    socket::{Socket, SocketControl, SocketReactor},
};

pub(crate) const RECONNECT: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(3));
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// One virtual host of a RabbitMQ server or cluster.
#[derive(Clone)]
pub struct Broker(Arc<BrokerOptions>);

impl Broker {
    /// Fails if a CA file is unusable. The files are read again for every connection.
    pub fn new(options: BrokerOptions) -> Result<Self, sprag_http::Error> {
        if !options.ca_files.is_empty() {
            sprag_http::tls::roots(&options.ca_files)?;
        }
        Ok(Self(Arc::new(options)))
    }

    pub fn url(&self) -> Result<Url, Error> {
        (self.0.url)().map_err(|error| Error::Refused(format!("invalid url: {error}")))
    }

    /// RabbitMQ shows `purpose` in the name of the connection.
    pub(crate) async fn connect(&self, purpose: &str) -> Result<Connection, Error> {
        let url = self.url()?;
        request(self.handshake(url.0.clone(), purpose)).await.map_err(|error| {
            let text = format!("cannot connect to {url}: {error}");
            if matches!(error, Error::Refused(_)) { Error::Refused(text) } else { Error::Unavailable(text) }
        })
    }

    async fn handshake(&self, mut uri: AMQPUri, purpose: &str) -> Result<Connection, Error> {
        // Failover depends on heartbeats, so the URL cannot turn them off.
        uri.query.heartbeat = Some(u16::try_from(self.0.heartbeat.as_secs().max(1)).unwrap_or(u16::MAX));
        let (socket, control) = Socket::new(self.open_stream(&uri).await?);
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

    async fn open_stream(&self, uri: &AMQPUri) -> Result<Box<dyn Wire>, Error> {
        let unavailable = |error: io::Error| Error::Unavailable(error.to_string());
        let host = &uri.authority.host;
        let stream = TcpStream::connect((host.as_str(), uri.authority.port)).await.map_err(unavailable)?;
        stream.set_nodelay(true).map_err(unavailable)?;
        if uri.scheme == AMQPScheme::AMQP {
            return Ok(Box::new(stream));
        }
        let tls = sprag_http::tls::connector(&self.0.ca_files).map_err(|error| Error::Refused(error.to_string()))?;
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
    match timeout(REQUEST_TIMEOUT, call).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(Error::Unavailable(format!("RabbitMQ did not respond within {REQUEST_TIMEOUT:?}"))),
    }
}

pub(crate) fn short(name: &str) -> Result<ShortString, Error> {
    ShortString::try_new(name).map_err(|_| Error::Refused(format!("{name:?} is longer than 255 bytes")))
}
