//! The routes of the `[host] applications` listener, which can be public.

use std::sync::Arc;

use axum::{
    Json, Router,
    extract::{Request, State},
    http::StatusCode,
    middleware,
    response::{IntoResponse as _, Response},
    routing::get,
};
use serde_json::{Value, json};

use super::{Ops, Shared, alive};
use crate::{
    access::Role,
    api::{self, Route},
    gate,
    problem::{NO_SUCH_PLACE, Problem},
};

/// Host names are not checked: DNS rebinding gains nothing where every route that acts needs a credential.
pub(super) fn router(routes: Vec<Route>, shared: Arc<Shared>) -> Router {
    let routes = Vec::from_iter(routes.into_iter().filter(|route| route.role == Role::App).map(Route::for_any_host));
    // Only these routes authenticate, so everything else is 404 with or without a token.
    let api = api::router(&routes);
    Router::new()
        .route("/healthz", get(alive))
        .route("/readyz", get(ready))
        .method_not_allowed_fallback(not_found)
        .layer(middleware::map_response(|response| async { gate::add_security_headers(response) }))
        .fallback(not_found)
        .merge(api.method_not_allowed_fallback(not_found))
        .with_state(shared)
}

async fn not_found(request: Request) -> Response {
    let detail = format!(
        "no route matches this {} request; this address serves only sends, calls, queries and incoming webhooks",
        request.method()
    );
    gate::add_security_headers(Problem::new(NO_SUCH_PLACE, detail).into_response())
}

/// Omits the checks, which name endpoints and stores.
async fn ready(State(shared): Ops) -> (StatusCode, Json<Value>) {
    let ready = shared.readiness.look(shared.operations.health()).await.ready;
    (if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, Json(json!({ "ready": ready })))
}
