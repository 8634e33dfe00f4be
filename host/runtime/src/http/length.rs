//! Adds `Content-Length: 0` to requests without a body, which some servers otherwise refuse with 411.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::{
    Method, Request,
    body::{Body, Frame},
    header::{CONTENT_LENGTH, HeaderValue},
};
use wasmtime_wasi_http::{Error, WasiBody};

/// A handler may open a body and wait for the response before it writes. Its request is then sent in chunks.
const FIRST_FRAME_WAIT: Duration = Duration::from_millis(250);

/// Applies to the methods that expect a body (RFC 9110, section 8.6). A body that the handler opened is known to be
/// empty only once it ends.
pub(super) async fn declare_if_empty(request: Request<WasiBody>) -> Request<WasiBody> {
    let expects_body = [Method::POST, Method::PUT, Method::PATCH].contains(request.method());
    if !expects_body || request.headers().contains_key(CONTENT_LENGTH) {
        return request;
    }
    let (mut head, mut rest) = request.into_parts();
    let body = match tokio::time::timeout(FIRST_FRAME_WAIT, rest.frame()).await {
        Ok(None) => {
            head.headers.insert(CONTENT_LENGTH, HeaderValue::from(0));
            Empty::new().map_err(Error::from).boxed_unsync()
        }
        Ok(first) => Peeked { first, rest }.boxed_unsync(),
        Err(_) => rest,
    };
    Request::from_parts(head, body)
}

struct Peeked {
    first: Option<Result<Frame<Bytes>, Error>>,
    rest: WasiBody,
}

impl Body for Peeked {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        match self.first.take() {
            Some(frame) => Poll::Ready(Some(frame)),
            None => Pin::new(&mut self.rest).poll_frame(context),
        }
    }
}
