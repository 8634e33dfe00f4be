//! `/healthz` and `/readyz`, which need no token.

use std::sync::Arc;

use axum::{Json, extract::State, http::StatusCode};
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use sprag_api::view::Health;

use crate::readiness::{self, Readiness};

/// Runs the host's health checks.
pub type HealthSource = Box<dyn Fn() -> BoxFuture<'static, Health> + Send + Sync>;

pub(crate) struct Probes {
    source: HealthSource,
    cache: Readiness,
    is_loopback_only: bool,
}

impl Probes {
    pub(crate) fn new(source: HealthSource, is_loopback_only: bool) -> Self {
        Self { source, cache: Readiness::default(), is_loopback_only }
    }

    async fn health(&self) -> Health {
        self.cache.look(async { (self.source)().await }).await
    }
}

pub(crate) async fn alive() -> &'static str {
    "ok\n"
}

pub(crate) async fn ready_with_checks(State(probes): State<Arc<Probes>>) -> (StatusCode, Json<Health>) {
    let health = readiness::redact(probes.health().await, probes.is_loopback_only);
    (status(health.ready), Json(health))
}

/// Omits the checks, which name endpoints and stores.
pub(crate) async fn ready(State(probes): State<Arc<Probes>>) -> (StatusCode, Json<Value>) {
    let ready = probes.health().await.ready;
    (status(ready), Json(json!({ "ready": ready })))
}

fn status(is_ready: bool) -> StatusCode {
    if is_ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}
