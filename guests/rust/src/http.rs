//! Requests over HTTP, to the hosts that `sprag.toml` grants: `grant = ["http:api.example.com"]`.
//!
//! A request is sent immediately and cannot be rolled back, so a repeated run sends it again. Use an idempotency key
//! that stays the same across retries, such as the event id.
//!
//! ```no_run
//! use sprag_handler::{Failure, Message, http};
//!
//! fn charge(message: &Message, cents: u64) -> Result<String, Failure> {
//!     let answer = http::post("https://api.example.com/charges")
//!         .header("Idempotency-Key", &message.event_id)
//!         .json(&serde_json::json!({ "cents": cents }))
//!         .send()?
//!         .success()?;
//!     answer.json()
//! }
//! ```

mod fields;

use std::fmt;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use wasip2::http::outgoing_handler;
use wasip2::http::types::{
    ErrorCode, Fields, FutureIncomingResponse, IncomingBody, IncomingResponse, Method, OutgoingBody, OutgoingRequest,
    RequestOptions, Scheme,
};
use wasip2::io::streams::StreamError;

use crate::Failure;
use crate::bindings::sprag::handler::context::{ErrorClass, ErrorResponse, RequestError};
use crate::errors::ToFailure;
use crate::imports::context::classify;

/// Bytes asked for at a time.
const PIECE: u64 = 64 << 10;

/// Creates a GET request.
pub fn get(url: impl Into<String>) -> Request {
    Request::new("GET", url)
}

/// Creates a POST request.
pub fn post(url: impl Into<String>) -> Request {
    Request::new("POST", url)
}

/// Creates a PUT request.
pub fn put(url: impl Into<String>) -> Request {
    Request::new("PUT", url)
}

/// Creates a PATCH request.
pub fn patch(url: impl Into<String>) -> Request {
    Request::new("PATCH", url)
}

/// Creates a DELETE request.
pub fn delete(url: impl Into<String>) -> Request {
    Request::new("DELETE", url)
}

/// A request before it is sent.
#[derive(Debug, Clone)]
#[must_use = "call `send` to make the request"]
pub struct Request {
    method: String,
    url: String,
    headers: Vec<(String, Vec<u8>)>,
    body: Option<Vec<u8>>,
    timeout: Option<Duration>,
    /// The index of the `Content-Type` that `json` added.
    default_type: Option<usize>,
    json_error: Option<String>,
    decompress: bool,
}

impl Request {
    /// `url` is absolute: `https://api.example.com/v1/charges?expand=card`.
    pub fn new(method: impl Into<String>, url: impl Into<String>) -> Self {
        let (method, url) = (method.into(), url.into());
        Self {
            method,
            url,
            headers: Vec::new(),
            body: None,
            timeout: None,
            default_type: None,
            json_error: None,
            decompress: true,
        }
    }

    /// Adds a header. The host sets `Host` and the connection headers itself.
    pub fn header(mut self, name: impl Into<String>, value: impl AsRef<[u8]>) -> Self {
        let name = name.into();
        if let Some(index) = self.default_type.take_if(|_| name.eq_ignore_ascii_case("content-type")) {
            self.headers.remove(index);
        }
        self.headers.push((name, value.as_ref().to_vec()));
        self
    }

    /// Sets the body, without a content type.
    pub fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = Some(body.into());
        self
    }

    /// Sets the body. `Content-Type` is `application/json` unless [`Self::header`] sets it.
    ///
    /// If JSON cannot hold the value, such as NaN, [`Self::send`] returns [`HttpError::Invalid`].
    pub fn json(mut self, value: &impl Serialize) -> Self {
        let body = crate::json::to_vec(value).unwrap_or_else(|error| {
            self.json_error = Some(error.to_string());
            Vec::new()
        });
        if !self.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("content-type")) {
            self.default_type = Some(self.headers.len());
            self.headers.push(("Content-Type".to_owned(), b"application/json".to_vec()));
        }
        self.body(body)
    }

    /// The timeout applies to connecting, to the first byte and to each read. It defaults to, and is capped at, the
    /// point where a tenth of the run's time is left.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// With `false`, no compression is requested, and a compressed body is returned as the server sent it.
    pub fn decompress(mut self, decompress: bool) -> Self {
        self.decompress = decompress;
        self
    }

    /// Sends it and waits for the complete response, whatever its status. Redirects are not followed.
    #[cfg_attr(not(target_family = "wasm"), allow(unreachable_code, unused_variables))]
    pub fn send(self) -> Result<Answer, HttpError> {
        let (scheme, rest) = match self.url.split_once("://") {
            Some(("https", rest)) => (Scheme::Https, rest),
            Some(("http", rest)) => (Scheme::Http, rest),
            _ => return Err(HttpError::Invalid("the URL must start with https:// or http://".to_owned())),
        };
        let rest = rest.split('#').next().unwrap_or_default();
        let (host, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let invalid = |what: &str| HttpError::Invalid(format!("{host}: {what}"));
        if let Some(error) = &self.json_error {
            return Err(invalid(error));
        }
        let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };

        let mut headers = self.headers;
        if let Some(body) = &self.body {
            headers.push(("Content-Length".to_owned(), body.len().to_string().into_bytes()));
        }
        // A native build is a unit test, which never reaches the network.
        #[cfg(not(target_family = "wasm"))]
        {
            let url = format!("{}://{host}{path}", if matches!(scheme, Scheme::Https) { "https" } else { "http" });
            let body = self.body.unwrap_or_default();
            return crate::testing::http::send(self.method, host, url, &headers, body, self.decompress);
        }
        // The host removes this header.
        headers.push(("sprag-decompress".to_owned(), self.decompress.to_string().into_bytes()));
        let headers = Fields::from_list(&headers).map_err(|error| invalid(&format!("invalid header: {error}")))?;
        let request = OutgoingRequest::new(headers);
        request.set_method(&Method::Other(self.method)).map_err(|()| invalid("invalid method"))?;
        request.set_scheme(Some(&scheme)).map_err(|()| invalid("invalid scheme"))?;
        request.set_authority(Some(host)).map_err(|()| invalid("invalid host"))?;
        request.set_path_with_query(Some(&path)).map_err(|()| invalid("invalid path"))?;
        let options = RequestOptions::new();
        if let Some(timeout) = self.timeout {
            let nanos = Some(u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX));
            // A host that does not know one of them waits as long as it does without.
            _ = options.set_connect_timeout(nanos);
            _ = options.set_first_byte_timeout(nanos);
            _ = options.set_between_bytes_timeout(nanos);
        }
        let body = match self.body {
            Some(bytes) => Some((request.body().map_err(|()| invalid("cannot write the body"))?, bytes)),
            None => None,
        };
        let coming = outgoing_handler::handle(request, Some(options)).map_err(|code| HttpError::of(host, &code))?;
        if let Some((body, bytes)) = body {
            // Who does not read to the end has answered, or says below what went wrong.
            if write(&body, &bytes).is_ok() {
                _ = OutgoingBody::finish(body, None);
            }
        }
        answered(&coming).map_err(|code| HttpError::of(host, &code)).and_then(|answer| read(host, &answer))
    }
}

fn write(body: &OutgoingBody, mut bytes: &[u8]) -> Result<(), StreamError> {
    let stream = body.write().map_err(|()| StreamError::Closed)?;
    let writable = stream.subscribe();
    while !bytes.is_empty() {
        let room = usize::try_from(stream.check_write()?).unwrap_or(usize::MAX);
        if room == 0 {
            writable.block();
            continue;
        }
        let (piece, rest) = bytes.split_at(room.min(bytes.len()));
        stream.write(piece)?;
        bytes = rest;
    }
    Ok(())
}

fn answered(coming: &FutureIncomingResponse) -> Result<IncomingResponse, ErrorCode> {
    loop {
        match coming.get() {
            Some(Ok(answer)) => return answer,
            // It is asked for once.
            Some(Err(())) => return Err(ErrorCode::InternalError(None)),
            None => coming.subscribe().block(),
        }
    }
}

fn read(host: &str, answer: &IncomingResponse) -> Result<Answer, HttpError> {
    let broken = |why: String| HttpError::Failed(format!("{host}: {why}"));
    let body: IncomingBody = answer.consume().map_err(|()| broken("the response was already read".to_owned()))?;
    let stream = body.stream().map_err(|()| broken("the response was already read".to_owned()))?;
    let mut bytes = Vec::new();
    loop {
        match stream.blocking_read(PIECE) {
            Ok(piece) => bytes.extend(piece),
            Err(StreamError::Closed) => break,
            Err(StreamError::LastOperationFailed(error)) => {
                let why = error.to_debug_string();
                return Err(HttpError::classified(format!("{host}: {why}"), "internal-error".to_owned(), Some(why)));
            }
        }
    }
    Ok(Answer::new(host, answer.status(), answer.headers().entries(), bytes))
}

/// A complete HTTP response.
#[derive(Debug, Clone)]
pub struct Answer {
    /// Errors name only the host, because they are stored and the rest of a URL may be secret.
    host: String,
    /// The header values that are not UTF-8, each with its text.
    latin1: Vec<(Vec<u8>, String)>,
    pub status: u16,
    /// Names are in lower case.
    pub headers: Vec<(String, Vec<u8>)>,
    pub body: Vec<u8>,
}

impl Answer {
    pub(crate) fn new(host: &str, status: u16, headers: Vec<(String, Vec<u8>)>, body: Vec<u8>) -> Self {
        let values = headers.iter().map(|(_, value)| value).filter(|value| std::str::from_utf8(value).is_err());
        let latin1 = values.map(|value| (value.clone(), value.iter().copied().map(char::from).collect())).collect();
        Self { host: host.to_owned(), latin1, status, headers, body }
    }

    /// The first header of this name. A value that is not UTF-8 is read as ISO-8859-1.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.header_values(name).first().copied()
    }

    /// Every header of this name, such as `Set-Cookie` or `Link`, in the server's order.
    pub fn header_values(&self, name: &str) -> Vec<&str> {
        let latin1 = |value: &Vec<u8>| self.latin1.iter().find(|(bytes, _)| bytes == value).map(|(_, text)| &**text);
        let named = self.headers.iter().filter(|(other, _)| other.eq_ignore_ascii_case(name));
        named.filter_map(|(_, value)| std::str::from_utf8(value).ok().or_else(|| latin1(value))).collect()
    }

    /// The body in the charset of its `Content-Type`: UTF-8 by default, UTF-16, ISO-8859-1 or Windows-1252.
    pub fn text(&self) -> Result<String, Failure> {
        let charset = self.header("content-type").and_then(fields::charset).filter(|charset| !charset.is_empty());
        fields::decode_text(&self.body, charset.as_deref().unwrap_or("utf-8")).map_err(|cause| self.unreadable(cause))
    }

    fn unreadable(&self, cause: impl fmt::Display) -> Failure {
        Failure::failed("http-answer", format!("{}: {cause}", self.host))
    }

    /// Returns the response if its status is 2xx. The host decides whether another is transient, as 429 and 5xx are, so
    /// that the message is redelivered, or fails as `http-status`.
    pub fn success(self) -> Result<Self, Failure> {
        if (200..300).contains(&self.status) {
            return Ok(self);
        }
        let delay = self.header("retry-after").and_then(|it| fields::retry_delay(it, self.header("date")));
        let to_text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let response = ErrorResponse {
            status: self.status,
            retry_after: delay.map(crate::outcome::millis),
            headers: self.headers.iter().map(|(name, value)| (name.clone(), to_text(value))).collect(),
            codes: Vec::new(),
            text: to_text(&self.body[..self.body.len().min(1024)]),
            is_retryable: false,
            is_from_library: false,
        };
        let text = format!("{} answered {}", self.host, self.status);
        Err(match classify(&RequestError::Response(response)) {
            ErrorClass::Transient(retry_after) => Failure::Transient(crate::Transient { text, retry_after }),
            ErrorClass::Failed(kind) => Failure::failed(kind, text),
        })
    }

    /// The body as UTF-8 JSON, whatever charset it declares. Invalid JSON fails the run as `http-answer`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        crate::json::from_slice(&self.body).map_err(|cause| self.unreadable(cause))
    }
}

/// A request without a response. As a [`Failure`], a network error is transient.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HttpError {
    /// The host is not granted, or resolves to a blocked address. The log names the grant to add.
    Denied(String),
    /// The request is malformed.
    Invalid(String),
    /// More than `limits.http_requests` or `limits.http_bytes` of the handler allow.
    TooMuch(String),
    /// No complete response arrived. The server may have processed the request.
    Failed(String),
}

impl HttpError {
    fn of(host: &str, code: &ErrorCode) -> Self {
        let described = format!("{code:?}");
        // The host ignores the case and the hyphens of a code.
        let name = described.trim_start_matches("ErrorCode::").split('(').next().unwrap_or_default();
        let detail = if let ErrorCode::InternalError(detail) = code { detail.clone() } else { None };
        Self::classified(format!("{host}: {described}"), name.to_owned(), detail)
    }

    fn classified(text: String, code: String, detail: Option<String>) -> Self {
        match classify(&RequestError::NoResponse((code, detail))) {
            ErrorClass::Transient(_) => Self::Failed(text),
            ErrorClass::Failed(kind) if kind == "http-denied" => Self::Denied(text),
            ErrorClass::Failed(kind) if kind == "http-too-much" => Self::TooMuch(text),
            ErrorClass::Failed(_) => Self::Invalid(text),
        }
    }
}

impl fmt::Display for HttpError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Denied(text) | Self::Invalid(text) | Self::TooMuch(text) | Self::Failed(text)) = self;
        f.write_str(text)
    }
}

impl std::error::Error for HttpError {}

impl ToFailure for HttpError {
    fn to_failure(&self) -> Failure {
        match self {
            HttpError::Denied(text) => Failure::failed("http-denied", text),
            HttpError::Invalid(text) => Failure::failed("http-invalid", text),
            HttpError::TooMuch(text) => Failure::failed("http-too-much", text),
            HttpError::Failed(text) => Failure::transient(text),
        }
    }
}
