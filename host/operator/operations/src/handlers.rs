//! Lists, retires and restores handlers.

use std::{collections::BTreeSet, sync::Arc};

use sprag_api::{
    Caller, Error, HandlerFilter, Handlers, Result,
    view::{Done, Handler, Listing, Service},
};
use sprag_core::ids::{EndpointName, HandlerName};
use sprag_endpoints::{AuditWriter, EndpointDirectory};
use sprag_macros::async_trait;
use sprag_releases::HandlerCatalog;

use crate::service_workers;

pub(crate) struct HandlerService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) audit: AuditWriter,
    pub(crate) catalog: Option<Arc<HandlerCatalog>>,
}

#[async_trait]
impl Handlers for HandlerService {
    async fn handlers(&self, filter: HandlerFilter) -> Result<Listing<Handler>> {
        let endpoint = filter.endpoint.as_ref();
        let mut handlers = self.catalog.as_ref().map(|catalog| catalog.list()).unwrap_or_default();
        for handler in handlers.iter_mut().filter(|handler| handler.service.is_some()) {
            self.add_workers(handler).await;
        }
        let of_type = filter.event_type.map(|event_type| receivers(&handlers, event_type.as_str(), endpoint));
        handlers.retain(|handler| {
            endpoint.is_none_or(|endpoint| handler.endpoints.contains(endpoint))
                && of_type.as_ref().is_none_or(|names| names.contains(&handler.name))
        });
        Ok(Listing::whole(handlers))
    }

    async fn set_handler_retired(&self, name: &HandlerName, retired: bool, caller: &Caller) -> Result<Done> {
        let handler = name.clone();
        let catalog = self.catalog.clone().ok_or_else(|| Error::NotFound(format!("there is no handler {name}")))?;
        // In its own task, so that a client that disconnects cannot stop it between the folder and the record.
        let changed = tokio::spawn(async move {
            let retirement = catalog.retirement();
            if retired { retirement.retire(&handler).await } else { retirement.restore(&handler).await }
        })
        .await;
        changed.map_err(|error| Error::Unavailable(error.to_string()))??;
        let action = if retired { "retire-handler" } else { "restore-handler" };
        Ok(self.audit.record_done(None, caller, action, name.to_string(), None, 1).await)
    }
}

impl HandlerService {
    /// A service has the types of its workers.
    async fn add_workers(&self, handler: &mut Handler) {
        let mut hubs = self.directory.endpoints().iter().filter_map(|endpoint| endpoint.service.as_deref());
        let service = match hubs.find(|hub| *hub.handler() == handler.name) {
            Some(hub) => service_workers::describe(hub).await,
            None => Service { workers: Some(Vec::new()), problem: Some("no endpoint lists it".to_owned()) },
        };
        let types = BTreeSet::from_iter(service.workers.iter().flatten().flat_map(|worker| &worker.types));
        handler.event_types = types.into_iter().map(ToString::to_string).collect();
        if service_workers::is_unserved(&service) {
            "waiting".clone_into(&mut handler.state);
        }
        handler.service = Some(service);
    }
}

/// The handlers that receive an event type: those that name it, and the `*` handler of an endpoint where none does.
fn receivers(handlers: &[Handler], event_type: &str, only: Option<&EndpointName>) -> BTreeSet<HandlerName> {
    let claims = |handler: &Handler, event_type: &str| handler.event_types.iter().any(|own| own == event_type);
    let is_named_at = |endpoint: &EndpointName| {
        handlers.iter().any(|other| claims(other, event_type) && other.endpoints.contains(endpoint))
    };
    let receives = |handler: &&Handler| {
        let mut endpoints = handler.endpoints.iter().filter(|endpoint| only.is_none_or(|only| only == *endpoint));
        claims(handler, event_type) || claims(handler, "*") && endpoints.any(|endpoint| !is_named_at(endpoint))
    };
    handlers.iter().filter(receives).map(|handler| handler.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_wildcard_handler_receives_unclaimed_types() {
        let handler = |name: &str, types: &[&str], endpoints: &[&str]| {
            let handler = json!({
                "name": name, "file": null, "digest": null, "event_types": types, "endpoints": endpoints,
                "state": "serving", "error": null, "loaded_at": null, "isolation": null, "grants": [], "limits": {},
                "running": [],
            });
            serde_json::from_value::<Handler>(handler).expect("a handler")
        };
        let handlers = [
            handler("payment", &["Paid", "Refunded"], &["billing"]),
            handler("rest", &["*"], &["billing"]),
            handler("archive", &["*"], &["audit"]),
            handler("idle", &["*"], &[]),
        ];
        let names = |event_type, only: Option<&str>| {
            let only = only.map(EndpointName::from);
            receivers(&handlers, event_type, only.as_ref())
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(names("Paid", None), "archive payment");
        assert_eq!(names("Paid", Some("billing")), "payment");
        assert_eq!(names("Shipped", None), "archive rest");
        assert_eq!(names("Shipped", Some("audit")), "archive");
    }
}
