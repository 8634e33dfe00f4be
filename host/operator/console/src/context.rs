//! What the operator's routes share: their services, and the caller of a request.

use std::{net::SocketAddr, ops::Deref, sync::Arc};

use axum::{Json, extract::FromRequestParts, http::request::Parts};
use sprag_api::{Caller, Operations, offsets::Offsets, releases::Releases, schedules::Schedules};
use sprag_server::{
    Documented, Route, Shutdown, access::Access, extract::Authenticated, limit::SignInLimit, problem::Problem,
    tokens::TokenStore,
};

pub(crate) type ConsoleRoute = Route<Arc<ConsoleState>>;
pub(crate) type JsonResult<T> = Result<Json<T>, Problem>;

pub(crate) struct ConsoleState {
    pub operations: Operations,
    pub releases: Arc<dyn Releases + Send + Sync>,
    pub schedules: Arc<dyn Schedules>,
    pub offsets: Arc<dyn Offsets>,
    pub tokens: Arc<TokenStore>,
    pub sign_ins: SignInLimit,
    pub address: SocketAddr,
    pub shutdown: Shutdown,
}

/// The console's state, with the authenticated caller of one request.
pub(crate) struct Context {
    pub state: Arc<ConsoleState>,
    pub access: Access,
    pub caller: Caller,
}

impl Deref for Context {
    type Target = ConsoleState;

    fn deref(&self) -> &ConsoleState {
        &self.state
    }
}

impl FromRequestParts<Arc<ConsoleState>> for Context {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<ConsoleState>) -> Result<Self, Problem> {
        let Authenticated { access, caller, .. } = Authenticated::from_request_parts(parts, state).await?;
        Ok(Self { state: Arc::clone(state), access, caller })
    }
}

impl Documented for Context {}

/// Runs a change in its own task, so that a client that disconnects cannot stop it before it is audited.
pub(crate) async fn finish<T: Send + 'static>(
    change: impl Future<Output = sprag_api::Result<T>> + Send + 'static,
) -> JsonResult<T> {
    let result = tokio::spawn(change).await.map_err(|error| sprag_api::Error::Unavailable(error.to_string()))?;
    Ok(Json(result?))
}
