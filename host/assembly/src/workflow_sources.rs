//! Refuses a configuration that would separate running workflows from their messages.
//!
//! A workflow is stored under its endpoint's name, and its timers and answers go to that endpoint's source. The engine
//! remembers each name's source, so that workflows are searched only when either has changed.

use sprag_api::shared::SharedState;
use sprag_core::{
    ids::{EndpointName, EntityName},
    workflow::{Workflow, keys},
};
use sprag_operations::sources::{ATOMIC_SOURCES, Sources, record_other_sources};
use sprag_worker::EndpointConfig;

use crate::{
    failure::{Exit, Failure},
    shared::unavailable,
    terminal,
};

const PAGE: u32 = 200;

/// Refuses what [`record`] would refuse, and writes nothing.
pub(crate) async fn check(state: &SharedState, endpoints: &[EndpointConfig]) -> Result<(), Failure> {
    let (stored, _) = state.get::<Sources>(ATOMIC_SOURCES).await.map_err(unavailable)?;
    for (name, source) in &stored.unwrap_or_default() {
        if let Some(change) = endpoints.iter().find_map(|endpoint| describe_change(name, source, endpoint)) {
            refuse_if_running(state, name, source, &change).await?;
        }
    }
    Ok(())
}

/// `state` is in the engine. `is_shared`: other hosts may serve the endpoints that this one lacks.
pub(crate) async fn record(state: &SharedState, endpoints: &[EndpointConfig], is_shared: bool) -> Result<(), Failure> {
    if is_shared {
        record_other_sources(state, endpoints).await.map_err(unavailable)?;
    }
    loop {
        let (stored, version) = state.get::<Sources>(ATOMIC_SOURCES).await.map_err(unavailable)?;
        let stored = stored.unwrap_or_default();
        let mut sources = Sources::new();
        for (name, source) in &stored {
            let is_served = is_shared || endpoints.iter().any(|endpoint| endpoint.name == *name);
            if let Some(change) = endpoints.iter().find_map(|endpoint| describe_change(name, source, endpoint)) {
                refuse_if_running(state, name, source, &change).await?;
            } else if is_served || warn_if_running(state, name, source).await? {
                sources.insert(name.clone(), source.clone());
            }
        }
        let atomic = endpoints.iter().filter(|endpoint| endpoint.is_atomic());
        sources.extend(atomic.map(|endpoint| (endpoint.name.clone(), endpoint.source.clone())));
        if sources == stored
            || state.compare_and_set(ATOMIC_SOURCES, version, &sources, None).await.map_err(unavailable)?
        {
            return Ok(());
        }
    }
}

/// How a configured endpoint takes the name or the source of a stored one.
fn describe_change(name: &EndpointName, source: &EntityName, endpoint: &EndpointConfig) -> Option<String> {
    let is_on_engine = endpoint.transport.call_support().is_some();
    let has_source = is_on_engine && endpoint.source.as_str().eq_ignore_ascii_case(source.as_str());
    if endpoint.name != *name {
        has_source.then(|| format!("that source now belongs to endpoint {}", endpoint.name))
    } else if !endpoint.is_atomic() {
        Some("its source or its store is no longer the host's own engine".to_owned())
    } else {
        (!has_source).then(|| format!("its source is now {}", endpoint.source))
    }
}

async fn refuse_if_running(
    state: &SharedState,
    name: &EndpointName,
    source: &EntityName,
    change: &str,
) -> Result<(), Failure> {
    let Some(workflow) = find_running(state, name).await? else { return Ok(()) };
    let session = terminal::quote(workflow.session.as_str());
    let text = format!(
        "endpoint {name} has running workflows whose messages go to {source}, such as {} in session {session}, but \
         {change}",
        workflow.event_type
    );
    let help = "undo the change, and repeat it once these workflows have ended or been cancelled";
    Err(Failure::new(Exit::Configuration, text).code("SPR0408").help(help))
}

/// Returns whether it has warned. The messages of a missing endpoint stay in their queue, so nothing is lost.
async fn warn_if_running(state: &SharedState, name: &EndpointName, source: &EntityName) -> Result<bool, Failure> {
    let Some(workflow) = find_running(state, name).await? else { return Ok(false) };
    tracing::warn!(
        endpoint = %name,
        %source,
        workflow = %workflow.event_type,
        session = %workflow.session,
        "an endpoint with running workflows is not in the configuration; they wait until it is declared again"
    );
    Ok(true)
}

async fn find_running(state: &SharedState, endpoint: &EndpointName) -> Result<Option<Workflow>, Failure> {
    let mut after = None;
    loop {
        let rows = state.store().state_scan(endpoint, keys::RECORDS, after.as_deref(), PAGE).await;
        let rows = rows.map_err(unavailable)?;
        if rows.is_empty() {
            return Ok(None);
        }
        for (key, row) in rows {
            let workflow = Workflow::decode(&row.value)
                .map_err(|error| Failure::failed(format!("the stored workflow {key} is unreadable: {error}")))?;
            if workflow.is_running() {
                return Ok(Some(workflow));
            }
            after = Some(key);
        }
    }
}
