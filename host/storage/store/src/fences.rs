//! Fencing tokens, which stop a host from writing for a session that it has lost.

use sprag_core::ids::{EndpointName, SessionId};
use sprag_macros::async_trait;

use crate::error::Error;

/// The state key whose version fences a whole endpoint. Its prefix hides it from handlers and operators.
///
/// Every commit may read it, so a store must not serialise its readers.
pub const ENDPOINT_FENCE_KEY: &str = "$sprag/call/source-mode";

/// The result of [`Fences::open_claim`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenedClaim {
    pub token: i64,
    /// Earlier claims on the session that have not been closed.
    pub unclosed: u32,
}

#[async_trait]
pub trait Fences: Send + Sync + 'static {
    /// Issues the session a token that is higher than all its earlier ones. Once this returns, a write with an earlier
    /// token has either committed or will fail with [`Error::Fenced`]. See also [`crate::rules::FENCE_RETENTION`].
    ///
    /// The claim counts until [`Fences::close_claim`], so one that stays open is evidence of a crash. A store in the
    /// data directory need not count, because the flight recorder is there too.
    async fn open_claim(&self, endpoint: &EndpointName, session: &SessionId) -> Result<OpenedClaim, Error>;

    /// Subtracts one from the session's open claims, if it has any. Its newest token stays valid.
    async fn close_claim(&self, endpoint: &EndpointName, session: &SessionId) -> Result<(), Error>;

    /// [`Fences::open_claim`] for a caller that needs only the token.
    async fn fence(&self, endpoint: &EndpointName, session: &SessionId) -> Result<i64, Error> {
        Ok(self.open_claim(endpoint, session).await?.token)
    }
}
