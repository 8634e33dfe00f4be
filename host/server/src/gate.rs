//! The checks before each API route, in this order: host name, authentication, rate, role and idempotency key.

use std::{pin::pin, sync::Arc};

use axum::{
    extract::{Request, State},
    handler::Handler,
    http::{HeaderMap, Method, header},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use futures_util::FutureExt as _;
use sprag_api::Cancellation;

use crate::{
    access::{Access, Role},
    authentication::Authenticator,
    body::{self, BodyCharge, MAX_REQUEST},
    headers::{add_etag, add_security_headers},
    held::respond_while_valid,
    host_names::HostNames,
    idempotency::{KeyPolicy, SavedResponses},
    problem,
    route::ResponseFuture,
};

/// What all gates of a server share.
pub(crate) struct GateState {
    pub hosts: HostNames,
    pub authenticator: Authenticator,
    pub responses: Arc<SavedResponses>,
    /// See [`crate::ServerConfig::admits_local_workers`].
    pub admits_local_workers: bool,
}

impl GateState {
    /// A token that is sent is always checked. A tunnel or a proxy makes a remote caller look local, but adds a header.
    fn is_local_worker(&self, headers: &HeaderMap) -> bool {
        self.admits_local_workers
            && self.hosts.is_loopback_only()
            && !["authorization", "forwarded", "x-forwarded-for"].iter().any(|name| headers.contains_key(*name))
    }
}

pub(crate) type GatedHandler = Arc<dyn Fn(Request) -> ResponseFuture + Send + Sync>;

#[derive(Clone, Copy)]
pub(crate) struct GateRules {
    /// `None` admits every authenticated caller.
    pub role: Option<Role>,
    /// A role that is also sufficient.
    pub alternative_role: Option<Role>,
    pub keys: KeyPolicy,
    /// See [`crate::Route::max_body`].
    pub max_body: usize,
    /// See [`crate::Route::held`].
    pub is_held: bool,
}

/// An API handler with its checks. It also adds the ETag and the security headers.
///
/// These are not middleware layers, because axum clones and boxes each layer and all inner ones for every request.
#[derive(Clone)]
pub(crate) struct Gate {
    handler: GatedHandler,
    rules: GateRules,
    checks_host: bool,
}

impl Gate {
    pub(crate) fn new(handler: GatedHandler, rules: GateRules) -> Self {
        Self { handler, rules, checks_host: true }
    }

    /// Reports an unknown path or method, but only to an authenticated caller.
    pub(crate) fn fallback<H, T>(handler: H, keys: KeyPolicy) -> Self
    where
        H: Handler<T, (), Future = ResponseFuture>,
    {
        let call = move |request: Request| <H as Handler<T, ()>>::call(handler.clone(), request, ());
        Self::new(
            Arc::new(call),
            GateRules { role: None, alternative_role: None, keys, max_body: MAX_REQUEST, is_held: false },
        )
    }

    pub(crate) fn for_any_host(self) -> Self {
        Self { checks_host: false, ..self }
    }

    async fn respond(self, request: Request, state: Arc<GateState>) -> Response {
        let mut request = body::drain_on_drop(request);
        let Self { handler, rules, checks_host } = self;
        if checks_host && !state.hosts.accepts(request.headers(), request.uri()) {
            return state.hosts.refusal().into_response();
        }
        let access = if rules.role == Some(Role::Service) && checks_host && state.is_local_worker(request.headers()) {
            Access::local_worker()
        } else {
            match state.authenticator.authenticate(request.headers()).await {
                Ok(access) => access,
                Err(refusal) => return *refusal,
            }
        };
        if let Some(role) = rules.role
            && let Err(problem) = access.require_either_role(role, rules.alternative_role)
        {
            return problem.into_response();
        }
        let is_application = access.role == Role::App && rules.role.is_some();
        let max_body = if access.endpoint.is_none() { rules.max_body } else { MAX_REQUEST };
        let held_access = rules.is_held.then(|| access.clone());
        request.extensions_mut().insert(access);
        // The server drops this future when the client disconnects, but a change runs in a task of its own.
        let cancellation = Cancellation::default();
        let _guard = cancellation.on_drop();
        request.extensions_mut().insert(cancellation);
        let charge = BodyCharge::default();
        request.extensions_mut().insert(charge.clone());
        let is_get = request.method() == Method::GET;
        let if_none_match = if is_get { request.headers().get(header::IF_NONE_MATCH).cloned() } else { None };
        let run = move |request: Request| {
            let running = handler(request);
            async move { if is_application { problem::redact(running.await) } else { running.await } }
        };
        let responding = pin!(state.responses.run_once(rules.keys, max_body, request, run).map(Result::into_response));
        let response = match held_access {
            Some(access) => respond_while_valid(state.authenticator.tokens(), access, responding).await,
            None => responding.await,
        };
        if is_get { add_etag(response, if_none_match).await } else { response }
    }
}

impl Handler<(), Arc<GateState>> for Gate {
    type Future = ResponseFuture;

    fn call(self, request: Request, state: Arc<GateState>) -> ResponseFuture {
        Box::pin(self.respond(request, state).map(add_security_headers))
    }
}

/// Middleware for the routes without a gate. It checks the host name, and adds the security headers.
pub(crate) async fn check_host(State(state): State<Arc<GateState>>, request: Request, next: Next) -> Response {
    if state.hosts.accepts(request.headers(), request.uri()) {
        return add_security_headers(next.run(request).await);
    }
    add_security_headers(state.hosts.refusal().into_response())
}

/// Middleware that needs a reader's token, unless only this machine can call the server.
pub(crate) async fn require_reader_beyond_loopback(
    State(state): State<Arc<GateState>>,
    request: Request,
    next: Next,
) -> Response {
    if !state.hosts.is_loopback_only() {
        let access = match state.authenticator.authenticate(request.headers()).await {
            Ok(access) => access,
            Err(refusal) => return *refusal,
        };
        if let Err(problem) = access.require_role(Role::Reader) {
            return problem.into_response();
        }
    }
    next.run(request).await
}
