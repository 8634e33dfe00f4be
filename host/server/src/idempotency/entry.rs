//! What is saved under an idempotency key.

use axum::{
    http::{HeaderMap, StatusCode},
    response::{IntoResponse as _, Response},
};
use bytes::Bytes;

use crate::{
    body,
    problem::{KEY_IN_USE, KEY_REUSED, Problem},
};

/// A larger response is not saved. The only change with such a response is an action on a large group of events, and
/// that commits its key itself.
const MAX_SAVED: usize = 4 << 20;

/// A response with this extension is not saved, because it is secret or its request changed nothing.
#[derive(Clone, Copy)]
pub struct NotSaved;

pub(super) type SavedResponse = (StatusCode, HeaderMap, Bytes);

pub(super) struct Entry {
    pub request: [u8; 32],
    /// `None` while the first request is in progress.
    pub answer: Option<SavedResponse>,
}

impl Entry {
    /// The response to a later request with this entry's key.
    pub(super) fn respond(&self, request: [u8; 32]) -> Response {
        if self.request != request {
            return key_reused().into_response();
        }
        match &self.answer {
            Some(saved) => saved.clone().into_response(),
            None => {
                Problem::new(KEY_IN_USE, "a request with this Idempotency-Key is still in progress").into_response()
            }
        }
    }
}

pub fn key_reused() -> Problem {
    Problem::new(KEY_REUSED, "this Idempotency-Key was used for another request")
}

/// Returns the response, and a copy if a repeated request should get the same one.
pub(super) async fn capture(response: Response) -> (Response, Option<SavedResponse>) {
    // After a server error, the repeated request may succeed.
    if response.status().is_server_error() || response.extensions().get::<NotSaved>().is_some() {
        return (response, None);
    }
    let (response, body) = body::copy(response, MAX_SAVED).await;
    let saved = body.map(|body| (response.status(), response.headers().clone(), body));
    (response, saved)
}
