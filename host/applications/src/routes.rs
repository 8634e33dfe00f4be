//! The HTTP routes for applications. Both listeners serve them.

mod aliases;
mod answer;
mod call;
mod etag;
mod origin;
mod query;
mod send;
mod service;
mod strict;
mod waiting;

use std::{collections::BTreeMap, sync::Arc};

use sprag_core::ids::EntityName;
use sprag_endpoints::MessageMasking;
use sprag_server::{RouteSet, Shutdown};
use sprag_worker::outbox::HostOutbox;

use self::{
    aliases::Aliases,
    call::CallRoutes,
    origin::ReservedOrigins,
    query::QueryRoutes,
    send::SendRoutes,
    waiting::{LiveSlots, Slots},
};
pub use self::{answer::FailureProblem, service::WorkerSockets};
use crate::{calls::CallService, ingress::Ingresses, queries::QueryService, sends::SendService};

/// The services behind the routes.
pub struct ApplicationServices {
    pub sends: SendService,
    pub calls: CallService,
    pub queries: QueryService,
    pub ingresses: Arc<Ingresses>,
    /// Takes the webhooks for remote brokers.
    pub outbox: HostOutbox,
    /// Applies to the replies and failures that an operator gets.
    pub masking: MessageMasking,
    /// For the names of connectors' endpoints and sources: the queue that is meant, or the error for the caller.
    pub connector_names: BTreeMap<EntityName, Result<EntityName, String>>,
    /// How the message ids of webhooks and schedules begin.
    pub reserved_id_prefixes: Vec<String>,
}

/// A waiting call gets its 202 response, and a waiting query its 304, when the `shutdown` begins.
pub fn routes(services: ApplicationServices, shutdown: Shutdown) -> RouteSet {
    let ApplicationServices { sends, calls, queries, ingresses, outbox, masking, reserved_id_prefixes, .. } = services;
    let aliases = Aliases { directory: sends.directory.clone(), names: services.connector_names };
    let origins = ReservedOrigins::new(reserved_id_prefixes);
    let webhooks = ingresses.router(sends.sender.clone().with_outbox(outbox));
    let sends = SendRoutes { sends, aliases: aliases.clone(), origins: origins.clone() };
    let calls = CallRoutes {
        calls,
        aliases,
        origins: origins.clone(),
        masking: masking.clone(),
        post_slots: Slots::default(),
        get_slots: Slots::default(),
        shutdown: shutdown.clone(),
    };
    let queries = QueryRoutes { queries, origins, masking, live_slots: LiveSlots::default(), shutdown };
    RouteSet::default()
        .with_routes(Arc::new(sends), send::routes())
        .with_routes(Arc::new(calls), call::routes())
        .with_routes(Arc::new(queries), query::routes())
        .with_webhooks(webhooks)
}
