//! PRELOGIN and TLS on the server's side, after MS-TDS 2.2.6.5. Shares no code with the store.

use std::{io, sync::Arc};

use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{ServerConfig, ServerConnection},
    server::TlsStream,
};

use super::{
    Shared,
    protocol::{LOGIN, Login, packet, read_login, read_message, write_message},
};

const PRELOGIN: u8 = 0x12;
const TLS_RECORD: u8 = 0x16;
const ENCRYPTION: u8 = 1;
const FEDAUTH_REQUIRED: u8 = 6;
const OFF: u8 = 0;
const ON: u8 = 1;
const NOT_SUPPORTED: u8 = 2;
const REQUIRED: u8 = 3;

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for S {}

/// How the fake treats new connections.
#[derive(Debug, Clone, Default)]
pub struct LoginPolicy {
    pub force_encryption: bool,
    /// Routes clients to this server name and port.
    pub redirect: Option<(String, u16)>,
    /// Rejects logins with this error number.
    pub error: Option<u32>,
    /// Accepts this access token instead of the password.
    pub token: Option<String>,
}

/// The encrypted part of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encryption {
    None,
    Login,
    Session,
    Strict,
}

pub(super) async fn accept(mut tcp: TcpStream, shared: &Shared, forced: bool) -> io::Result<(Box<dyn Stream>, Login)> {
    let mut first = [0];
    tcp.peek(&mut first).await?;
    if let (Some(config), [TLS_RECORD]) = (&shared.tls, first) {
        let mut tls = TlsAcceptor::from(Arc::clone(config)).accept(tcp).await?;
        tls.get_ref().1.alpn_protocol().ok_or_else(|| io::Error::other("TDS 8.0 needs ALPN"))?;
        prelogin(&mut tls, |_| NOT_SUPPORTED).await?;
        return login(&mut tls, shared, Encryption::Strict).await.map(|login| (Box::new(tls) as _, login));
    }
    let negotiate = |requested| match requested {
        _ if shared.tls.is_none() => NOT_SUPPORTED,
        ON | REQUIRED => ON,
        _ if forced => REQUIRED,
        other => other,
    };
    match (prelogin(&mut tcp, negotiate).await?, &shared.tls) {
        (NOT_SUPPORTED, _) | (_, None) => {
            login(&mut tcp, shared, Encryption::None).await.map(|login| (Box::new(tcp) as _, login))
        }
        (OFF, Some(config)) => {
            let mut tls = handshake(tcp, config).await?;
            login(&mut tls, shared, Encryption::Login).await.map(|login| (Box::new(tls.into_inner().0) as _, login))
        }
        (_, Some(config)) => {
            let mut tls = handshake(tcp, config).await?;
            login(&mut tls, shared, Encryption::Session).await.map(|login| (Box::new(tls) as _, login))
        }
    }
}

async fn expect(stream: &mut impl Stream, kind: u8) -> io::Result<Vec<u8>> {
    let (found, body) = read_message(stream).await?;
    (found == kind).then_some(body).ok_or_else(|| io::Error::other("unexpected message type"))
}

async fn prelogin(stream: &mut impl Stream, negotiate: impl FnOnce(u8) -> u8) -> io::Result<u8> {
    let body = expect(stream, PRELOGIN).await?;
    let option = |token| {
        let entry = body.chunks_exact(5).take_while(|entry| entry[0] != 0xff).find(|entry| entry[0] == token)?;
        body.get(usize::from(u16::from_be_bytes([entry[1], entry[2]]))).copied()
    };
    let encryption = negotiate(option(ENCRYPTION).ok_or_else(|| io::Error::other("no encryption option"))?);
    // Token, offset and length of each option; then the version and the two values.
    let options = [[0, 0, 16, 0, 6], [ENCRYPTION, 0, 22, 0, 1], [FEDAUTH_REQUIRED, 0, 23, 0, 1]];
    let values = [0xff, 14, 0, 0, 0, 0, 0, encryption, option(FEDAUTH_REQUIRED).unwrap_or(0)];
    write_message(stream, &[options.as_flattened(), &values].concat()).await?;
    Ok(encryption)
}

/// Requires a full TLS 1.2 handshake in exactly two client messages, as Microsoft's drivers send it.
async fn handshake(mut tcp: TcpStream, config: &Arc<ServerConfig>) -> io::Result<TlsStream<TcpStream>> {
    let mut tls = ServerConnection::new(Arc::clone(config)).map_err(io::Error::other)?;
    for _ in 0..2 {
        tls.read_tls(&mut expect(&mut tcp, PRELOGIN).await?.as_slice())?;
        tls.process_new_packets().map_err(io::Error::other)?;
        let mut flight = Vec::new();
        if tls.write_tls(&mut flight)? == 0 {
            return Err(io::Error::other("the client split a TLS flight or resumed a session"));
        }
        tcp.write_all(&packet(PRELOGIN, &flight)).await?;
    }
    TlsAcceptor::from(Arc::clone(config)).accept_with(tcp, |connection| *connection = tls).await
}

async fn login(stream: &mut impl Stream, shared: &Shared, encryption: Encryption) -> io::Result<Login> {
    let login = read_login(&expect(stream, LOGIN).await?).map_err(io::Error::other)?;
    shared.planned.lock().last_login = Some((login.server.clone(), encryption));
    Ok(login)
}
