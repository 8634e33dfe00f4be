//! The engine for a broker and a store that cannot commit together.
//!
//! This file claims work, `claim` holds it, `commit` applies decisions and `cleanup` deletes them afterwards.
//! `open_claims` detects crashed holders, and `endpoint_fence` stops a host after its endpoint has changed engines.

mod claim;
mod cleanup;
mod commit;
mod endpoint_fence;
mod notes;
mod open_claims;
mod parts;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use sprag_engine::{Claim, Engine, EntitySettings, Error};
use sprag_macros::async_trait;
use tokio::{
    sync::Mutex,
    time::{Instant, timeout_at},
};

use crate::{claim::SplitClaim, cleanup::Cleanup, commit::Lock, open_claims::OwnClaims};
pub use endpoint_fence::EndpointFence;
pub use parts::Parts;

/// An accept that succeeds within this time suggests a backlog. Additional accepts wait no longer than this.
const BACKLOG_WAIT: Duration = Duration::from_secs(1);

pub struct SplitEngine {
    parts: Arc<Parts>,
    cleanup: Arc<Cleanup>,
    own_claims: Arc<OwnClaims>,
    settings: OnceLock<EntitySettings>,
    requests: Mutex<Requests>,
}

/// Accepts or receives in flight. Only [`Engine::claim`] polls them, so no finished claim waits in a buffer.
#[derive(Default)]
struct Requests {
    pending: FuturesUnordered<BoxFuture<'static, Response>>,
    /// The most claims that `pending` can yield.
    reserved: usize,
    /// Accepts beyond the first. Each is billed, so an idle source gets none.
    extra_accepts: usize,
    /// A failure that is reported after the claims that arrived with it.
    error: Option<Error>,
}

struct Response {
    reserved: usize,
    took: Duration,
    claims: Result<Vec<Arc<dyn Claim>>, Error>,
}

impl SplitEngine {
    pub fn new(parts: Parts) -> Self {
        Self {
            parts: Arc::new(parts),
            cleanup: Arc::default(),
            own_claims: Arc::default(),
            settings: OnceLock::new(),
            requests: Mutex::default(),
        }
    }

    fn top_up(&self, requests: &mut Requests, settings: EntitySettings, max: usize, wait: Duration) {
        if settings.requires_session {
            while requests.reserved < max.min(requests.extra_accepts + 1) {
                let wait = if requests.reserved == 0 { wait } else { wait.min(BACKLOG_WAIT) };
                self.request(requests, settings, 1, wait);
            }
            return;
        }
        let missing = max - requests.reserved;
        // The threshold keeps a trickle of messages from splitting the capacity into many small receives.
        if missing > requests.reserved / 16 {
            self.request(requests, settings, missing, wait);
        }
    }

    fn request(&self, requests: &mut Requests, settings: EntitySettings, count: usize, wait: Duration) {
        let (parts, cleanup, own) = (Arc::clone(&self.parts), Arc::clone(&self.cleanup), Arc::clone(&self.own_claims));
        let began = Instant::now();
        let claims = async move {
            let fence_check = Arc::default();
            let claim = |lock| Arc::new(SplitClaim::new(&parts, &cleanup, &own, &fence_check, lock)) as Arc<dyn Claim>;
            if settings.requires_session {
                let session = parts.transport.accept_next(&parts.source, wait).await?;
                return Ok(session.into_iter().map(Lock::Session).map(claim).collect());
            }
            let deliveries = parts.transport.receive(&parts.source, count, wait).await?;
            let lock = |delivery| Lock::Message {
                delivery,
                duration: settings.lock_duration,
                confirmed_at: Some(began).into(),
            };
            Ok(deliveries.into_iter().map(lock).map(claim).collect())
        };
        requests.reserved += count;
        requests
            .pending
            .push(claims.map(move |claims| Response { reserved: count, took: began.elapsed(), claims }).boxed());
    }
}

#[async_trait]
impl Engine for SplitEngine {
    fn is_shared(&self) -> bool {
        self.parts.is_shared
    }

    fn is_atomic(&self) -> bool {
        false
    }

    async fn settings(&self) -> Result<EntitySettings, Error> {
        if let Some(settings) = self.settings.get() {
            return Ok(*settings);
        }
        let Parts { endpoint, source, transport, expected, .. } = &*self.parts;
        let settings = match (transport.settings(source).await, expected) {
            (Err(Error::Unavailable(why)), Some(expected)) => {
                tracing::warn!(%endpoint, "the source cannot be reached yet; retrying: {why}");
                *expected
            }
            (result, _) => result?,
        };
        Ok(*self.settings.get_or_init(|| settings))
    }

    fn keep_exhausted(&self) {
        self.parts.transport.keep_exhausted(&self.parts.source);
    }

    async fn claim(&self, max: usize, wait: Duration) -> Result<Vec<Arc<dyn Claim>>, Error> {
        if self.parts.endpoint_fence.is_revoked() {
            return Err(Error::Refused("another host has taken the endpoint over".to_owned()));
        }
        let settings = self.settings().await?;
        let deadline = Instant::now() + wait;
        let mut requests = self.requests.lock().await;
        if requests.reserved > max {
            *requests = Requests::default();
        }
        let mut claims = Vec::new();
        loop {
            if let Some(error) = requests.error.take() {
                *requests = Requests::default();
                return Err(error);
            }
            self.top_up(&mut requests, settings, max, wait);
            let Ok(mut next @ Some(_)) = timeout_at(deadline, requests.pending.next()).await else { return Ok(claims) };
            while let Some(response) = next {
                requests.reserved -= response.reserved;
                let has_backlog =
                    response.took < BACKLOG_WAIT && response.claims.as_ref().is_ok_and(|it| !it.is_empty());
                requests.extra_accepts = if has_backlog { requests.extra_accepts + 1 } else { 0 };
                match response.claims {
                    Ok(more) => claims.extend(more),
                    Err(error) => requests.error = Some(error),
                }
                next = requests.pending.next().now_or_never().flatten();
            }
            if !claims.is_empty() || requests.error.is_none() && Instant::now() >= deadline {
                return Ok(claims);
            }
        }
    }

    async fn suspend(&self) {
        *self.requests.lock().await = Requests::default();
    }
}
