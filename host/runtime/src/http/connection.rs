//! One HTTP/1.1 client connection. It has no task of its own, so it makes progress only while its holder polls it.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    task::{Context, Poll, Waker},
    time::Duration,
};

use hyper::{
    HeaderMap, Request, Response, Version,
    body::Incoming,
    client::conn::{TrySendError, http1},
    header::AUTHORIZATION,
};
use sprag_http::connect::Wire;
use tokio::time::Instant;
use wasmtime_wasi_http::{WasiBody, io::TokioIo};

use crate::gauge::{CONNECTIONS, Usage};

/// The largest read buffer. A response's headers must fit.
const READ_AHEAD: usize = 64 << 10;
/// The default of 100 is too low for responses with many cookies.
const MAX_RESPONSE_FIELDS: usize = 2_000;
/// Node.js, Apache and Uvicorn close an idle connection after 5 s. A request that crosses the close fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// Subtracted from the timeout that a server announces.
const IDLE_MARGIN: Duration = Duration::from_secs(1);
/// Makes a handler that is never idle follow changes in DNS.
const MAX_AGE: Duration = Duration::from_secs(300);
/// These schemes authenticate the connection, so later requests on it would inherit the identity.
const CONNECTION_AUTH_SCHEMES: [&str; 3] = ["NTLM", "Negotiate", "Kerberos"];

/// Contains the request only if none of it was written.
pub(super) type SendError = Box<TrySendError<Request<WasiBody>>>;

type Driver = http1::Connection<TokioIo<Box<dyn Wire>>, WasiBody>;

pub(super) struct Connection {
    sender: http1::SendRequest<WasiBody>,
    /// `None` once the connection is closed.
    driver: Option<Box<Driver>>,
    opened_at: Instant,
    /// No request may start on the connection from then on. Each response moves it.
    expires_at: Instant,
    _usage: Usage,
}

impl Connection {
    pub(super) async fn new(wire: Box<dyn Wire>) -> hyper::Result<Self> {
        let (sender, driver) = http1::Builder::new()
            .max_buf_size(READ_AHEAD)
            .max_headers(MAX_RESPONSE_FIELDS)
            // RFC 9112, section 5.2, requires this of clients.
            .allow_obsolete_multiline_headers_in_responses(true)
            .handshake(TokioIo::new(wire))
            .await?;
        let now = Instant::now();
        Ok(Self { sender, driver: Some(Box::new(driver)), opened_at: now, expires_at: now, _usage: CONNECTIONS.add(1) })
    }

    /// Returns the response's head. Its body needs further calls of [`Self::poll`].
    ///
    /// Hyper reads before it writes, so the request stays unwritten if the server has closed an idle connection or sent
    /// unsolicited bytes on it.
    pub(super) async fn send(&mut self, request: Request<WasiBody>) -> Result<Response<Incoming>, SendError> {
        let is_private = authenticates_connection(request.headers());
        let mut pending = pin!(self.sender.try_send_request(request));
        let response = poll_fn(|context| {
            // If the connection ends, `pending` resolves with the error.
            _ = self.poll(context);
            pending.as_mut().poll(context)
        })
        .await?;
        // Hyper would downgrade the next request to HTTP/1.0, which cannot carry a body of unknown length.
        let is_reusable = !is_private && response.version() == Version::HTTP_11;
        let timeout = if is_reusable { idle_timeout(response.headers()) } else { Duration::ZERO };
        // Counted from the head, because the server's timer may start long before the handler has read the body.
        self.expires_at = (Instant::now() + timeout).min(self.opened_at + MAX_AGE);
        Ok(response)
    }

    /// Reads and writes. Ready when the connection is closed.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        // Hyper reports an error to the pending response or to its body.
        if self.driver.as_mut().is_some_and(|driver| Pin::new(driver).poll(context).is_pending()) {
            return Poll::Pending;
        }
        self.driver = None;
        Poll::Ready(())
    }

    /// Whether the request and the response are complete, and neither closed or upgraded the connection.
    pub(super) fn is_idle(&self) -> bool {
        self.sender.is_ready()
    }

    pub(super) fn is_expired(&self) -> bool {
        self.expires_at <= Instant::now()
    }

    /// Closes an idle connection, with TLS's `close_notify` if that can be written without waiting.
    pub(super) fn close(self) {
        drop(self.sender);
        if let Some(driver) = self.driver {
            _ = pin!(driver).poll(&mut Context::from_waker(Waker::noop()));
        }
    }
}

fn authenticates_connection(request: &HeaderMap) -> bool {
    request.get_all(AUTHORIZATION).iter().any(|value| {
        let scheme = value.as_bytes().trim_ascii_start().split(u8::is_ascii_whitespace).next().unwrap_or_default();
        CONNECTION_AUTH_SCHEMES.iter().any(|name| scheme.eq_ignore_ascii_case(name.as_bytes()))
    })
}

/// `Keep-Alive: timeout=N` can only shorten the timeout: a proxy with a shorter one may have forwarded the header.
fn idle_timeout(response: &HeaderMap) -> Duration {
    let values = response.get_all("keep-alive").iter().filter_map(|value| value.to_str().ok());
    values
        .flat_map(|value| value.split([',', ';']))
        .filter_map(|parameter| parameter.split_once('='))
        .filter(|(name, _)| name.trim().eq_ignore_ascii_case("timeout"))
        .filter_map(|(_, seconds)| seconds.trim().trim_matches('"').parse().ok())
        .map(|seconds| Duration::from_secs(seconds).saturating_sub(IDLE_MARGIN))
        .fold(IDLE_TIMEOUT, Duration::min)
}
