//! The requests and responses that the HTTP API, the command line and the web console share.
//!
//! Each resource that operators use has a trait, with its requests in the same module. A request is defined once: the
//! command line parses and serialises it, a route deserialises it, and the OpenAPI document shows its schema. A field's
//! comment is both its help text and its description there. Optional fields default to null, false or empty, and the
//! command line omits such values.
//!
//! Field names, flags and schema names are released, as are the results in [`view`], so they stay compatible.
//!
//! # Adding a request
//!
//! A new field of a request becomes a flag, a parameter and a documented property at once. A new resource also needs a
//! field of [`Operations`], a service in `host/operator/operations/src/build.rs`, and routes in
//! `host/operator/console/src/routes.rs`. `EventFilter`, which `sprag events` uses, is an example.
//!
//! - Give an optional field one of the defaults above. An older host rejects unknown fields, so the command line works
//!   with it only while it omits them.
//! - Pass an id in a route's path as a separate argument of the trait's method.
//! - Take only absolute times. A flag's parser converts `--since 1h`; nothing else in this crate reads a clock.

mod actions;
pub mod args;
mod audit;
pub mod call;
pub mod duration;
mod endpoints;
pub mod entities;
pub mod erasure;
mod error;
mod events;
pub mod exchange;
pub mod headers;
mod inbox;
pub mod jobs;
pub mod mask;
mod monitoring;
pub mod offsets;
mod operations;
mod outbox;
pub mod outcomes;
pub mod query;
mod queues;
pub mod record;
pub mod releases;
pub mod replay;
mod request;
pub mod schedules;
mod sessions;
pub mod state;
mod storage;
pub mod time;
pub mod view;
pub mod workflows;

pub use sprag_store::{membership, shared};
pub use sprag_transport::Cancellation;

pub use self::{
    actions::*,
    audit::*,
    endpoints::*,
    entities::Entities,
    error::{Error, Result},
    events::*,
    exchange::Exchange,
    inbox::*,
    monitoring::*,
    operations::Operations,
    outbox::*,
    queues::*,
    record::Records,
    replay::Replays,
    request::{Caller, Page, Paged, Part, Reason, Scope, Viewer},
    sessions::*,
    state::HandlerState,
    storage::*,
    workflows::Workflows,
};
