//! Copies a run's HTTP traffic as it streams past.
//!
//! Secrets cannot be found in compressed data, so responses are recorded decoded, and compressed requests not at all.

use std::{
    mem::take,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::{
    HeaderMap, Request, Response,
    body::{Body, Frame, SizeHint},
};
use parking_lot::Mutex;
use wasmtime_wasi_http::{Error, WasiBody};

use super::coding::{self, Coding};
use crate::recording::{Data, HttpCall, HttpError, HttpRefusal, HttpRequest, HttpResponse, recorder::Budget};

/// A header's bytes that are not UTF-8 are recorded as this private-use character plus their value.
const ESCAPED_BYTES: u32 = 0x10_FF00;

/// The calls of one run. Headers are kept even when the budget is spent, because they identify credentials to redact.
pub(super) struct Traffic {
    budget: Arc<Mutex<Budget>>,
    max_decoded: usize,
    calls: Vec<Arc<Capture>>,
}

pub(super) struct Capture {
    budget: Arc<Mutex<Budget>>,
    max_decoded: usize,
    request: HttpRequest,
    response: Mutex<Option<Result<HttpResponse, HttpError>>>,
    refusal: Arc<OnceLock<HttpRefusal>>,
    /// Indexed by [`Direction`]. Only whole bodies are kept: a secret that is cut in two cannot be recognised.
    bodies: Mutex<[Option<Data>; 2]>,
}

#[derive(Clone, Copy)]
enum Direction {
    Request,
    Response,
}

impl Traffic {
    pub(super) fn new(budget: Budget, max_decoded: usize) -> Self {
        Self { budget: Arc::new(Mutex::new(budget)), max_decoded, calls: Vec::new() }
    }

    pub(super) fn request(
        &mut self,
        request: Request<WasiBody>,
        refusal: Arc<OnceLock<HttpRefusal>>,
    ) -> (Request<WasiBody>, Arc<Capture>) {
        let capture = Arc::new(Capture {
            budget: self.budget.clone(),
            max_decoded: self.max_decoded,
            request: request_head(&request),
            response: Mutex::default(),
            refusal,
            bodies: Mutex::default(),
        });
        self.calls.push(capture.clone());
        let (head, body) = request.into_parts();
        let body = capture.tee(Direction::Request, &head.headers, body);
        (Request::from_parts(head, body), capture)
    }

    /// The calls in the order of their requests, and whether a body was too large.
    pub(super) fn finish(self) -> (Vec<HttpCall>, bool) {
        let calls = self.calls.iter().map(|capture| {
            let [sent, received] = take(&mut *capture.bodies.lock());
            let head = capture.response.lock().take();
            HttpCall {
                request: HttpRequest { body: sent.unwrap_or_default(), ..capture.request.clone() },
                is_complete: received.is_some() || matches!(head, Some(Err(_))),
                response: head.map(|head| Ok(HttpResponse { body: received.unwrap_or_default(), ..head? })),
                refusal: capture.refusal.get().cloned(),
            }
        });
        (calls.collect(), self.budget.lock().was_exceeded)
    }
}

impl Capture {
    pub(super) fn response(self: &Arc<Self>, response: Response<WasiBody>) -> Response<WasiBody> {
        let (head, body) = response.into_parts();
        let (status, headers) = (head.status.as_u16(), header_list(&head.headers));
        *self.response.lock() = Some(Ok(HttpResponse { status, headers, body: Data::default() }));
        let body = self.tee(Direction::Response, &head.headers, body);
        Response::from_parts(head, body)
    }

    pub(super) fn error(&self, error: &Error) {
        *self.response.lock() = Some(Err(error.into()));
    }

    fn tee(self: &Arc<Self>, direction: Direction, headers: &HeaderMap, body: WasiBody) -> WasiBody {
        let is_wanted = |codings: &Vec<Coding>| codings.is_empty() || matches!(direction, Direction::Response);
        let Some(codings) = coding::applied(headers).ok().filter(is_wanted) else { return body };
        let length = headers.get("content-length").and_then(|value| value.to_str().ok()?.parse().ok());
        let mut tee = Tee { body, copy: Some(Vec::new()), length, codings, capture: self.clone(), direction };
        tee.store_if_complete(false);
        tee.boxed_unsync()
    }
}

pub(super) fn request_head(request: &Request<WasiBody>) -> HttpRequest {
    let mut headers = header_list(request.headers());
    headers.retain(|(name, _)| name != "host" && name != "content-length");
    HttpRequest { method: request.method().to_string(), url: request.uri().to_string(), headers, body: Data::default() }
}

fn header_list(headers: &HeaderMap) -> Vec<(String, String)> {
    headers.iter().map(|(name, value)| (name.to_string(), escape_value(value.as_bytes()))).collect()
}

fn escape_value(bytes: &[u8]) -> String {
    let escape = |byte: &u8| char::from_u32(ESCAPED_BYTES + u32::from(*byte));
    bytes
        .utf8_chunks()
        .flat_map(|chunk| chunk.valid().chars().chain(chunk.invalid().iter().filter_map(escape)))
        .collect()
}

/// The bytes of a recorded header.
pub(super) fn unescape_value(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for character in text.chars() {
        match u32::from(character).checked_sub(ESCAPED_BYTES).and_then(|byte| u8::try_from(byte).ok()) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend(character.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    bytes
}

struct Tee {
    body: WasiBody,
    /// `None` once it is stored or abandoned.
    copy: Option<Vec<u8>>,
    /// A reader may stop at the declared length without polling for the end.
    length: Option<usize>,
    codings: Vec<Coding>,
    capture: Arc<Capture>,
    direction: Direction,
}

impl Tee {
    fn store_if_complete(&mut self, has_ended: bool) {
        let has_ended = has_ended || self.body.is_end_stream();
        if let Some(copy) = self.copy.take_if(|copy| has_ended || self.length == Some(copy.len())) {
            let charged = copy.len();
            // A body that cannot be decoded is reported as unrecorded.
            let Ok(decoded) = coding::decode(&self.codings, copy, self.capture.max_decoded) else { return };
            if decoded.len() <= charged || self.capture.budget.lock().charge(decoded.len() - charged) {
                self.capture.bodies.lock()[self.direction as usize] = Some(Data(decoded.into()));
            }
        }
    }
}

impl Body for Tee {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let this = self.get_mut();
        let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
        if let (Some(copy), Some(frame)) = (&mut this.copy, &frame) {
            match frame.as_ref().map(Frame::data_ref) {
                Ok(Some(data)) if this.capture.budget.lock().charge(data.len()) => copy.extend_from_slice(data),
                Ok(None) => {}
                _ => this.copy = None,
            }
        }
        this.store_if_complete(frame.is_none());
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
