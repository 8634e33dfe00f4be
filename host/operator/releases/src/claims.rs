//! Which endpoints take a handler, and how a switch changes the types that they claim.

use std::sync::Arc;

use parking_lot::Mutex;
use sprag_core::ids::{EndpointName, EventType, HandlerName};
use sprag_runtime::{Handler, Registry};

use crate::record::ReleaseRecord;

/// The types that an endpoint's handlers claim before and after a switch.
pub(crate) struct TypeChange {
    pub(crate) endpoint: EndpointName,
    pub(crate) before: Vec<EventType>,
    pub(crate) after: Vec<EventType>,
}

/// Changes that have taken effect without a check for dropped types. Clones share one list.
#[derive(Clone, Default)]
pub(crate) struct UncheckedChanges(Arc<Mutex<Vec<TypeChange>>>);

impl UncheckedChanges {
    pub(crate) fn add(&self, changes: impl IntoIterator<Item = TypeChange>) {
        self.0.lock().extend(changes);
    }

    pub(crate) fn take(&self) -> Vec<TypeChange> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// This host's endpoints that use the handler.
pub(crate) fn endpoints_of(registry: &Registry, name: &HandlerName) -> Vec<EndpointName> {
    let endpoints = registry.endpoints().into_iter();
    endpoints.filter(|endpoint| endpoint.takes(name)).map(|endpoint| endpoint.endpoint).collect()
}

/// One entry for each endpoint that uses one of the handlers.
///
/// Their earlier types come from the record, because a changed file already serves when it is recorded.
pub(crate) fn type_changes(registry: &Registry, record: &ReleaseRecord, handlers: &[Arc<Handler>]) -> Vec<TypeChange> {
    let mut others = registry.handlers();
    others.retain(|other| handlers.iter().all(|handler| handler.name() != other.name()));
    let mut changes = Vec::new();
    for endpoint in registry.endpoints().into_iter().filter(|it| handlers.iter().any(|new| it.takes(new.name()))) {
        let unchanged = others.iter().filter(|other| endpoint.takes(other.name()));
        let mut before: Vec<_> = unchanged.flat_map(|other| other.info().event_types.clone()).collect();
        let mut after = before.clone();
        for handler in handlers.iter().filter(|handler| endpoint.takes(handler.name())) {
            if let Some(release) = record.get(handler.name()).filter(|release| !release.is_retired)
                && let Some(live) = release.live_version()
            {
                before.extend_from_slice(&live.event_types);
            }
            after.extend_from_slice(&handler.info().event_types);
        }
        changes.push(TypeChange { endpoint: endpoint.endpoint, before, after });
    }
    changes
}
