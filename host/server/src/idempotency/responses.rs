//! Runs a request, or returns the response that is saved under its key.

use std::sync::Arc;

use axum::{body::Body, extract::Request, http::Method, response::Response};
use sha2::{Digest, Sha256};
use sprag_core::ids::SessionId;
use sprag_store::{membership::Membership, shared::SharedState};

use super::{
    key::{KeyPolicy, RequestDigest, read_key},
    local::LocalResponses,
    shared::{self, PendingKey},
};
use crate::{
    access::Access,
    body::{self, BodyCharge},
    problem::Problem,
};

/// A request with a [`PendingKey`] stays in memory in case it has to run again. A larger one reserves its key first.
const MAX_REPEATABLE: usize = 1 << 20;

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
        run: impl Fn(Request) -> F + Send + Sync + 'static,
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
        let content = body::read(&parts, content, max_body).await?;
        // Hosts of different releases compare these digests, which cover the path without `/api`.
        let target = parts.uri.path_and_query().map_or("", |target| target.as_str());
        let target = target.strip_prefix("/api").unwrap_or(target);
        let head = format!("{}\0{target}\0", parts.method);
        let digest: [u8; 32] = Sha256::new_with_prefix(head).chain_update(&content).finalize().into();
        parts.extensions.insert(RequestDigest(digest));
        let responses = Arc::clone(self);
        // A separate task finishes the request and saves its response even if the client disconnects.
        let task = tokio::spawn(async move {
            let _charge = parts.extensions.get::<BodyCharge>().cloned();
            let database = responses.database.as_ref().filter(|_| policy != KeyPolicy::SaveLocally);
            if let Some((state, membership)) = database
                && policy == KeyPolicy::Commit
                && content.len() <= MAX_REPEATABLE
            {
                let pending = PendingKey::new(membership, &key, digest);
                let mut request = Request::from_parts(parts.clone(), Body::from(content.clone()));
                request.extensions_mut().insert(pending.clone());
                let response = run(request).await;
                if !response.status().is_client_error() {
                    return Ok(pending.save_later(state, response).await);
                }
            }
            // The handler starts only when this future is polled.
            let run = run(Request::from_parts(parts, Body::from(content)));
            match database {
                Some((state, membership)) => shared::run_once(state, membership, &key, digest, run).await,
                None => Ok(responses.local.run_once(key, digest, run).await),
            }
        });
        let result = task.await.unwrap_or_else(|error| Err(sprag_api::Error::Unavailable(error.to_string())));
        Ok(result?)
    }
}
