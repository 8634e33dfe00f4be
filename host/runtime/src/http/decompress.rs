//! Decompresses responses for requests that opt in.
//!
//! Plain `wasi:http` delivers the server's bytes, because clients such as Python's `requests` decode them on their own.
//! The SDKs have no decoders, and send the header `sprag-decompress` instead.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::{
    Response, StatusCode,
    body::{Body, Frame},
    header::{CONTENT_ENCODING, CONTENT_LENGTH, TRANSFER_ENCODING},
};
use wasmtime_wasi_http::{Error, WasiBody};

use super::{Call, client::Client, coding, metered::max_kept_responses};
use crate::recording::HttpRefusal;

impl Call {
    /// Errors are reported when the body is read, because only a stream's error reaches the handler with its text.
    pub(super) fn decompress(self, response: Response<WasiBody>) -> Response<WasiBody> {
        let has_content = ![StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED].contains(&response.status());
        if self.client != (Client::Sdk { decompress: true }) || !has_content {
            return response;
        }
        let codings = coding::applied(response.headers());
        if codings.as_ref().is_ok_and(Vec::is_empty) {
            return response;
        }
        let (mut head, body) = response.into_parts();
        for name in [CONTENT_ENCODING, TRANSFER_ENCODING, CONTENT_LENGTH] {
            head.headers.remove(name);
        }
        let frames = async move {
            let received = body.collect().await?;
            let trailers = received.trailers().cloned().map(Frame::trailers);
            let (encoded, limit) = (Vec::from(received.to_bytes()), self.shared.config.limits.http_bytes);
            if encoded.is_empty() {
                return Ok((None, trailers));
            }
            let decode = move || coding::decode(&codings?, encoded, limit);
            let memory = &self.clock.memory;
            let max_kept = max_kept_responses(&self.shared.config.limits);
            // The size is known only afterwards.
            let room = memory.charge(limit.min(max_kept)).await;
            let cause = match tokio::task::spawn_blocking(decode).await {
                Ok(Ok(data)) => {
                    memory.keep_until_end(room, data.len());
                    return Ok(((!data.is_empty()).then(|| Frame::data(data.into())), trailers));
                }
                Ok(Err(coding::CodingError::TooLarge(limit))) => {
                    let cause = HttpRefusal::TooLarge { limit, after_decompression: true, is_partly_read: false };
                    return Err(self.refuser.refuse(cause));
                }
                Ok(Err(error)) => error.to_string(),
                Err(error) => format!("its response could not be decompressed: {error}"),
            };
            Err(self.failed(&cause, Error::InternalError(Some(cause.clone()))))
        };
        Response::from_parts(head, Decoded { pending: Some(Box::pin(frames)), frames: (None, None) }.boxed_unsync())
    }
}

/// The data and the trailers.
type Frames = (Option<Frame<Bytes>>, Option<Frame<Bytes>>);

struct Decoded<F> {
    pending: Option<Pin<Box<F>>>,
    frames: Frames,
}

impl<F: Future<Output = Result<Frames, Error>>> Body for Decoded<F> {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let this = self.get_mut();
        if let Some(pending) = &mut this.pending {
            let frames = ready!(pending.as_mut().poll(context));
            this.pending = None;
            this.frames = frames?;
        }
        Poll::Ready(this.frames.0.take().or_else(|| this.frames.1.take()).map(Ok))
    }
}
