//! Converts between the values of the `http` interface and Hyper's. It refuses the requests that `wasi:http` refuses.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{
    HeaderMap, Method, Request, Uri,
    header::{CONTENT_LENGTH, HOST, HeaderName, HeaderValue},
    http::{response::Parts, uri::Scheme},
};
use wasmtime_wasi_http::{DEFAULT_FORBIDDEN_HEADERS, Error, WasiBody};

use super::client::OPT_IN;
use crate::{
    bindings::sprag::handler::http::{self as wit, HttpError, Negotiation},
    config::size,
};

/// The most that the host holds for one set of headers, in bytes. A guest can create thousands of sets.
pub(super) const MAX_FIELDS: usize = 32 << 10;
/// What the host holds for a header besides its text. With it, [`MAX_FIELDS`] also bounds their number.
const FIELD_OVERHEAD: usize = size_of::<HeaderValue>();
/// The headers that the host may add.
const ADDED_FIELDS: usize = 8;

static FORBIDDEN_HEADERS: [HeaderName; 9] = DEFAULT_FORBIDDEN_HEADERS;

/// `body` replaces the request's own.
pub(super) fn to_request(request: wit::Request, body: Option<Bytes>) -> Result<Request<WasiBody>, HttpError> {
    let method =
        Method::from_bytes(request.method.as_bytes()).map_err(|_| to_error(Error::HttpRequestMethodInvalid))?;
    let is_http = |uri: &Uri| uri.scheme() == Some(&Scheme::HTTPS) || uri.scheme() == Some(&Scheme::HTTP);
    let uri = Uri::try_from(request.url).ok().filter(is_http).ok_or_else(|| to_error(Error::HttpRequestUriInvalid))?;
    let mut headers = to_headers(&request.headers)?;
    declare_length(&mut headers, body.as_ref().map(Bytes::len))?;
    if !matches!(request.negotiation, Negotiation::Raw) {
        let value = if matches!(request.negotiation, Negotiation::Decompress) { "true" } else { "false" };
        headers.insert(OPT_IN, HeaderValue::from_static(value));
    }
    let mut converted = Request::new(Full::new(body.unwrap_or_default()).map_err(Error::from).boxed_unsync());
    *converted.method_mut() = method;
    *converted.uri_mut() = uri;
    *converted.headers_mut() = headers;
    Ok(converted)
}

fn to_headers(fields: &[(String, String)]) -> Result<HeaderMap, HttpError> {
    let total: usize = fields.iter().map(|(name, value)| name.len() + value.chars().count() + FIELD_OVERHEAD).sum();
    if total > MAX_FIELDS {
        return Err(invalid_header(&format!("its headers have more than {}", size(MAX_FIELDS))));
    }
    let mut headers = HeaderMap::with_capacity(fields.len() + ADDED_FIELDS);
    // `Host` should come first (RFC 9110, section 7.2). It gets its value when the request is sent.
    headers.insert(HOST, HeaderValue::from_static(""));
    for (name, value) in fields {
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| invalid_header("a header's name is invalid"))?;
        if FORBIDDEN_HEADERS.contains(&name) {
            return Err(invalid_header(&format!("the header {name} is reserved for the host")));
        }
        let bytes: Option<Vec<u8>> = value.chars().map(|character| u8::try_from(character).ok()).collect();
        let Some(value) = bytes.and_then(|bytes| HeaderValue::try_from(bytes).ok()) else {
            return Err(invalid_header(&format!("the header {name} has an invalid value")));
        };
        headers.append(name, value);
    }
    Ok(headers)
}

/// A length that differs from the body's would let the server read a part of it as another request.
fn declare_length(headers: &mut HeaderMap, length: Option<usize>) -> Result<(), HttpError> {
    let actual = HeaderValue::from(length.unwrap_or(0));
    if headers.get_all(CONTENT_LENGTH).iter().any(|declared| *declared != actual) {
        return Err(invalid_header("the header content-length differs from the body's length"));
    }
    if length.is_some() || headers.contains_key(CONTENT_LENGTH) {
        headers.insert(CONTENT_LENGTH, actual);
    }
    Ok(())
}

fn invalid_header(reason: &str) -> HttpError {
    HttpError { code: "HTTP-request-header-invalid".to_owned(), detail: Some(format!("invalid request: {reason}")) }
}

pub(super) fn to_head(head: &Parts) -> wit::Head {
    let mut headers = String::new();
    for (name, value) in head.headers.iter().filter(|(name, _)| !FORBIDDEN_HEADERS.contains(name)) {
        headers.push_str(name.as_str());
        headers.push_str(": ");
        headers.extend(value.as_bytes().iter().copied().map(char::from));
        headers.push_str("\r\n");
    }
    wit::Head { status: head.status.as_u16(), headers }
}

pub(super) fn to_error(error: Error) -> HttpError {
    let (code, detail) = match error {
        Error::DnsError { .. } => ("DNS-error", None),
        Error::DestinationUnavailable => ("destination-unavailable", None),
        Error::DestinationIpProhibited => ("destination-IP-prohibited", None),
        Error::ConnectionRefused => ("connection-refused", None),
        Error::ConnectionTerminated => ("connection-terminated", None),
        Error::ConnectionTimeout => ("connection-timeout", None),
        Error::ConnectionReadTimeout => ("connection-read-timeout", None),
        Error::ConnectionWriteTimeout => ("connection-write-timeout", None),
        Error::ConnectionLimitReached => ("connection-limit-reached", None),
        Error::TlsProtocolError => ("TLS-protocol-error", None),
        Error::TlsCertificateError => ("TLS-certificate-error", None),
        Error::HttpRequestDenied => ("HTTP-request-denied", None),
        Error::HttpRequestBodySize(_) => ("HTTP-request-body-size", None),
        Error::HttpRequestMethodInvalid => ("HTTP-request-method-invalid", None),
        Error::HttpRequestUriInvalid => ("HTTP-request-URI-invalid", None),
        Error::HttpResponseIncomplete => ("HTTP-response-incomplete", None),
        Error::HttpProtocolError => ("HTTP-protocol-error", None),
        Error::InternalError(detail) => ("internal-error", detail),
        other => ("internal-error", Some(other.to_string())),
    };
    HttpError { code: code.to_owned(), detail }
}
