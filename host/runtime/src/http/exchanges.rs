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
    /// Drives the connection, unless the run's own task does.
    task: Option<AbortOnDropJoinHandle<()>>,
}

impl Exchanges {
    pub(super) fn start(&mut self, id: u32, pending: PendingResponse) {
        let (mut exchange, driver) = Exchange::new(pending);
        exchange.task = Some(spawn(driver));
        self.0.insert(id, exchange);
    }

    /// Drives the connection in the run's own task, so a response that arrives in one part needs no other.
    pub(super) async fn start_and_wait(
        &mut self,
        id: u32,
        pending: PendingResponse,
        timeout: Duration,
    ) -> Option<Part> {
        self.cancel(id);
        let (mut exchange, driver) = Exchange::new(pending);
        let mut driver = Some(Box::pin(driver));
        let mut part = empty_part(id);
        let arrival = poll_fn(|context| {
            // The connection passes on one frame at a time, and a chunked body's end is a further one.
            loop {
                driver.take_if(|driver| driver.as_mut().poll(context).is_ready());
                let received = part.body.len();
                exchange.add_to(&mut part, context);
                if part.is_last || part.body.len() == received {
                    return if has_news(&part) { Poll::Ready(()) } else { Poll::Pending };
                }
            }
        });
        let has_arrived = tokio::time::timeout(timeout, arrival).await.is_ok();
        if !part.is_last {
            exchange.task = driver.map(spawn);
            self.0.insert(id, exchange);
        }
        has_arrived.then_some(part)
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
            let mut part = empty_part(id);
            let Some(exchange) = self.0.get_mut(&id) else {
                // The next call reports the other ids, so that their number cannot inflate the result.
                parts.push(Part { is_last: true, error: Some(to_error(Error::ConnectionTerminated)), ..part });
                break;
            };
            exchange.add_to(&mut part, context);
            if part.is_last {
                self.0.remove(&id);
            }
            if has_news(&part) {
                parts.push(part);
            }
        }
        parts
    }
}

pub(super) fn empty_part(id: u32) -> Part {
    Part { id, head: None, body: Vec::new(), is_last: false, error: None }
}

fn has_news(part: &Part) -> bool {
    part.is_last || part.head.is_some() || !part.body.is_empty()
}

impl Exchange {
    /// Also returns the future that sends the request and drives its connection.
    fn new(pending: PendingResponse) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (sender, response) = oneshot::channel();
        // A send fails only if the handler has cancelled the request. The connection reports its errors to the body.
        let driver = async move {
            match Box::into_pin(pending).await {
                Ok((response, worker)) => {
                    _ = sender.send(Ok(response));
                    _ = Box::into_pin(worker).await;
                }
                Err(error) => _ = sender.send(Err(error)),
            }
        };
        (Self { response, body: None, task: None }, driver)
    }

    fn add_to(&mut self, part: &mut Part, context: &mut Context<'_>) {
        match self.fill(part, context) {
            Poll::Ready(Ok(has_ended)) => part.is_last = has_ended,
            Poll::Ready(Err(error)) => (part.is_last, part.error) = (true, Some(to_error(error))),
            Poll::Pending => {}
        }
    }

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
