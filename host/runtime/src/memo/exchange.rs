//! One request and its response, copied as they stream past. Of the request's body, only a digest is kept.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::{
    HeaderMap, Method, Response, Uri,
    body::{Body, Frame, SizeHint},
    header::CONTENT_LENGTH,
    http::{request, response},
};
use parking_lot::Mutex;
use ring::digest::{self, SHA256};
use tokio::time::{Sleep, sleep, timeout};
use wasmtime_wasi_http::{Error, WasiBody};

use crate::recording::HttpRefusal;

/// A handler may wait for the response before it ends its body. Such a request cannot be compared, and is sent again.
const FRAME_WAIT: Duration = Duration::from_secs(2);
/// A client reads ahead of its handler, so the end of a partly read body is no error unless the handler waits for more.
const CUTOFF_WAIT: Duration = Duration::from_secs(1);
const FRAME_BYTES: usize = 16 << 10;

type FrameResult = Result<Frame<Bytes>, Error>;
/// [`Error`] cannot be cloned.
type ErrorFactory = Box<dyn Fn() -> Error + Send>;

#[derive(PartialEq)]
pub(super) struct RequestHead {
    method: Method,
    uri: Uri,
    headers: HeaderMap,
}

impl RequestHead {
    pub(super) fn of(parts: &request::Parts) -> Self {
        let mut headers = parts.headers.clone();
        // A repeat can have another span.
        headers.remove("traceparent");
        Self { method: parts.method.clone(), uri: parts.uri.clone(), headers }
    }
}

#[derive(PartialEq)]
pub(super) struct BodyDigest {
    pub(super) length: usize,
    hash: Vec<u8>,
}

#[derive(Clone)]
struct BodyHasher {
    length: usize,
    context: digest::Context,
}

impl BodyHasher {
    fn new() -> Self {
        Self { length: 0, context: digest::Context::new(&SHA256) }
    }

    fn add(&mut self, frame: &Frame<Bytes>) {
        if let Some(data) = frame.data_ref() {
            self.length += data.len();
            self.context.update(data);
        }
    }

    fn finish(self) -> BodyDigest {
        BodyDigest { length: self.length, hash: self.context.finish().as_ref().to_vec() }
    }
}

pub(crate) struct Exchange {
    head: RequestHead,
    sent: Mutex<BodyHasher>,
    received: Mutex<Received>,
    refusal: Mutex<Option<Arc<OnceLock<HttpRefusal>>>>,
    /// The bytes that the run's responses may still take.
    budget: Arc<Mutex<usize>>,
}

#[derive(Default)]
struct Received {
    /// `None` without a response, or if its body is over the budget.
    head: Option<Result<response::Parts, ErrorFactory>>,
    body: Vec<u8>,
    trailers: Option<HeaderMap>,
    is_complete: bool,
    is_being_read: bool,
    is_over_budget: bool,
    /// The latest cancellation by the handler, counted from the start of its run.
    cancelled_after: Option<Duration>,
}

impl Exchange {
    pub(super) fn new(head: RequestHead, budget: Arc<Mutex<usize>>) -> Arc<Self> {
        Arc::new(Self {
            head,
            sent: Mutex::new(BodyHasher::new()),
            received: Mutex::default(),
            refusal: Mutex::default(),
            budget,
        })
    }

    /// `None` unless the request had this head, and its response has not been discarded.
    pub(super) fn sent_body(&self, head: &RequestHead) -> Option<BodyDigest> {
        (self.head == *head && !self.received.lock().is_over_budget).then(|| self.sent.lock().clone().finish())
    }

    pub(super) fn has_result(&self) -> bool {
        self.received.lock().head.is_some()
    }

    pub(crate) fn cancelled_after(&self) -> Option<Duration> {
        self.received.lock().cancelled_after
    }

    /// The handler has stopped waiting. That is a cancellation unless the request has a result.
    pub(crate) fn end_wait(&self, run_age: Duration) {
        let mut received = self.received.lock();
        received.cancelled_after = received.cancelled_after.max(Some(run_age));
    }

    pub(super) fn is_repeatable(&self) -> bool {
        let received = self.received.lock();
        !received.is_over_budget && (received.is_complete || !received.is_being_read)
    }

    pub(super) fn record_request(self: &Arc<Self>, body: WasiBody) -> WasiBody {
        RequestTee { body, exchange: Arc::clone(self) }.boxed_unsync()
    }

    pub(crate) fn record_response(self: Arc<Self>, response: Response<WasiBody>) -> Response<WasiBody> {
        let (head, body) = response.into_parts();
        *self.received.lock() = Received {
            head: Some(Ok(head.clone())),
            is_complete: body.is_end_stream(),
            is_being_read: true,
            ..Received::default()
        };
        Response::from_parts(head, ResponseTee { body, exchange: self }.boxed_unsync())
    }

    /// A request that has failed may still have reached the server.
    pub(crate) fn record_error(&self, error: impl Fn() -> Error + Send + 'static) {
        self.received.lock().head = Some(Err(Box::new(error)));
    }

    /// `cause` is set if the host refuses the request or its response.
    pub(crate) fn track_refusal(&self, cause: Arc<OnceLock<HttpRefusal>>) {
        *self.refusal.lock() = Some(cause);
    }

    pub(crate) fn refusal(&self) -> Option<HttpRefusal> {
        self.refusal.lock().as_ref()?.get().cloned()
    }

    /// `rest` follows the part of the body that the earlier run has read.
    pub(crate) fn replay(&self, rest: Option<WasiBody>) -> Result<Response<WasiBody>, Error> {
        let received = self.received.lock();
        let head = received.head.as_ref().ok_or(Error::ConnectionTerminated)?.as_ref().map_err(|error| error())?;
        let data = received.body.chunks(FRAME_BYTES).map(|chunk| Frame::data(Bytes::copy_from_slice(chunk)));
        let frames = data.chain(received.trailers.clone().map(Frame::trailers)).map(Ok).collect();
        let rest = rest.or_else(|| (!received.is_complete).then(|| Cutoff(None).boxed_unsync()));
        let body = Buffered { frames, rest, size: SizeHint::default() };
        Ok(Response::from_parts(head.clone(), body.boxed_unsync()))
    }

    fn keep(&self, frame: &Frame<Bytes>) {
        let mut received = self.received.lock();
        received.trailers = frame.trailers_ref().cloned();
        received.is_complete |= frame.is_trailers();
        let Some(data) = frame.data_ref().filter(|_| received.head.is_some()) else { return };
        let mut budget = self.budget.lock();
        if let Some(left) = budget.checked_sub(data.len()) {
            *budget = left;
            received.body.extend_from_slice(data);
        } else {
            *budget += std::mem::take(&mut *received).body.len();
            received.is_over_budget = true;
        }
    }
}

/// Returns an equivalent body, with its digest if it ends within `limit` bytes.
pub(super) async fn read_ahead(mut body: WasiBody, head: &RequestHead, limit: usize) -> (WasiBody, Option<BodyDigest>) {
    let declared: Option<usize> = head.headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
    let mut buffered = Buffered { frames: VecDeque::new(), rest: None, size: body.size_hint() };
    let mut hasher = BodyHasher::new();
    while hasher.length <= limit && declared != Some(hasher.length) {
        match timeout(FRAME_WAIT, body.frame()).await {
            Ok(None) => return (buffered.boxed_unsync(), Some(hasher.finish())),
            Ok(Some(Ok(frame))) => {
                hasher.add(&frame);
                buffered.frames.push_back(Ok(frame));
            }
            Ok(Some(error)) => {
                buffered.frames.push_back(error);
                break;
            }
            Err(_) => break,
        }
    }
    buffered.rest = Some(body);
    (buffered.boxed_unsync(), (declared == Some(hasher.length)).then(|| hasher.finish()))
}

struct Buffered {
    frames: VecDeque<FrameResult>,
    rest: Option<WasiBody>,
    /// Of the whole body.
    size: SizeHint,
}

impl Body for Buffered {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<FrameResult>> {
        let this = self.get_mut();
        match (this.frames.pop_front(), &mut this.rest) {
            (None, Some(rest)) => Pin::new(rest).poll_frame(context),
            (frame, _) => Poll::Ready(frame),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.frames.is_empty() && self.rest.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::clone(&self.size)
    }
}

/// Stands for the part of a response that the earlier run did not read.
struct Cutoff(Option<Pin<Box<Sleep>>>);

impl Body for Cutoff {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<FrameResult>> {
        ready!(self.0.get_or_insert_with(|| Box::pin(sleep(CUTOFF_WAIT))).as_mut().poll(context));
        Poll::Ready(Some(Err(Error::HttpResponseIncomplete)))
    }
}

struct RequestTee {
    body: WasiBody,
    exchange: Arc<Exchange>,
}

impl Body for RequestTee {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<FrameResult>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame {
            self.exchange.sent.lock().add(frame);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for RequestTee {
    /// Completes the digest of a body that is in memory, if the request has ended before that was sent.
    fn drop(&mut self) {
        let mut context = Context::from_waker(Waker::noop());
        while self.size_hint().exact().is_some_and(|left| left > 0) && !self.is_end_stream() {
            let Poll::Ready(Some(Ok(_))) = Pin::new(&mut *self).poll_frame(&mut context) else { break };
        }
    }
}

struct ResponseTee {
    body: WasiBody,
    exchange: Arc<Exchange>,
}

impl Body for ResponseTee {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<FrameResult>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        match &frame {
            Some(Ok(frame)) => self.exchange.keep(frame),
            Some(Err(_)) => self.exchange.received.lock().is_being_read = false,
            None => {}
        }
        if frame.is_none() || self.body.is_end_stream() {
            let mut received = self.exchange.received.lock();
            received.is_complete |= received.is_being_read;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for ResponseTee {
    fn drop(&mut self) {
        self.exchange.received.lock().is_being_read = false;
    }
}
