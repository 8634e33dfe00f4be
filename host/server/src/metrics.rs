//! `/metrics`. Another crate writes its text.

use std::sync::Arc;

use axum::{Router, http::header, middleware, response::IntoResponse as _, routing::get};
use futures_util::future::BoxFuture;

use crate::{
    gate::{self, GateState},
    problem::wrong_method,
};

/// The source of the response to `/metrics`.
#[derive(Clone)]
pub struct Metrics {
    pub content_type: &'static str,
    /// Writes the text of one scrape. It must finish within a few seconds.
    pub text: Arc<dyn Fn() -> BoxFuture<'static, String> + Send + Sync>,
}

/// Metrics contain configured names and counts, but no message data. A host on loopback therefore serves them without
/// a token, like `/readyz`.
pub(crate) fn router(metrics: Metrics, state: &Arc<GateState>) -> Router {
    let scrape = move || {
        let metrics = metrics.clone();
        async move { ([(header::CONTENT_TYPE, metrics.content_type)], (metrics.text)().await).into_response() }
    };
    Router::new()
        .route("/metrics", get(scrape).fallback(wrong_method))
        .layer(middleware::from_fn_with_state(Arc::clone(state), gate::require_reader_beyond_loopback))
        .layer(middleware::from_fn_with_state(Arc::clone(state), gate::check_host))
}
