//! Ends a held request, or a streamed response, when its token expires or is revoked.

use std::sync::Arc;

use axum::{
    body::{Body, HttpBody as _},
    response::{IntoResponse as _, Response},
};
use futures_util::StreamExt as _;

use crate::{
    access::Access,
    problem::{Problem, UNAUTHORIZED},
    tokens::Tokens,
};

/// To the route, the end of the token looks like a client that has disconnected.
pub(crate) async fn respond_while_valid(
    tokens: &Arc<Tokens>,
    access: Access,
    responding: impl Future<Output = Response>,
) -> Response {
    let response = tokio::select! {
        biased;
        response = responding => Some(response),
        () = tokens.wait_until_invalid(&access) => None,
    };
    let Some(response) = response.filter(|_| tokens.is_valid(&access)) else {
        let detail = "the token has expired or was revoked during the request; a message or an action that the host \
            had already accepted still takes effect";
        return Problem::new(UNAUTHORIZED, detail).into_response();
    };
    if response.body().size_hint().exact().is_some() {
        return response;
    }
    let tokens = Arc::clone(tokens);
    let invalidated = async move { tokens.wait_until_invalid(&access).await };
    response.map(|body| Body::from_stream(body.into_data_stream().take_until(invalidated)))
}
