//! Reads a request body into one buffer, so that it is in memory only once, and charges it to the memory budget.

use std::{
    fmt::Display,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    body::{Body, BodyDataStream, HttpBody, to_bytes},
    extract::Request,
    http::{HeaderMap, header, request::Parts},
    response::{IntoResponse as _, Response},
};
use bytes::Bytes;
use futures_util::StreamExt as _;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
pub use sprag_intake::Reservation;
use sprag_intake::{Usage, listener::READ_TIMEOUT};

use crate::problem::{BAD_REQUEST, INTERNAL, Problem, TIMED_OUT, TOO_LARGE};

/// The largest request that is read: a body of 16 MiB in base64, with room to spare.
pub const MAX_REQUEST: usize = 32 << 20;
/// How long the rest of a refused body is discarded. Many clients read the response only after they have sent all of
/// it.
const LINGER: Duration = Duration::from_secs(10);
/// A body of unknown length that outgrows this gets a buffer of the maximum size, which is resident only where used.
const SMALL_BODY: usize = 256 << 10;

/// Keeps a request's body charged until the last clone is dropped. The gate puts one into the request's extensions.
#[derive(Clone, Default)]
pub struct BodyCharge(Arc<Mutex<Option<Reservation>>>);

impl BodyCharge {
    /// A route calls this before a long wait, once it has stored the body.
    pub fn release(parts: &Parts) {
        if let Some(charge) = parts.extensions.get::<Self>() {
            *charge.0.lock() = None;
        }
    }
}

/// Refuses a body that announces more than `limit` bytes without reading it. Behind a gate, the body stays charged
/// until the request has its response.
pub async fn read(parts: &Parts, body: Body, limit: usize) -> Result<Bytes, Problem> {
    let charge = parts.extensions.get::<BodyCharge>();
    // The body of a request with an idempotency key is read twice, and charged once.
    let mut reservation = charge.and_then(|charge| charge.0.lock().take()).unwrap_or_default();
    let bytes = read_charged(&parts.headers, body, limit, &mut reservation, |_| {}).await?;
    if let Some(charge) = charge {
        *charge.0.lock() = Some(reservation);
    }
    Ok(bytes)
}

/// Reads a body that becomes a message, and buffers no more than `limit` bytes. `owner` names the source of that limit.
pub async fn read_message(
    parts: &Parts,
    body: Body,
    limit: Option<u64>,
    owner: impl Display,
) -> Result<Bytes, Problem> {
    let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(MAX_REQUEST);
    if limit >= MAX_REQUEST || body.size_hint().lower() > MAX_REQUEST as u64 {
        return read(parts, body, MAX_REQUEST).await;
    }
    match read(parts, body, limit).await {
        // The engine refuses a message with this error too, if only its headers take it over the limit.
        Err(problem) if problem.code == TOO_LARGE.1 => {
            let text = format!("the body is too large; {owner} accepts at most {limit} bytes");
            Err(sprag_api::Error::Invalid(text).into())
        }
        result => result,
    }
}

/// Like [`read`], for a route without a gate. `count` gets the size of each chunk.
pub async fn read_charged(
    headers: &HeaderMap,
    body: Body,
    limit: usize,
    reservation: &mut Reservation,
    count: impl FnMut(usize),
) -> Result<Bytes, Problem> {
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let mut chunks = body.into_data_stream();
    if announced > limit {
        // Reading would tell a client that waits for `100 Continue` to send the body.
        if !headers.contains_key(header::EXPECT) {
            drain(chunks);
        }
        return Err(too_large(limit));
    }
    let bytes = match collect(&mut chunks, announced, limit, reservation, count).await {
        Ok(bytes) => bytes,
        Err(problem) => {
            if problem.status != TIMED_OUT.0.as_u16() {
                drain(chunks);
            }
            return Err(problem);
        }
    };
    reservation.charge(Usage::processing(bytes.len())).await?;
    Ok(bytes)
}

/// Charges each chunk before it is buffered. The connection is not read while that waits.
async fn collect(
    chunks: &mut BodyDataStream,
    announced: usize,
    limit: usize,
    reservation: &mut Reservation,
    mut count: impl FnMut(usize),
) -> Result<Bytes, Problem> {
    let mut buffer = Vec::new();
    loop {
        let next = tokio::select! {
            biased;
            next = tokio::time::timeout(READ_TIMEOUT, chunks.next()) => next,
            refusal = reservation.until_too_slow() => return Err(refusal.into()),
        };
        let next =
            next.map_err(|_| Problem::new(TIMED_OUT, format!("the request body stalled for {READ_TIMEOUT:?}")))?;
        let Some(chunk) = next else { return Ok(buffer.into()) };
        let chunk = chunk.map_err(|error| Problem::new(BAD_REQUEST, format!("cannot read the request: {error}")))?;
        let length = buffer.len() + chunk.len();
        if length > limit {
            return Err(too_large(limit));
        }
        count(chunk.len());
        if chunk.len() == announced {
            return Ok(chunk);
        }
        reservation.charge(Usage::arriving(length, announced)).await?;
        if announced > 0 || length > SMALL_BODY {
            buffer.reserve_exact(if announced > 0 { announced } else { limit }.saturating_sub(buffer.len()));
        }
        buffer.extend_from_slice(&chunk);
    }
}

fn too_large(limit: usize) -> Problem {
    let limit = if limit >> 20 > 0 { format!("{} MiB", limit >> 20) } else { format!("{limit} bytes") };
    Problem::new(TOO_LARGE, format!("the request exceeds the limit of {limit}"))
}

/// Discards whatever a refusal leaves unread of the body. Hyper would otherwise close the connection without notice,
/// which breaks the client's upload or its next request.
pub(crate) fn drain_on_drop(request: Request) -> Request {
    if request.body().is_end_stream() || request.headers().contains_key(header::EXPECT) {
        return request;
    }
    request.map(|body| Body::new(DrainOnDrop(body)))
}

struct DrainOnDrop(Body);

impl HttpBody for DrainOnDrop {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Pin::new(&mut self.0).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

impl Drop for DrainOnDrop {
    fn drop(&mut self) {
        if !self.0.is_end_stream() {
            drain(std::mem::take(&mut self.0).into_data_stream());
        }
    }
}

fn drain(mut chunks: BodyDataStream) {
    tokio::spawn(tokio::time::timeout(LINGER, async move { while let Some(Ok(_)) = chunks.next().await {} }));
}

/// Copies a response's body, if it is already in memory and has at most `limit` bytes. A stream has no known length.
pub(crate) async fn copy(response: Response, limit: usize) -> (Response, Option<Bytes>) {
    if response.body().size_hint().exact().is_none_or(|length| length > limit as u64) {
        return (response, None);
    }
    let (parts, body) = response.into_parts();
    match to_bytes(body, limit).await {
        Ok(body) => (Response::from_parts(parts, Body::from(body.clone())), Some(body)),
        Err(error) => (Problem::new(INTERNAL, format!("cannot read the response body: {error}")).into_response(), None),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_body_times_out() {
        let chunks = stream::iter([Ok::<_, std::io::Error>("half")]).chain(stream::pending());
        let (parts, body) = Request::new(Body::from_stream(chunks)).into_parts();
        let started = Instant::now();
        assert_eq!(read(&parts, body, 100).await.unwrap_err().status, 408);
        assert_eq!(started.elapsed(), READ_TIMEOUT);
    }
}
