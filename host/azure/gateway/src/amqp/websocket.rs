//! The handshake of AMQP over WebSockets.

use std::net::IpAddr;

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, Request, StatusCode, Uri, header},
    response::{IntoResponse as _, Response},
};
use sprag_messages::WebSocketIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        handshake::server::create_response_with_body,
        protocol::{Role, WebSocketConfig},
    },
};

const PATH: &str = "/$servicebus/websocket";
/// The standard's name and Microsoft's older one.
const SUBPROTOCOLS: [&str; 2] = ["amqp", "AMQPWSB10"];
/// Bounds what an unauthenticated client can make the broker buffer. Clients send about one AMQP frame per message.
const MAX_MESSAGE: usize = 1 << 20;
const READ_BUFFER: usize = 16 << 10;

pub(super) fn is_requested<B>(request: &Request<B>) -> bool {
    request.headers().get(header::UPGRADE).is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Accepts an upgrade with status 101, or rejects it.
pub(super) fn handshake<B>(request: &Request<B>, is_tls: bool) -> Response {
    let path = percent_encoding::percent_decode_str(request.uri().path()).decode_utf8_lossy();
    if !path.trim_end_matches('/').eq_ignore_ascii_case(PATH) {
        return rejection(StatusCode::NOT_FOUND, &format!("AMQP over WebSockets is served at {PATH}"));
    }
    if !allows_origin(request.headers(), is_tls) {
        return rejection(StatusCode::FORBIDDEN, "connections from web pages are not allowed");
    }
    let headers = request.headers().get_all(header::SEC_WEBSOCKET_PROTOCOL);
    let mut offered = headers.iter().filter_map(|list| list.to_str().ok()).flat_map(|list| list.split(','));
    let Some(name) = offered.find_map(|name| SUBPROTOCOLS.into_iter().find(|known| *known == name.trim())) else {
        return rejection(StatusCode::BAD_REQUEST, "the subprotocol must be amqp or AMQPWSB10");
    };
    match create_response_with_body(request, Body::empty) {
        Ok(mut response) => {
            response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(name));
            response
        }
        Err(error) => rejection(StatusCode::BAD_REQUEST, &error.to_string()),
    }
}

/// Wraps a connection whose handshake has succeeded.
pub(super) async fn open<S: AsyncRead + AsyncWrite + Unpin>(stream: S) -> WebSocketIo<S> {
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER)
        .max_message_size(Some(MAX_MESSAGE))
        .max_frame_size(Some(MAX_MESSAGE));
    WebSocketIo::new(WebSocketStream::from_raw_socket(stream, Role::Server, Some(config)).await)
}

/// Any web page may open a WebSocket to loopback, where the emulator's public key works, so pages must be kept
/// out. The Python SDK also sends an origin: the broker's own address. Without TLS, a page can get that origin by
/// DNS rebinding, unless the address involves no DNS.
fn allows_origin(headers: &HeaderMap, is_tls: bool) -> bool {
    let Some(origin) = headers.get(header::ORIGIN) else { return true };
    let origin = Uri::try_from(origin.as_bytes()).ok();
    let Some(origin) = origin.as_ref().and_then(Uri::authority) else { return false };
    let is_literal = origin.host() == "localhost" || origin.host().trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    headers.get(header::HOST).is_some_and(|host| host == origin.as_str()) && (is_tls || is_literal)
}

fn rejection(status: StatusCode, reason: &str) -> Response {
    (status, [(header::CONNECTION, "close")], reason.to_owned()).into_response()
}
