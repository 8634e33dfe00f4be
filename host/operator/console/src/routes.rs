//! What can be asked for, and how an answer is written.
//!
//! `listings` read, `actions` act, `tokens` are about who may. Each adds its places to one [`Api`], which makes the routes and the OpenAPI document.

mod actions;
mod applications;
mod backup;
mod call;
mod entities;
mod exchange;
mod handlers;
mod listings;
mod paging;
mod query;
mod replay;
mod schedules;
mod send;
mod state;
mod storage;
mod tokens;

use std::{borrow::Cow, net::SocketAddr, sync::Arc};

use axum::{
    Extension, Json, Router,
    extract::{
        FromRequest, FromRequestParts, Path, Query, Request, State,
        rejection::{PathRejection, QueryRejection},
    },
    http::{StatusCode, request::Parts},
    middleware,
    response::{IntoResponse, Response},
    routing::{get, post},
};
use serde::{Deserialize, de::DeserializeOwned};
use sprag_api::{Caller, Operations, view::LiveEvent};
use sprag_core::{
    ids::EntityName,
    input::{json, text},
    time::Timestamp,
};
use tokio::sync::watch;

use crate::{
    Config, MAX_REQUEST,
    access::{Access, Tokens, shared::TokenStore},
    api::Api,
    body, gate,
    idempotency::{self, Answers},
    limit::Limits,
    live,
    oidc::Provider,
    problem::{BAD_REQUEST, NO_SUCH_PLACE, Problem, WRONG_METHOD},
    readiness::Readiness,
    web,
};

/// Most messages of one send.
pub(crate) const MOST_MESSAGES: usize = 1_000;
/// Most headers of all messages of one send. Each takes about 100 bytes of memory, however short it is.
const MAX_HEADERS: usize = 100_000;

/// What every request can reach.
pub(crate) struct Shared {
    pub operations: Arc<dyn Operations>,
    pub tokens: Arc<Tokens>,
    pub token_store: TokenStore,
    /// An identity provider whose tokens count, too.
    pub identities: Option<Arc<Provider>>,
    pub limits: Limits,
    pub address: SocketAddr,
    /// Names that it may be called by, beside loopback's.
    pub names: Vec<String>,
    pub reserved_id_prefixes: Vec<String>,
    pub answers: Answers,
    readiness: Readiness,
    stopped: watch::Receiver<bool>,
}

impl Shared {
    pub(crate) fn new(
        operations: Arc<dyn Operations>,
        config: &Config,
        token_store: TokenStore,
        identities: Option<Arc<Provider>>,
        address: SocketAddr,
        stopped: watch::Receiver<bool>,
    ) -> Arc<Self> {
        Arc::new(Self {
            operations,
            tokens: token_store.local(),
            token_store,
            identities,
            limits: Limits::default(),
            address,
            names: config.names.clone(),
            reserved_id_prefixes: config.reserved_id_prefixes.clone(),
            answers: Answers::default(),
            readiness: Readiness::default(),
            stopped,
        })
    }

    pub(crate) fn now(&self) -> Timestamp {
        sprag_clock::now()
    }

    /// True when the host stops.
    pub(crate) fn stopped(&self) -> watch::Receiver<bool> {
        self.stopped.clone()
    }

    /// Refuses an entity that a token for one endpoint has nothing to do with: all but the endpoint's source.
    async fn entity_of(&self, access: &Access, entity: &EntityName) -> Result<(), Problem> {
        let Some(only) = &access.endpoint else { return Ok(()) };
        let endpoints = self.operations.endpoints().await?;
        let own = endpoints.items.iter().any(|line| line.endpoint == *only && line.source == *entity);
        if own { Ok(()) } else { Err(access.limited(only, &format!("entity {entity}"))) }
    }
}

type Ops = State<Arc<Shared>>;
type Answer<T> = Result<Json<T>, Problem>;

/// Who acts, and under which key.
pub(crate) struct By {
    pub access: Access,
    pub caller: Caller,
}

impl FromRequestParts<Arc<Shared>> for By {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, shared: &Arc<Shared>) -> Result<Self, Problem> {
        let Extension(access) = Extension::<Access>::from_request_parts(parts, shared)
            .await
            .map_err(|_| Problem::new(crate::problem::UNAUTHORIZED, "the request is not authenticated"))?;
        Ok(Self::new(access, idempotency::key(&parts.headers)?))
    }
}

/// The routers of the console's listener and of the application listener.
pub(crate) fn app(shared: Arc<Shared>) -> (Router, Router) {
    let api = storage::add(backup::add(tokens::add(exchange::add(actions::add(listings::add(Api::new()))))));
    let api = query::add(call::add(send::add(schedules::add(api))));
    let (routes, document) = replay::add(state::add(handlers::add(entities::add(api))))
        .stream::<sprag_api::Scope, LiveEvent, _, _>(
            "/live",
            "live",
            "Stream LiveEvent objects as server-sent events",
            live::live,
        )
        .finish();
    let api = routes
        .all
        .fallback(no_such_place)
        .method_not_allowed_fallback(wrong_method)
        .layer(middleware::from_fn_with_state(shared.clone(), gate::api));
    let console = Router::new()
        .nest("/api", api)
        .route("/api/session", post(tokens::exchange))
        .route("/api/openapi.json", get(move || async move { Json(document) }))
        .route("/healthz", get(alive))
        .route("/readyz", get(ready))
        .fallback(no_such_place)
        .method_not_allowed_fallback(wrong_method)
        .layer(middleware::from_fn_with_state(shared.clone(), gate::protect))
        .merge(web::pages(&shared))
        .with_state(shared.clone());
    (console, applications::router(routes.applications, shared))
}

async fn no_such_place(request: Request) -> Problem {
    Problem::new(NO_SUCH_PLACE, format!("no route matches {}; see /api/openapi.json", request.uri().path()))
}

pub(crate) async fn wrong_method(request: Request) -> Problem {
    Problem::new(WRONG_METHOD, format!("method {} is not allowed for {}", request.method(), request.uri().path()))
}

/// A request body of at most `LIMIT` bytes, decoded from UTF-8 or UTF-16.
struct TextBody<const LIMIT: usize = MAX_REQUEST>(String);

impl<const LIMIT: usize> FromRequest<Arc<Shared>> for TextBody<LIMIT> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &Arc<Shared>) -> Result<Self, Problem> {
        let (parts, content) = request.into_parts();
        let bytes = body::read(&parts.headers, content, LIMIT).await?;
        let bom = match text::decode(&bytes).map_err(invalid_body)? {
            Cow::Owned(converted) => return Ok(Self(converted)),
            Cow::Borrowed(text) => bytes.len() - text.len(),
        };
        // This reuses the buffer.
        String::from_utf8(bytes.into()).map_err(invalid_body).map(|mut text| {
            text.drain(..bom);
            Self(text)
        })
    }
}

/// An empty body counts as `{}`.
fn parse<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T, Problem> {
    json::from_str(if text.trim().is_empty() { "{}" } else { text }).map_err(invalid_body)
}

fn invalid_body(error: impl std::fmt::Display) -> Problem {
    Problem::new(BAD_REQUEST, format!("invalid request body: {error}"))
}

/// A JSON body of at most `LIMIT` bytes.
struct Input<T, const LIMIT: usize = MAX_REQUEST>(T);

impl<T: DeserializeOwned, const LIMIT: usize> FromRequest<Arc<Shared>> for Input<T, LIMIT> {
    type Rejection = Problem;

    async fn from_request(request: Request, shared: &Arc<Shared>) -> Result<Self, Problem> {
        parse(&TextBody::<LIMIT>::from_request(request, shared).await?.0).map(Self)
    }
}

/// A part of the path whose mistakes are problems.
struct Named<T>(T);

impl<T: DeserializeOwned + Send> FromRequestParts<Arc<Shared>> for Named<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, shared: &Arc<Shared>) -> Result<Self, Problem> {
        let named: Result<Path<T>, PathRejection> = Path::from_request_parts(parts, shared).await;
        named.map(|Path(named)| Self(named)).map_err(|rejection| Problem::new(BAD_REQUEST, rejection.body_text()))
    }
}

/// Query parameters whose mistakes are problems.
pub(crate) struct Asked<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequestParts<Arc<Shared>> for Asked<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, shared: &Arc<Shared>) -> Result<Self, Problem> {
        let asked: Result<Query<T>, QueryRejection> = Query::from_request_parts(parts, shared).await;
        asked.map(|Query(asked)| Self(asked)).map_err(|rejection| Problem::new(BAD_REQUEST, rejection.body_text()))
    }
}

async fn alive() -> &'static str {
    "ok\n"
}

/// Needs no token: see [`crate::readiness::redact`].
async fn ready(State(shared): Ops) -> Response {
    let health = shared.readiness.look(shared.operations.health()).await;
    let health = crate::readiness::redact(health, shared.names.is_empty());
    let status = if health.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(health)).into_response()
}
