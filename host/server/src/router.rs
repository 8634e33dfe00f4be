//! Builds the routers of the two listeners.

use std::{collections::BTreeSet, sync::Arc};

use axum::{
    Json, Router,
    extract::Request,
    middleware,
    response::{IntoResponse as _, Response},
    routing::{self, MethodFilter, MethodRouter, get},
};

use crate::{
    gate::{self, Gate, GateState},
    headers::add_security_headers,
    idempotency::KeyPolicy,
    metrics::{self, Metrics},
    openapi,
    probes::{self, Probes},
    problem::{NO_SUCH_PLACE, Problem, wrong_method},
    route_set::{BoundRoute, RouteSet},
};

/// The router of `[host] console`, with all routes.
pub(crate) fn main(routes: &RouteSet, state: &Arc<GateState>, probes: &Arc<Probes>, metrics: Metrics) -> Router {
    let document = openapi::document(routes.api.iter().map(|route| &route.spec));
    // The routes are not nested under `/api`, because nesting rewrites the URI of every request.
    let mut api = Router::new();
    let mut paths = BTreeSet::new();
    for route in &routes.api {
        let mut methods = method_router(route, route.gate());
        // A path can have only one fallback.
        if paths.insert(route.spec.path) {
            methods = methods.fallback::<Gate, ()>(Gate::fallback(wrong_method, route.spec.keys));
        }
        api = api.route(&route.spec.full_path(), methods);
    }
    Router::new()
        .nest("/api", Router::new().fallback::<Gate, ()>(Gate::fallback(unknown_path, KeyPolicy::Save)))
        .route("/api/openapi.json", get(move || async move { Json(document) }))
        .route("/healthz", get(probes::alive))
        .route("/readyz", get(probes::ready_with_checks).with_state(Arc::clone(probes)))
        .fallback(unknown_path)
        .method_not_allowed_fallback(wrong_method)
        .merge(routes.pages.clone().with_state::<Arc<GateState>>(()))
        .layer(middleware::from_fn_with_state(Arc::clone(state), gate::check_host))
        // Merged after the layer, because each gate checks the host name itself.
        .merge(api)
        .with_state::<()>(Arc::clone(state))
        .merge(metrics::router(metrics, state))
        .merge(routes.webhooks.clone())
        .with_state(())
}

/// The router of `[host] applications`, which can be public.
///
/// Host names are not checked: DNS rebinding gains nothing where every route that acts needs a credential.
pub(crate) fn applications(routes: &RouteSet, state: &Arc<GateState>, probes: &Arc<Probes>) -> Router {
    // Only these routes authenticate, so everything else is 404 with or without a token.
    let mut api = Router::new();
    for route in routes.api.iter().filter(|route| route.spec.role.is_for_applications()) {
        api = api.route(&route.spec.full_path(), method_router(route, route.gate().for_any_host()));
    }
    Router::new()
        .route("/healthz", get(probes::alive))
        .route("/readyz", get(probes::ready).with_state(Arc::clone(probes)))
        .method_not_allowed_fallback(not_for_applications)
        .layer(middleware::map_response(|response| async { add_security_headers(response) }))
        .fallback(not_for_applications)
        .merge(api.method_not_allowed_fallback(not_for_applications))
        .with_state::<()>(Arc::clone(state))
        .merge(routes.webhooks.clone())
        .with_state(())
}

fn method_router(route: &BoundRoute, gate: Gate) -> MethodRouter<Arc<GateState>> {
    let filter = MethodFilter::try_from(route.spec.method.clone()).expect("a standard method");
    routing::on::<Gate, (), Arc<GateState>>(filter, gate)
}

async fn unknown_path(request: Request) -> Problem {
    Problem::new(NO_SUCH_PLACE, format!("no route matches {}; see /api/openapi.json", request.uri().path()))
}

async fn not_for_applications(request: Request) -> Response {
    let detail = format!(
        "no route matches this {} request; this address serves only sends, calls, queries, workers and incoming \
         webhooks",
        request.method()
    );
    add_security_headers(Problem::new(NO_SUCH_PLACE, detail).into_response())
}
