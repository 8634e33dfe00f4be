//! The routes of the `[host] applications` listener, which can be public.

use std::sync::Arc;

use axum::{
    Json, Router,
    extract::{Request, State},
    http::StatusCode,
    middleware,
    routing::get,
};
use serde_json::{Value, json};

use super::{Ops, Shared, alive};
use crate::{
    access::Role,
    api::Route,
    gate,
    problem::{NO_SUCH_PLACE, Problem},
};

/// Host names are not checked: DNS rebinding gains nothing where every route that acts needs a credential.
pub(super) fn router(routes: Vec<Route>, shared: Arc<Shared>) -> Router {
    // Authenticating each route, not the router, makes everything else 404 with or without a token.
    let authenticate = middleware::from_fn_with_state(shared.clone(), gate::api);
    let api = routes
        .into_iter()
        .filter(|route| route.role == Role::App)
        .fold(Router::new(), |api, route| api.route(route.path, route.handler.route_layer(authenticate.clone())));
    Router::new()
        .nest("/api", api)
        .route("/healthz", get(alive))
        .route("/readyz", get(ready))
        .fallback(not_found)
        .method_not_allowed_fallback(not_found)
        .layer(middleware::map_response(|response| async { gate::add_security_headers(response) }))
        .with_state(shared)
}

async fn not_found(request: Request) -> Problem {
    let detail = format!(
        "no route matches this {} request; this address serves only sends, calls, queries and incoming webhooks",
        request.method()
    );
    Problem::new(NO_SUCH_PLACE, detail)
}

/// Omits the checks, which name endpoints and stores.
async fn ready(State(shared): Ops) -> (StatusCode, Json<Value>) {
    let ready = shared.readiness.look(shared.operations.health()).await.ready;
    (if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, Json(json!({ "ready": ready })))
}
