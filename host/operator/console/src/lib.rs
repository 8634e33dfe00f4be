//! The operator's HTTP routes, and the web console that uses them. Start at [`routes()`].
//!
//! The routes act only through the traits of `sprag_api`. `sprag_server` authenticates their callers and checks their
//! roles; each route applies its caller's restriction to an endpoint.

mod context;
mod limits;
mod link;
mod masking;
mod routes;
mod web;

pub use self::{
    limits::{MAX_COMPONENT, MAX_DEPLOYMENT},
    link::owner_link,
    routes::{AUDIT_ERROR, routes},
};
