//! The response headers that all routes share: security headers and ETags.

use axum::{
    body::Body,
    http::{HeaderName, HeaderValue, StatusCode, header},
    response::Response,
};
use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use crate::body;

/// A larger response is sent without an ETag.
const MAX_TAGGED: usize = 64 << 20;

static SECURITY_HEADERS: [(HeaderName, HeaderValue); 6] = [
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY")),
    (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
    (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
    (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'")),
    (HeaderName::from_static("cross-origin-resource-policy"), HeaderValue::from_static("same-origin")),
];

/// Responses contain users' messages, so a browser must not sniff, frame, cache or run them.
pub fn add_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    // The router adds `Content-Length` afterwards.
    headers.reserve(SECURITY_HEADERS.len() + 1);
    for (name, value) in &SECURITY_HEADERS {
        // A page sets its own policy.
        headers.entry(name).or_insert_with(|| value.clone());
    }
    response
}

/// Adds an ETag to a JSON response, and changes it to 304 if `If-None-Match` lists that tag.
pub(crate) async fn add_etag(response: Response, if_none_match: Option<HeaderValue>) -> Response {
    let is_json = response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
    if response.status() != StatusCode::OK || !is_json {
        return response;
    }
    let (mut response, body) = body::copy(response, MAX_TAGGED).await;
    let Some(body) = body else { return response };
    let (tag, matches) = etag(&body, if_none_match.as_ref());
    response.headers_mut().insert(header::ETAG, tag);
    if matches {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        *response.body_mut() = Body::empty();
        response.headers_mut().remove(header::CONTENT_TYPE);
        response.headers_mut().remove(header::CONTENT_LENGTH);
    }
    response
}

/// Undoes the changes of a compressing proxy, which marks a tag as weak or appends the encoding, as in `"1f-gzip"`.
/// Sprag's own tags are hexadecimal.
pub fn original_tag(tag: &str) -> String {
    let tag = tag.trim().trim_start_matches("W/");
    match tag.split_once('-') {
        Some((start, _encoding)) => format!("{start}\""),
        None => tag.to_owned(),
    }
}

/// The ETag of a body, and whether `If-None-Match` lists it. Two bodies do not share half a SHA-256 by accident.
pub fn etag(body: &[u8], if_none_match: Option<&HeaderValue>) -> (HeaderValue, bool) {
    let tag = format!("\"{}\"", HEXLOWER.encode(&Sha256::digest(body)[..16]));
    let matches = if_none_match
        .and_then(|value| value.to_str().ok())
        .is_some_and(|known| known.split(',').map(original_tag).any(|one| one == tag || one == "*"));
    (HeaderValue::from_str(&tag).expect("hex in quotes"), matches)
}
