//! Serves AMQP and AMQP over WebSockets on the same port. The first byte tells them apart.

use std::net::IpAddr;

use sprag_messages::WebSocketIo;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader},
    sync::watch,
    time::{Instant, timeout_at},
};
use tokio_tungstenite::{
    accept_hdr_async_with_config,
    tungstenite::{
        handshake::server::{Callback, ErrorResponse, Request, Response},
        http::{HeaderValue, StatusCode, Uri, header},
        protocol::WebSocketConfig,
    },
};

use super::{peer::Peer, socket};
use crate::listening::TLS_HANDSHAKE;

const PATH: &str = "/$servicebus/websocket";
/// The standard's name and Microsoft's older one.
const SUBPROTOCOLS: [&str; 2] = ["amqp", "AMQPWSB10"];
/// Bounds what an unauthenticated client can make the broker buffer. Clients send about one AMQP frame per message.
const MAX_MESSAGE: usize = 1 << 20;
const READ_BUFFER: usize = 16 << 10;

/// Serves one connection until it ends.
pub(super) async fn serve<S>(stream: S, is_tls: bool, mut peer: Peer, stop: watch::Receiver<bool>)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    // Reads that are larger than this buffer bypass it.
    let mut stream = BufReader::with_capacity(1, stream);
    let deadline = peer.amqp().poll_timeout().map_or_else(|| Instant::now() + TLS_HANDSHAKE, Instant::from_std);
    let mut stopping = stop.clone();
    let is_http = tokio::select! {
        first = timeout_at(deadline, stream.fill_buf()) => matches!(first, Ok(Ok(b"G"))),
        _ = stopping.changed() => return,
    };
    if !is_http {
        return Box::pin(socket::run(stream, peer, stop)).await;
    }
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER)
        .max_message_size(Some(MAX_MESSAGE))
        .max_frame_size(Some(MAX_MESSAGE));
    let handshake = Box::pin(accept_hdr_async_with_config(stream, Upgrade { is_tls }, Some(config)));
    let upgraded = tokio::select! {
        upgraded = timeout_at(deadline, handshake) => upgraded,
        _ = stopping.changed() => return,
    };
    match upgraded {
        Ok(Ok(stream)) => Box::pin(socket::run(WebSocketIo::new(stream), peer, stop)).await,
        Ok(Err(error)) => tracing::debug!(%error, "WebSocket handshake failed"),
        Err(_) => tracing::debug!("WebSocket handshake timed out"),
    }
}

struct Upgrade {
    is_tls: bool,
}

impl Upgrade {
    /// Any web page may open a WebSocket to loopback, where the emulator's public key works, so pages must be kept
    /// out. The Python SDK also sends an origin: the broker's own address. Without TLS, a page can get that origin by
    /// DNS rebinding, unless the address involves no DNS.
    fn allows_origin(&self, request: &Request) -> bool {
        let Some(origin) = request.headers().get(header::ORIGIN) else { return true };
        let origin = Uri::try_from(origin.as_bytes()).ok();
        let Some(origin) = origin.as_ref().and_then(Uri::authority) else { return false };
        let is_literal =
            origin.host() == "localhost" || origin.host().trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        request.headers().get(header::HOST).is_some_and(|host| host == origin.as_str()) && (self.is_tls || is_literal)
    }
}

impl Callback for Upgrade {
    fn on_request(self, request: &Request, mut response: Response) -> Result<Response, ErrorResponse> {
        let path = percent_encoding::percent_decode_str(request.uri().path()).decode_utf8_lossy();
        if !path.trim_end_matches('/').eq_ignore_ascii_case(PATH) {
            return Err(rejection(StatusCode::NOT_FOUND, &format!("AMQP over WebSockets is served at {PATH}")));
        }
        if !self.allows_origin(request) {
            return Err(rejection(StatusCode::FORBIDDEN, "connections from web pages are not allowed"));
        }
        let headers = request.headers().get_all(header::SEC_WEBSOCKET_PROTOCOL);
        let mut offered = headers.iter().filter_map(|list| list.to_str().ok()).flat_map(|list| list.split(','));
        let Some(name) = offered.find_map(|name| SUBPROTOCOLS.into_iter().find(|known| *known == name.trim())) else {
            return Err(rejection(StatusCode::BAD_REQUEST, "the subprotocol must be amqp or AMQPWSB10"));
        };
        response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(name));
        Ok(response)
    }
}

fn rejection(status: StatusCode, reason: &str) -> ErrorResponse {
    let mut response = ErrorResponse::new(Some(reason.to_owned()));
    *response.status_mut() = status;
    response
}
