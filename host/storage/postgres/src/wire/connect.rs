//! Opens a connection whose stream can be borrowed.
//!
//! The driver lets only a TLS connector wrap its socket. It is therefore configured for direct TLS, in which it calls
//! the connector at once, and the connector negotiates the configured `sslmode`.

use std::{convert::Infallible, error::Error, io};

use bytes::BytesMut;
use futures_util::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_postgres::{
    AsyncMessage, Client, Config, Connection, Socket,
    config::{SslMode, SslNegotiation},
    tls::{MakeTlsConnect, TlsConnect, TlsStream as _},
};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::{
    startup::WithTimeZone,
    stream::{DriverStream, Stream, Wire},
};

#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error(transparent)]
    Driver(#[from] tokio_postgres::Error),
    #[error("error connecting to server")]
    UnixSocket(#[from] io::Error),
}

pub(crate) struct Connected {
    pub(crate) client: Client,
    pub(crate) wire: Wire,
    /// Polling it drives the connection.
    pub(crate) messages: BoxStream<'static, Result<AsyncMessage, tokio_postgres::Error>>,
}

impl Connected {
    fn new<S: Stream + 'static>((client, mut connection): (Client, Connection<S, DriverStream>), wire: Wire) -> Self {
        Self { client, wire, messages: stream::poll_fn(move |context| connection.poll_message(context)).boxed() }
    }
}

/// `config` must name one address.
pub(crate) async fn connect(
    config: &Config,
    time_zone: Option<String>,
    tls: MakeRustlsConnect,
) -> Result<Connected, ConnectError> {
    let wire = Wire::default();
    let connector = Connector {
        tls,
        mode: config.get_ssl_mode(),
        negotiation: config.get_ssl_negotiation(),
        host: String::new(),
        time_zone,
        wire: wire.clone(),
    };
    let mut config = config.clone();
    config.ssl_mode(SslMode::Require).ssl_negotiation(SslNegotiation::Direct);
    // The driver does not pass a socket without a host name to a connector.
    #[cfg(unix)]
    if let ([tokio_postgres::config::Host::Unix(directory)], [port]) = (config.get_hosts(), config.get_ports()) {
        let socket = tokio::net::UnixStream::connect(directory.join(format!(".s.PGSQL.{port}"))).await?;
        return Ok(Connected::new(config.connect_raw(socket, connector).await?, wire));
    }
    Ok(Connected::new(config.connect(connector).await?, wire))
}

#[derive(Clone)]
struct Connector {
    tls: MakeRustlsConnect,
    mode: SslMode,
    negotiation: SslNegotiation,
    host: String,
    time_zone: Option<String>,
    wire: Wire,
}

type BoxError = Box<dyn Error + Send + Sync>;

impl Connector {
    async fn open(mut self, mut socket: Box<dyn Stream>) -> Result<DriverStream, BoxError> {
        if !self.negotiate_tls(&mut socket).await? {
            return Ok(DriverStream::new(self.wire, Box::new(WithTimeZone::new(socket, self.time_zone)), None));
        }
        let tls = MakeTlsConnect::<Socket>::make_tls_connect(&mut self.tls, &self.host)?;
        let handshake: BoxFuture<'static, _> = Box::pin(tls.connect(socket));
        let stream = handshake.await?;
        let channel_binding = stream.channel_binding();
        let stream = WithTimeZone::new(Box::new(stream), self.time_zone);
        Ok(DriverStream::new(self.wire, Box::new(stream), Some(channel_binding)))
    }

    /// Returns whether a TLS handshake follows.
    async fn negotiate_tls(&self, socket: &mut Box<dyn Stream>) -> Result<bool, BoxError> {
        if self.mode == SslMode::Disable {
            return Ok(false);
        }
        if self.negotiation == SslNegotiation::Direct {
            return Ok(true);
        }
        let mut request = BytesMut::new();
        frontend::ssl_request(&mut request);
        socket.write_all(&request).await?;
        match socket.read_u8().await? {
            b'S' => Ok(true),
            _ if self.mode == SslMode::Prefer => Ok(false),
            _ => Err("server does not support TLS".into()),
        }
    }
}

impl MakeTlsConnect<Socket> for Connector {
    type Stream = DriverStream;
    type TlsConnect = Self;
    type Error = Infallible;

    fn make_tls_connect(&mut self, host: &str) -> Result<Self, Infallible> {
        Ok(Self { host: host.to_owned(), ..self.clone() })
    }
}

impl<S: Stream + 'static> TlsConnect<S> for Connector {
    type Stream = DriverStream;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<DriverStream, BoxError>>;

    fn connect(self, socket: S) -> Self::Future {
        Box::pin(self.open(Box::new(socket)))
    }
}
