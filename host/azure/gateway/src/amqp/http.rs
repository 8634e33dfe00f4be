//! Serves AMQP and HTTP on the same port. The first byte tells them apart.
//!
//! An HTTP request either upgrades to AMQP over WebSockets, or is for the administration API.

use std::{convert::Infallible, pin::pin, sync::Arc, time::Duration};

use axum::{
    Router,
    http::{HeaderValue, Request, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use hyper::{
    body::Incoming,
    server::conn::http1,
    service::{Service as _, service_fn},
    upgrade::OnUpgrade,
};
use hyper_util::{rt::TokioIo, service::TowerToHyperService};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader},
    sync::watch,
    time::{Instant, sleep_until, timeout, timeout_at},
};

use super::{context::Context, peer::Peer, socket, websocket};
use crate::{
    administration::shared_port::{self, Channel},
    listening::TLS_HANDSHAKE,
};

/// How long an authorised client may take to finish a request, or to read a response and begin the next request. It
/// exceeds the 60 s for which .NET reuses an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// Bounds the headers that an unauthenticated client can make the broker buffer.
const MAX_BUFFER: usize = 64 << 10;

/// When an HTTP connection is closed, whether it is reading or writing.
struct Deadline {
    /// Applies until a request has been authorised, so that a client without a key cannot hold a connection slot.
    handshake: Instant,
    /// `None` until a request has been authorised.
    last_activity: Mutex<Option<Instant>>,
}

impl Deadline {
    fn at(&self) -> Instant {
        self.last_activity.lock().map_or(self.handshake, |at| at + IDLE_TIMEOUT)
    }

    fn record_request(&self) {
        if let Some(at) = &mut *self.last_activity.lock() {
            *at = Instant::now();
        }
    }

    fn record_authorised_response(&self) {
        *self.last_activity.lock() = Some(Instant::now());
    }

    async fn wait(&self) {
        while Instant::now() < self.at() {
            sleep_until(self.at()).await;
        }
    }
}

/// An accepted connection.
pub(super) struct Client {
    pub(super) context: Arc<Context>,
    /// `None` for a stream that came from no listener.
    pub(super) channel: Option<Channel>,
    /// False if the broker is at its connection limit.
    pub(super) is_admitted: bool,
    pub(super) stop: watch::Receiver<bool>,
}

impl Client {
    /// Serves the connection until it ends.
    pub(super) async fn serve(self, stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
        // Reads that are larger than this buffer bypass it.
        let mut stream = BufReader::with_capacity(1, stream);
        let mut peer = self.peer();
        let deadline = peer.amqp().poll_timeout().map_or_else(|| Instant::now() + TLS_HANDSHAKE, Instant::from_std);
        let mut stopping = self.stop.clone();
        let is_http = tokio::select! {
            // AMQP begins with an A, and none of HTTP's standard methods does.
            first = timeout_at(deadline, stream.fill_buf()) => matches!(first, Ok(Ok([b'B'..=b'Z']))),
            _ = stopping.changed() => return,
        };
        if !is_http {
            return Box::pin(socket::run(stream, peer, self.stop)).await;
        }
        drop(peer);
        match Box::pin(self.serve_http(stream, deadline)).await {
            Ok(Some(upgraded)) => {
                let stream = websocket::open(TokioIo::new(upgraded)).await;
                Box::pin(socket::run(stream, self.peer(), self.stop)).await;
            }
            Ok(None) => {}
            Err(error) => tracing::debug!(%error, "an HTTP connection to an AMQP port failed"),
        }
    }

    fn peer(&self) -> Peer {
        Peer::new(Arc::clone(&self.context), self.is_admitted)
    }

    /// Answers requests until the connection ends, or is upgraded to a WebSocket.
    async fn serve_http(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        handshake_deadline: Instant,
    ) -> hyper::Result<Option<hyper::upgrade::Upgraded>> {
        let router = shared_port::router_for(self.context.administration.as_ref(), self.channel);
        let upgrade = Mutex::new(None);
        let deadline = Deadline { handshake: handshake_deadline, last_activity: Mutex::new(None) };
        let service = service_fn(|request| async {
            Ok::<_, Infallible>(self.answer(request, &router, &upgrade, &deadline).await)
        });
        let mut builder = http1::Builder::new();
        builder.header_read_timeout(None).max_buf_size(MAX_BUFFER);
        let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service).with_upgrades());
        let mut stop = self.stop.clone();
        tokio::select! {
            ended = &mut connection => ended?,
            () = deadline.wait() => {
                tracing::debug!("an HTTP connection to an AMQP port timed out");
                return Ok(None);
            }
            _ = stop.changed() => {
                connection.as_mut().graceful_shutdown();
                // Like an AMQP connection, a request is cut off when the grace period ends.
                return timeout(self.context.config.stop_grace, connection).await.unwrap_or(Ok(())).map(|()| None);
            }
        }
        let upgrade = upgrade.lock().take();
        match upgrade {
            Some(upgrade) => upgrade.await.map(Some),
            None => Ok(None),
        }
    }

    async fn answer(
        &self,
        mut request: Request<Incoming>,
        router: &Router,
        upgrade: &Mutex<Option<OnUpgrade>>,
        deadline: &Deadline,
    ) -> Response {
        deadline.record_request();
        if websocket::is_requested(&request) {
            let response = websocket::handshake(&request, self.channel.is_some_and(|channel| channel.is_tls));
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                *upgrade.lock() = Some(hyper::upgrade::on(&mut request));
            }
            return response;
        }
        if !self.is_admitted {
            let text = "the broker has reached its connection limit: close some";
            return (StatusCode::SERVICE_UNAVAILABLE, [(header::CONNECTION, "close")], text).into_response();
        }
        let Ok(mut response) = TowerToHyperService::new(router.clone()).call(request).await;
        // The API checks the port, the host name and the key before anything else.
        if let StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::MISDIRECTED_REQUEST = response.status() {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        } else {
            deadline.record_authorised_response();
        }
        response
    }
}
