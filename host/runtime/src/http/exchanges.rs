//! The requests that a run has started in the background. A body is read only as far as the handler asks for it.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use hyper::{Response, body::Body as _};
use tokio::sync::oneshot;
use wasmtime_wasi::runtime::{AbortOnDropJoinHandle, spawn};
use wasmtime_wasi_http::{Error, WasiBody};

use super::{
    convert::{to_error, to_head},
    pending::PendingResponse,
};
use crate::bindings::sprag::handler::http::Part;

/// A part that has this many bytes takes no further frame.
const PART_BYTES: usize = 64 << 10;

/// `limits.http_requests` bounds their number.
#[derive(Default)]
pub(super) struct Exchanges(BTreeMap<u32, Exchange>);

struct Exchange {
    response: oneshot::Receiver<Result<Response<WasiBody>, Error>>,
    /// Set once the handler has the head.
    body: Option<WasiBody>,
    /// Drives the connection.
    _task: AbortOnDropJoinHandle<()>,
}

impl Exchanges {
    pub(super) fn start(&mut self, id: u32, pending: PendingResponse) {
        let (sender, response) = oneshot::channel();
        // A send fails only if the handler has cancelled the request. The connection reports its errors to the body.
        let task = spawn(async move {
            match Box::into_pin(pending).await {
                Ok((response, worker)) => {
                    _ = sender.send(Ok(response));
                    _ = Box::into_pin(worker).await;
                }
                Err(error) => _ = sender.send(Err(error)),
            }
        });
        self.0.insert(id, Exchange { response, body: None, _task: task });
    }

    pub(super) fn cancel(&mut self, id: u32) {
        self.0.remove(&id);
    }

    pub(super) async fn wait(&mut self, ids: &[u32], timeout: Option<Duration>) -> Vec<Part> {
        // A timer of zero would still wait for its next tick.
        let may_wait = !ids.is_empty() && timeout != Some(Duration::ZERO);
        let parts = poll_fn(|context| {
            let parts = self.take_ready(ids, context);
            if parts.is_empty() && may_wait { Poll::Pending } else { Poll::Ready(parts) }
        });
        match timeout {
            Some(timeout) => tokio::time::timeout(timeout, parts).await.unwrap_or_default(),
            None => parts.await,
        }
    }

    fn take_ready(&mut self, ids: &[u32], context: &mut Context<'_>) -> Vec<Part> {
        let mut parts = Vec::new();
        for &id in ids {
            let mut part = Part { id, head: None, body: Vec::new(), is_last: false, error: None };
            let Some(exchange) = self.0.get_mut(&id) else {
                // The next call reports the other ids, so that their number cannot inflate the result.
                parts.push(Part { is_last: true, error: Some(to_error(Error::ConnectionTerminated)), ..part });
                break;
            };
            if let Poll::Ready(result) = exchange.fill(&mut part, context) {
                match result {
                    Ok(has_ended) => part.is_last = has_ended,
                    Err(error) => (part.is_last, part.error) = (true, Some(to_error(error))),
                }
            }
            if part.is_last {
                self.0.remove(&id);
            }
            if part.is_last || part.head.is_some() || !part.body.is_empty() {
                parts.push(part);
            }
        }
        parts
    }
}

impl Exchange {
    /// Moves what has arrived into the part, even if more is pending. Returns whether the response has ended.
    fn fill(&mut self, part: &mut Part, context: &mut Context<'_>) -> Poll<Result<bool, Error>> {
        let body = match &mut self.body {
            Some(body) => body,
            empty => {
                let received = ready!(Pin::new(&mut self.response).poll(context));
                let (head, body) = received.unwrap_or(Err(Error::ConnectionTerminated))?.into_parts();
                part.head = Some(to_head(&head));
                empty.insert(body)
            }
        };
        while part.body.len() < PART_BYTES {
            let Some(frame) = ready!(Pin::new(&mut *body).poll_frame(context)) else { return Poll::Ready(Ok(true)) };
            if let Some(data) = frame?.data_ref() {
                part.body.extend_from_slice(data);
            }
            if body.is_end_stream() {
                return Poll::Ready(Ok(true));
            }
        }
        Poll::Ready(Ok(false))
    }
}
