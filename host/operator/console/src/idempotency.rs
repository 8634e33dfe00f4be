//! A mutation that is sent twice with one `Idempotency-Key` happens once.
//!
//! Sends and actions on events commit their key with their effect, so they are safe over a crash; [`local`] covers
//! everything else while the process lives. It holds no answer that only shows something: a repeat may look again.
//! Hosts on the PostgreSQL engine use [`shared`] instead.

mod erase;
mod local;
mod shared;

use std::sync::Arc;

use axum::{
    body::Body,
    extract::Request,
    http::{HeaderMap, HeaderName, Method, StatusCode},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use sha2::{Digest, Sha256};
use sprag_core::ids::SessionId;

pub(crate) use self::local::Answers;
use crate::{
    MAX_DEPLOYMENT, MAX_REQUEST,
    access::Access,
    problem::{BAD_REQUEST, KEY_IN_USE, KEY_REUSED, Problem},
    routes::Shared,
};

/// An answer with this among its extensions is not remembered: it is a secret, or changed nothing.
#[derive(Clone, Copy)]
pub(crate) struct Unkept;

/// The digest of a request that has a key, among its extensions.
#[derive(Clone, Copy)]
pub(crate) struct RequestDigest(pub(crate) [u8; 32]);

pub(crate) fn key_reused() -> Problem {
    Problem::new(KEY_REUSED, "this Idempotency-Key was used for another request")
}

/// Answers above this size are not remembered. Of what changes something only a large group of events has one, and those keep their key themselves.
const LARGEST_ANSWER: usize = 4 << 20;
const LONGEST_KEY: usize = 255;
pub(crate) const HEADER: HeaderName = HeaderName::from_static("idempotency-key");

struct Entry {
    request: [u8; 32],
    /// None while the first request is being answered.
    answer: Option<SavedResponse>,
}

type SavedResponse = (StatusCode, HeaderMap, Bytes);

impl Entry {
    /// The response to a later request with this entry's key.
    fn respond(&self, request: [u8; 32]) -> Response {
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

/// The key of a request; a wrong one is an error.
pub(crate) fn key(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let Some(value) = headers.get(&HEADER) else { return Ok(None) };
    match value.to_str() {
        Ok(key) if !key.trim().is_empty() && key.len() <= LONGEST_KEY => Ok(Some(key.to_owned())),
        _ => Err(Problem::new(
            BAD_REQUEST,
            format!("Idempotency-Key must be 1 to {LONGEST_KEY} printable ASCII characters"),
        )),
    }
}

pub(crate) async fn once<F: Future<Output = Response> + Send + 'static>(
    shared: Arc<Shared>,
    request: Request,
    run: impl FnOnce(Request, Arc<Shared>) -> F,
) -> Result<Response, Problem> {
    // A repeated query must see the current data.
    if request.uri().path().starts_with("/api/query/") {
        return Ok(run(request, shared).await);
    }
    // A call's key is its message id, and the endpoint stores its answer.
    let applies = request.method() != Method::GET && !request.uri().path().starts_with("/api/call/");
    let Some(key) = key(request.headers())?.filter(|_| applies) else { return Ok(run(request, shared).await) };
    // A key is its sender's own: another's request with the same one has another answer.
    let access = request.extensions().get::<Access>();
    let sender = access.map_or("", |access| access.name.as_str());
    // The gate has checked the role of a POST, so only a caller that can deploy gets the larger buffer.
    let is_deployment = request.method() == Method::POST
        && request.uri().path() == "/api/deployments"
        && access.is_some_and(|access| access.endpoint.is_none());
    let limit = if is_deployment { MAX_DEPLOYMENT } else { MAX_REQUEST };
    let key = format!("{sender} {key}");
    let (mut parts, body) = request.into_parts();
    let body = crate::body::read(&parts.headers, body, limit).await?;
    // Hosts of different releases compare these digests, which cover the path without `/api`.
    let target = parts.uri.path_and_query().map_or("", |target| target.as_str());
    let target = target.strip_prefix("/api").unwrap_or(target);
    let head = format!("{}\0{target}\0", parts.method);
    // Sign-in links are never saved, and must work during a database outage.
    let state = shared.token_store.state.clone().filter(|_| parts.uri.path() != "/api/links");
    let digest: [u8; 32] = Sha256::new_with_prefix(head).chain_update(&body).finalize().into();
    parts.extensions.insert(RequestDigest(digest));
    // The handler starts only when this future is polled.
    let run = run(Request::from_parts(parts, Body::from(body)), Arc::clone(&shared));
    // A separate task finishes the request and saves its response even if the client disconnects.
    let result = tokio::spawn(async move {
        match state.zip(shared.membership.as_ref()) {
            Some((state, membership)) => shared::run_once(state, membership, key, digest, run).await,
            None => Ok(shared.answers.run_once(key, digest, run).await),
        }
    });
    let result = result.await.unwrap_or_else(|error| Err(sprag_api::Error::Unavailable(error.to_string())));
    Ok(result?)
}

/// Counts the saved responses that name one of these sessions and, if `erases`, replaces them. Their keys stay taken,
/// so a repeated request still does not run.
pub(crate) async fn erase_responses(shared: &Shared, sessions: &[SessionId], erases: bool) -> sprag_api::Result<u64> {
    match &shared.token_store.state {
        Some(state) => shared::erase(state, sessions, erases).await,
        None => Ok(shared.answers.erase(sessions, erases)),
    }
}

/// Returns the response, and a copy if a repeated request should get the same one.
async fn capture(response: Response) -> (Response, Option<SavedResponse>) {
    // A server's failure is no answer to keep: the repeat may do better.
    if response.status().is_server_error() || response.extensions().get::<Unkept>().is_some() {
        return (response, None);
    }
    let (response, body) = crate::body::copy(response, LARGEST_ANSWER).await;
    let saved = body.map(|body| (response.status(), response.headers().clone(), body));
    (response, saved)
}
