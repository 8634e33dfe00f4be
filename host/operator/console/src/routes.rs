//! The operator's routes, with a file per resource.

mod actions;
mod backup;
mod entities;
mod erasure;
mod exchange;
mod handlers;
mod jobs;
mod listings;
mod live;
mod offsets;
mod outcomes;
mod paging;
mod path_id;
mod releases;
mod replay;
mod schedules;
mod state;
mod storage;
mod tokens;
mod workflows;

use std::sync::Arc;

use axum::{Router, routing::post};
use sprag_api::{Operations, offsets::Offsets, releases::Releases, schedules::Schedules};
use sprag_server::{RouteSet, Server, limit::SignInLimit, problem::wrong_method};

pub use self::backup::AUDIT_ERROR;
use crate::{context::ConsoleState, web};

/// The operator's routes and the pages of the web console, for `server`.
pub fn routes(
    server: &Server,
    operations: Operations,
    releases: Arc<dyn Releases + Send + Sync>,
    schedules: Arc<dyn Schedules>,
    offsets: Arc<dyn Offsets>,
) -> RouteSet {
    let console = Arc::new(ConsoleState {
        operations,
        releases,
        schedules,
        offsets,
        tokens: Arc::clone(server.tokens()),
        sign_ins: SignInLimit::default(),
        address: server.address(),
        shutdown: server.shutdown().clone(),
    });
    // This order numbers the OpenAPI schemas that share a name, so new resources go last.
    let resources = [
        listings::routes(),
        actions::routes(),
        exchange::routes(),
        tokens::routes(),
        backup::routes(),
        storage::routes(),
        schedules::routes(),
        entities::routes(),
        handlers::routes(),
        state::routes(),
        replay::routes(),
        live::routes(),
        releases::routes(),
        erasure::routes(),
        workflows::routes(),
        offsets::routes(),
        jobs::routes(),
        outcomes::routes(),
    ];
    let sign_in = Router::new().route("/api/session", post(tokens::exchange).fallback(wrong_method));
    RouteSet::default()
        .with_pages(sign_in.with_state(Arc::clone(&console)))
        .with_pages(web::pages())
        .with_routes(console, resources.into_iter().flatten().collect())
}
