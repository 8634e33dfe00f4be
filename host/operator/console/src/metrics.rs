//! The door for scrapers: a text that somebody else makes, since this crate knows no metrics.

use std::{future::Future, pin::Pin, sync::Arc};

use axum::{Router, http::header, middleware, response::IntoResponse as _, routing::get};

use crate::{
    gate,
    routes::{Shared, wrong_method},
};

/// What `/metrics` answers.
#[derive(Clone)]
pub struct Metrics {
    pub content_type: &'static str,
    /// Makes the text of one scrape. It must answer within a few seconds.
    pub text: Arc<dyn Fn() -> Pin<Box<dyn Future<Output = String> + Send>> + Send + Sync>,
}

/// Adds `/metrics`. It holds names of the configuration and counts, and nothing of a message, so whoever reaches loopback may read it, like `/readyz`,
/// and a scraper there needs no secret. A host that may be called by other names can be called from elsewhere: it asks for a token.
pub(crate) fn beside(app: Router, metrics: Option<Metrics>, shared: Arc<Shared>) -> Router {
    let Some(metrics) = metrics else { return app };
    let scrape = move || {
        let metrics = metrics.clone();
        async move { ([(header::CONTENT_TYPE, metrics.content_type)], (metrics.text)().await).into_response() }
    };
    let door = Router::new()
        .route("/metrics", get(scrape).fallback(wrong_method))
        .layer(middleware::from_fn_with_state(shared.clone(), gate::known_beyond_loopback))
        .layer(middleware::from_fn_with_state(shared, gate::protect));
    app.merge(door)
}
