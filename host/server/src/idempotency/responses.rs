//! Runs a request, or returns the response that is saved under its key.

use std::sync::Arc;

use axum::{body::Body, extract::Request, http::Method, response::Response};
use sha2::{Digest, Sha256};
use sprag_core::ids::SessionId;
use sprag_store::{membership::Membership, shared::SharedState};

use super::{
    key::{KeyPolicy, RequestDigest, read_key},
    local::LocalResponses,
    shared,
};
use crate::{access::Access, body, problem::Problem};

pub struct SavedResponses {
    local: LocalResponses,
    database: Option<(SharedState, Membership)>,
}

impl SavedResponses {
    pub(crate) fn local() -> Self {
        Self { local: LocalResponses::default(), database: None }
    }

    pub(crate) fn shared(state: SharedState, membership: Membership) -> Self {
        Self { local: LocalResponses::default(), database: Some((state, membership)) }
    }

    /// Counts the saved responses that name one of these sessions and, if `erases`, replaces them. Their keys stay
    /// taken, so a repeated request still does not run.
    pub async fn erase(&self, sessions: &[SessionId], erases: bool) -> sprag_api::Result<u64> {
        match &self.database {
            Some((state, _)) => shared::erase(state, sessions, erases).await,
            None => Ok(self.local.erase(sessions, erases)),
        }
    }

    /// Buffers up to `max_body` bytes of a request whose response will be saved.
    pub(crate) async fn run_once<F: Future<Output = Response> + Send + 'static>(
        self: &Arc<Self>,
        policy: KeyPolicy,
        max_body: usize,
        request: Request,
        run: impl FnOnce(Request) -> F,
    ) -> Result<Response, Problem> {
        if policy == KeyPolicy::Ignore {
            return Ok(run(request).await);
        }
        let is_saved = request.method() != Method::GET && policy != KeyPolicy::Validate;
        let Some(key) = read_key(request.headers())?.filter(|_| is_saved) else { return Ok(run(request).await) };
        // Each caller has its own keys.
        let caller = request.extensions().get::<Access>().map_or("", |access| access.name.as_str());
        let key = format!("{caller} {key}");
        let (mut parts, content) = request.into_parts();
        let content = body::read(&parts.headers, content, max_body).await?;
        // Hosts of different releases compare these digests, which cover the path without `/api`.
        let target = parts.uri.path_and_query().map_or("", |target| target.as_str());
        let target = target.strip_prefix("/api").unwrap_or(target);
        let head = format!("{}\0{target}\0", parts.method);
        let digest: [u8; 32] = Sha256::new_with_prefix(head).chain_update(&content).finalize().into();
        parts.extensions.insert(RequestDigest(digest));
        // The handler starts only when this future is polled.
        let run = run(Request::from_parts(parts, Body::from(content)));
        let responses = Arc::clone(self);
        // A separate task finishes the request and saves its response even if the client disconnects.
        let task = tokio::spawn(async move {
            match responses.database.as_ref().filter(|_| policy != KeyPolicy::SaveLocally) {
                Some((state, membership)) => shared::run_once(state, membership, key, digest, run).await,
                None => Ok(responses.local.run_once(key, digest, run).await),
            }
        });
        let result = task.await.unwrap_or_else(|error| Err(sprag_api::Error::Unavailable(error.to_string())));
        Ok(result?)
    }
}
