//! The rules of the Fetch standard for a request and its redirects. The JavaScript SDK's test host repeats them.

use std::collections::{BTreeMap, btree_map::Entry};

use bytes::Bytes;
use hyper::{Response, StatusCode, header::LOCATION};
use percent_encoding::{AsciiSet, percent_encode};
use tokio::sync::oneshot;
use url::Url;

use crate::bindings::sprag::handler::http::{self as wit, BodyType, HttpError, Negotiation, RedirectMode};

const MAX_REDIRECTS: u8 = 20;
const TEXT_TYPE: &str = "text/plain;charset=UTF-8";
/// These may be written in any case.
const STANDARD_METHODS: [&str; 6] = ["GET", "POST", "PUT", "DELETE", "HEAD", "OPTIONS"];
const FORBIDDEN_METHODS: [&str; 3] = ["CONNECT", "TRACE", "TRACK"];
/// The host sets these itself.
const CONNECTION_HEADERS: [&str; 11] = [
    "connection",
    "content-length",
    "host",
    "http2-settings",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];
const BODY_HEADERS: [&str; 4] = ["content-encoding", "content-language", "content-location", "content-type"];
const CREDENTIAL_HEADERS: [&str; 2] = ["authorization", "cookie"];

/// The hops whose head the handler has not asked for yet, by their ids.
pub(super) type Hops = BTreeMap<u32, Hop>;

pub(super) struct Hop {
    pub(super) is_head_request: bool,
    /// Has a value, before the head arrives, if that is a redirect.
    pub(super) next: oneshot::Receiver<Result<FetchRequest, HttpError>>,
}

/// One hop of a `fetch`.
pub(super) struct FetchRequest {
    pub(super) method: String,
    pub(super) url: Url,
    /// In the order of a `Headers` object, which recordings have too.
    headers: BTreeMap<String, String>,
    pub(super) body: Option<Bytes>,
    mode: RedirectMode,
    redirects: u8,
}

impl FetchRequest {
    /// The result has no body yet.
    pub(super) fn new(request: &wit::FetchRequest) -> Result<Self, HttpError> {
        let url = Url::parse(&request.url).map_err(|error| invalid(format!("the URL is invalid: {error}")))?;
        if has_credentials(&url) {
            return Err(invalid("fetch does not accept a URL that includes credentials"));
        }
        let find = |names: &[&'static str]| names.iter().copied().find(|it| it.eq_ignore_ascii_case(&request.method));
        if let Some(method) = find(&FORBIDDEN_METHODS) {
            return Err(invalid(format!("fetch does not support the method {method}")));
        }
        let method = find(&STANDARD_METHODS).unwrap_or(&request.method).to_owned();
        if request.body_type != BodyType::Absent && matches!(&*method, "GET" | "HEAD") {
            return Err(invalid(format!("a {method} request cannot have a body")));
        }
        let mut headers = parse_headers(&request.headers, request.header_count)?;
        headers.entry("accept".to_owned()).or_insert_with(|| "*/*".to_owned());
        if request.body_type == BodyType::Text {
            headers.entry("content-type".to_owned()).or_insert_with(|| TEXT_TYPE.to_owned());
        }
        if let Some(codings) = headers.get_mut("accept-encoding") {
            remove_zstd(codings);
        }
        Ok(Self { method, url: to_http_url(url)?, headers, body: None, mode: request.redirect, redirects: 0 })
    }

    /// Without the body.
    pub(super) fn head(&self) -> wit::Request {
        wit::Request {
            method: self.method.clone(),
            url: self.url.as_str().to_owned(),
            headers: self.headers.clone().into_iter().collect(),
            body: None,
            negotiation: Negotiation::Decompress,
            connect_timeout: None,
            read_timeout: None,
        }
    }

    /// The next hop, or `None` if this response is the result.
    pub(super) fn redirect<B>(self, response: &Response<B>) -> Option<Result<Self, HttpError>> {
        if !matches!(response.status().as_u16(), 301..=303 | 307 | 308) {
            return None;
        }
        let locations = Vec::from_iter(response.headers().get_all(LOCATION).iter().map(|value| value.as_bytes()));
        match self.mode {
            RedirectMode::Error => Some(Err(failed("unexpected redirect"))),
            RedirectMode::Follow if !locations.is_empty() => {
                Some(self.follow(response.status(), &locations.join(b", ".as_slice())))
            }
            RedirectMode::Follow | RedirectMode::Manual => None,
        }
    }

    fn follow(mut self, status: StatusCode, location: &[u8]) -> Result<Self, HttpError> {
        if self.redirects == MAX_REDIRECTS {
            return Err(failed("redirect count exceeded"));
        }
        // Header values are bytes. This escapes those that are not ASCII.
        let location = percent_encode(location, &AsciiSet::EMPTY).to_string();
        let url = self.url.join(&location).map_err(|_| failed("the redirect's location is not a URL"))?;
        if has_credentials(&url) {
            return Err(failed("the redirect's location includes credentials"));
        }
        if url.origin() != self.url.origin() {
            self.headers.retain(|name, _| !CREDENTIAL_HEADERS.contains(&name.as_str()));
        }
        let becomes_get = match status {
            StatusCode::SEE_OTHER => !matches!(&*self.method, "GET" | "HEAD"),
            StatusCode::MOVED_PERMANENTLY | StatusCode::FOUND => self.method == "POST",
            _ => false,
        };
        if becomes_get {
            (self.method, self.body) = ("GET".to_owned(), None);
            self.headers.retain(|name, _| !BODY_HEADERS.contains(&name.as_str()));
        }
        Ok(Self { url: to_http_url(url)?, redirects: self.redirects + 1, ..self })
    }
}

fn has_credentials(url: &Url) -> bool {
    !url.username().is_empty() || url.password().is_some()
}

fn to_http_url(mut url: Url) -> Result<Url, HttpError> {
    if !matches!(url.scheme(), "http" | "https") {
        return Err(failed("the URL must start with https:// or http://"));
    }
    url.set_fragment(None);
    Ok(url)
}

fn parse_headers(text: &str, count: u32) -> Result<BTreeMap<String, String>, HttpError> {
    // Otherwise a NUL in a value could add a header.
    if text.split_terminator('\0').count() as u64 != 2 * u64::from(count) {
        return Err(invalid("a header contains a NUL character"));
    }
    let mut headers = BTreeMap::<_, String>::new();
    let mut fields = text.split_terminator('\0');
    while let (Some(name), Some(value)) = (fields.next(), fields.next()) {
        let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
        if name.is_empty() || !name.bytes().all(is_token) {
            return Err(invalid("a header's name is invalid"));
        }
        let name = name.to_ascii_lowercase();
        let value = value.trim_matches([' ', '\t', '\r', '\n']);
        if value.chars().any(|character| matches!(character, '\r' | '\n' | '\u{100}'..)) {
            return Err(invalid(format!("the header {name} has an invalid value")));
        }
        if CONNECTION_HEADERS.contains(&name.as_str()) {
            continue;
        }
        let separator = if name == "cookie" { "; " } else { ", " };
        match headers.entry(name) {
            Entry::Occupied(mut earlier) => earlier.get_mut().extend([separator, value]),
            Entry::Vacant(entry) => _ = entry.insert(value.to_owned()),
        }
    }
    Ok(headers)
}

/// A server must not choose the one common coding that the host cannot decode.
fn remove_zstd(codings: &mut String) {
    let is_zstd = |coding: &str| coding.split(';').next().is_some_and(|name| name.trim().eq_ignore_ascii_case("zstd"));
    if codings.split(',').any(is_zstd) {
        let others = Vec::from_iter(codings.split(',').filter(|coding| !is_zstd(coding))).join(",");
        *codings = if others.trim().is_empty() { "identity" } else { others.trim() }.to_owned();
    }
}

fn invalid(reason: impl Into<String>) -> HttpError {
    HttpError { code: "fetch-invalid".to_owned(), detail: Some(reason.into()) }
}

fn failed(reason: &str) -> HttpError {
    HttpError { code: "fetch-failed".to_owned(), detail: Some(reason.to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create(method: &str, headers: &[(&str, &str)]) -> Result<FetchRequest, HttpError> {
        FetchRequest::new(&wit::FetchRequest {
            method: method.to_owned(),
            url: "HTTPS://bücher.example:443/a/../b c#d".to_owned(),
            headers: headers.iter().map(|(name, value)| format!("{name}\0{value}\0")).collect(),
            header_count: headers.len().try_into().unwrap(),
            body_type: BodyType::Absent,
            body: Vec::new(),
            redirect: RedirectMode::Follow,
        })
    }

    fn lines(request: &FetchRequest) -> Vec<String> {
        request.head().headers.iter().map(|(name, value)| format!("{name}: {value}")).collect()
    }

    #[test]
    fn a_request_is_normalised() {
        let headers = [("X", " a\t"), ("x", ""), ("Host", "b"), ("Cookie", "c"), ("cookie", "d")];
        let request = create("put", &headers).unwrap();
        assert_eq!((&*request.method, request.url.as_str()), ("PUT", "https://xn--bcher-kva.example/b%20c"));
        assert_eq!(lines(&request), ["accept: */*", "cookie: c; d", "x: a, "]);
        for (given, sent) in [("zstd;q=1, gzip", "gzip"), ("ZSTD", "identity")] {
            let request = create("GET", &[("Accept-Encoding", given)]).unwrap();
            assert_eq!(lines(&request)[1], format!("accept-encoding: {sent}"));
        }
    }

    #[test]
    fn a_value_cannot_add_a_header() {
        for value in ["a\0authorization\0b", "a\0", "a\r\nauthorization: b"] {
            assert_eq!(create("GET", &[("x", value)]).err().unwrap().code, "fetch-invalid");
        }
    }

    #[test]
    fn a_location_is_read_as_utf_8_and_another_scheme_is_another_origin() {
        let response = Response::builder().status(307).header(LOCATION, "http://bücher.example/ü".as_bytes());
        let request = create("GET", &[("Authorization", "a"), ("X", "b")]).unwrap();
        let next = request.redirect(&response.body(()).unwrap()).unwrap().unwrap();
        assert_eq!(next.url.as_str(), "http://xn--bcher-kva.example/%C3%BC");
        assert_eq!(lines(&next), ["accept: */*", "x: b"]);
    }
}
