//! Reads the records that `routing` will probably need, concurrently with a message's other facts.

use futures_util::future::try_join_all;
use sprag_core::{
    machine::{self, Arrival},
    message::MessageType,
    session_state::SessionState,
    workflow::{StoredWorkflow, keys},
};
use sprag_store::{Error, Versioned};

use super::services::WorkflowServices;
use crate::handlers::{self, Resolved};

/// Stored values by key.
#[derive(Default)]
pub(crate) struct PrefetchedRecords(Vec<(String, Option<Versioned>)>);

impl PrefetchedRecords {
    pub(crate) async fn load(
        services: &WorkflowServices,
        arrival: &Arrival,
        state: &SessionState,
    ) -> Result<Self, Error> {
        let config = &services.config;
        let keys = likely_keys(services, arrival, state);
        let reads = Vec::from_iter(keys.iter().map(|key| config.store.state_get(&config.name, key)));
        let values = try_join_all(reads).await?;
        Ok(Self(keys.into_iter().zip(values).collect()))
    }

    /// Queries the store for a record that was not prefetched.
    pub(super) async fn read(&self, services: &WorkflowServices, key: String) -> Result<StoredWorkflow, Error> {
        match self.0.iter().find(|(prefetched, _)| *prefetched == key) {
            Some((_, value)) => services.records().decode(key, value.clone()),
            None => services.records().read(key).await,
        }
    }
}

fn likely_keys(services: &WorkflowServices, arrival: &Arrival, state: &SessionState) -> Vec<String> {
    let config = &services.config;
    let may_run = services.unsupported.is_none() && arrival.kind == MessageType::Event && state.block.is_none();
    let Some(session) = arrival.session.as_ref().filter(|_| may_run) else { return Vec::new() };
    if let Some(slot) = machine::workflow_slot(arrival, state) {
        return vec![keys::record(session, slot)];
    }
    let handler = match handlers::route(&*services.handlers, &config.name, &config.formats, arrival) {
        Resolved::Handler(handler) if !handler.workflows().is_empty() => handler,
        _ => return Vec::new(),
    };
    let names = handlers::names(&config.formats, arrival);
    let definitions = handler.workflows().iter();
    definitions
        .filter(|it| names.iter().any(|name| *name == it.event_type || it.receives.contains(name)))
        .map(|it| keys::record(session, &keys::slot(&it.event_type)))
        .collect()
}
