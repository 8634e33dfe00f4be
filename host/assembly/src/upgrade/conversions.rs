//! The conversions of stored values. Each recognises the old form by the value itself, so it can be repeated, and it
//! needs no knowledge of the release that wrote the store.

use std::sync::Arc;

use sprag_api::Error;
use sprag_config::{Config, StoreRef};
use sprag_core::ids::{EndpointName, EventId, SessionId};
use sprag_server::tokens;
use sprag_store::{calls::CallRecords, shared::SharedState};
use sprag_worker::InboxConfig;

use super::{
    report::WorkflowFinding,
    stores::{WritableStore, WritableStores, store_failure},
    survey::{Survey, finding},
};
use crate::{backup::TOKEN_FILE, failure::Failure, host_group::group_namespaces};

/// Returns what has become of the workflows. A replay that exceeds a limit can make that differ from the survey.
pub(super) async fn run(survey: &Survey, stores: &WritableStores) -> Result<Vec<WorkflowFinding>, Failure> {
    tracing::info!("converting stored data");
    convert_token_file(&survey.config)?;
    for store in stores.all.iter().filter(|store| store.is_outdated()) {
        convert_shared_values(store, stores).await.map_err(|error| store_failure(store.server.as_deref(), error))?;
    }
    convert_calls(&survey.config, stores).await?;
    convert_calls_of_other_endpoints(survey, stores).await?;
    // Before the workflows, which are then pinned to these versions.
    switch_versions(survey, stores).await?;
    tracing::info!("converting workflows");
    convert_workflows(survey, stores).await
}

pub(super) fn convert_token_file(config: &Config) -> Result<(), Failure> {
    let file = config.host.data.join(TOKEN_FILE);
    if !file.exists() {
        return Ok(());
    }
    let converted = tokens::upgrade::convert_file(&file);
    converted
        .and_then(|()| Ok(sprag_embedded::hand_over(&file, &config.host.data)?))
        .map_err(|error| Failure::failed(format!("cannot convert {}: {error}", file.display())).code("SPR0403"))
}

/// The values of the store's own hosts, and of all host groups in it.
async fn convert_shared_values(store: &WritableStore, stores: &WritableStores) -> Result<(), Error> {
    let store = &store.store;
    let groups = group_namespaces(&**store).await?;
    let groups = groups.iter().map(|namespace| SharedState::in_namespace(Arc::clone(store), namespace.as_str()));
    for state in groups.chain([SharedState::new(Arc::clone(store))]) {
        tokens::upgrade::convert_shared(&state).await?;
        sprag_applications::convert_cursors(&state).await?;
        sprag_releases::convert_examples(&state, async |endpoint, event| session_of(stores, endpoint, event).await)
            .await?;
        // This obsolete key held the time from which components were stored in a table instead of as chunks.
        state.delete("table-of-components-from").await?;
    }
    Ok(())
}

async fn session_of(
    stores: &WritableStores,
    endpoint: &EndpointName,
    event: &EventId,
) -> Result<Option<SessionId>, Error> {
    for WritableStore { store, .. } in &stores.all {
        let mut rows = store.find_events(event.as_str()).await?.into_iter();
        if let Some(row) = rows.find(|row| row.endpoint == *endpoint && row.outcome.event_id == *event) {
            return Ok(row.outcome.session);
        }
    }
    Ok(None)
}

/// A call's message is in the engine, and its record is in the endpoint's store.
async fn convert_calls(config: &Config, stores: &WritableStores) -> Result<(), Failure> {
    let engine = config.host.engine.as_deref();
    let Some(queues) = stores.get(engine).and_then(WritableStore::outdated_queues) else { return Ok(()) };
    for endpoint in config.endpoints.iter().filter(|endpoint| endpoint.remote.is_none()) {
        let server = match &endpoint.store {
            StoreRef::Embedded(_) => engine,
            StoreRef::Named(name) => Some(name.as_str()),
            StoreRef::Memory(_) => continue,
        };
        let Some(WritableStore { store, .. }) = stores.get(server) else { continue };
        let retention = endpoint.inbox.as_ref().map_or(InboxConfig::default().retention, |inbox| inbox.retention);
        let records = CallRecords { store: &**store, endpoint: &endpoint.name, retention };
        let converted = sprag_applications::convert_calls(records, queues, Some(&endpoint.source)).await;
        converted.map_err(|error| store_failure(server, error))?;
    }
    Ok(())
}

/// The engine is marked as complete for the endpoints that the configuration lacks, too.
async fn convert_calls_of_other_endpoints(survey: &Survey, stores: &WritableStores) -> Result<(), Failure> {
    for endpoint in survey.endpoints.iter().filter(|endpoint| endpoint.source.is_none()) {
        let server = endpoint.server.as_deref();
        let store = surveyed(stores, server)?;
        let Some(queues) = store.outdated_queues() else { continue };
        let retention = InboxConfig::default().retention;
        let records = CallRecords { store: &*store.store, endpoint: &endpoint.name, retention };
        sprag_applications::convert_calls(records, queues, None).await.map_err(|error| store_failure(server, error))?;
    }
    Ok(())
}

async fn switch_versions(survey: &Survey, stores: &WritableStores) -> Result<(), Failure> {
    let Some(record) = &survey.record else { return Ok(()) };
    let server = record.server.as_deref();
    let state = SharedState::in_namespace(Arc::clone(&surveyed(stores, server)?.store), record.namespace.as_str());
    survey.versions.commit(state).await.map_err(|error| store_failure(server, error))
}

async fn convert_workflows(survey: &Survey, stores: &WritableStores) -> Result<Vec<WorkflowFinding>, Failure> {
    let mut findings = Vec::new();
    for endpoint in &survey.endpoints {
        let server = endpoint.server.as_deref();
        let store = &*surveyed(stores, server)?.store;
        let now = store.now().await.map_err(|error| store_failure(server, error))?;
        let mut note = |assessment| findings.push(finding(&endpoint.name, assessment));
        let converted = endpoint.workflows(store).convert(store, endpoint.source.as_ref(), now, &mut note).await;
        converted.map_err(|error| store_failure(server, error))?;
    }
    Ok(findings)
}

/// A store that the survey has read.
fn surveyed<'a>(stores: &'a WritableStores, server: Option<&str>) -> Result<&'a WritableStore, Failure> {
    stores.get(server).ok_or_else(|| store_failure(server, "its tables have disappeared"))
}
