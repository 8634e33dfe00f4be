//! The HTTP server: listeners, authentication, limits, idempotency keys, errors and the OpenAPI document.
//!
//! Start at [`Server`]. Other crates describe their routes with [`route()`], and register them in a [`RouteSet`]
//! together with the service that they use. `gate` runs the checks before each of them.
//!
//! The gate finds its caller through `tokens` or `oidc`, checks `access`, and applies `idempotency` keys. `held` ends a
//! long request when its token expires. A route can upgrade its connection with [`websocket`].
//!
//! Every error is a problem detail (RFC 9457) with a code that `sprag explain` knows.

pub mod access;
mod authentication;
mod binding;
pub mod body;
mod documented;
mod error;
pub mod extract;
mod gate;
pub mod headers;
mod held;
mod host_names;
pub mod idempotency;
pub mod limit;
mod metrics;
pub mod oidc;
mod openapi;
mod probes;
pub mod problem;
mod readiness;
mod route;
mod route_set;
mod router;
mod server;
mod shutdown;
pub mod tokens;
pub mod websocket;
pub mod wire;

pub use self::{
    binding::{ServerBinding, ServerConfig},
    documented::{Documented, Signature, route},
    error::ServerError,
    metrics::Metrics,
    probes::HealthSource,
    route::{ResponseFuture, Route, success},
    route_set::RouteSet,
    server::{Server, SharedDatabase},
    shutdown::Shutdown,
};
