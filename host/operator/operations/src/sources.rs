//! The endpoints that the hosts of one engine have had, and their sources. Each host records its own when it starts.

use std::collections::BTreeMap;

use sprag_api::shared::SharedState;
use sprag_core::ids::{EndpointName, EntityName};
use sprag_store::Error;
use sprag_worker::EndpointConfig;

/// The key of the endpoints whose source and store are the engine.
pub const ATOMIC_SOURCES: &str = "endpoint-sources";
/// The key of all other endpoints.
const OTHER_SOURCES: &str = "other-endpoint-sources";

pub type Sources = BTreeMap<EndpointName, EntityName>;
/// `None` stands for a source on a remote broker.
type OtherSources = BTreeMap<EndpointName, Option<EntityName>>;

pub fn reader_of<'a>(sources: &'a Sources, entity: &EntityName) -> Option<&'a EndpointName> {
    sources.iter().find(|(_, source)| is_same(source, entity)).map(|(endpoint, _)| endpoint)
}

pub(crate) fn is_same(a: &EntityName, b: &EntityName) -> bool {
    a.as_str().eq_ignore_ascii_case(b.as_str())
}

pub(crate) async fn atomic_sources(state: &SharedState) -> Result<Sources, Error> {
    Ok(state.get(ATOMIC_SOURCES).await?.0.unwrap_or_default())
}

pub async fn record_other_sources(state: &SharedState, endpoints: &[EndpointConfig]) -> Result<(), Error> {
    loop {
        let (stored, version) = state.get::<OtherSources>(OTHER_SOURCES).await?;
        let stored = stored.unwrap_or_default();
        let mut sources = stored.clone();
        for endpoint in endpoints {
            if endpoint.is_atomic() {
                sources.remove(&endpoint.name);
            } else {
                let source = endpoint.transport.call_support().map(|_| endpoint.source.clone());
                sources.insert(endpoint.name.clone(), source);
            }
        }
        if sources == stored || state.compare_and_set(OTHER_SOURCES, version, &sources, None).await? {
            return Ok(());
        }
    }
}

/// Whether an endpoint of any host may read the entity. A stopped host counts, because it may be restarting.
pub async fn may_be_read(state: &SharedState, entity: &EntityName) -> Result<bool, Error> {
    let atomic = atomic_sources(state).await?;
    if reader_of(&atomic, entity).is_some() {
        return Ok(true);
    }
    let others: OtherSources = state.get(OTHER_SOURCES).await?.0.unwrap_or_default();
    Ok(others.values().flatten().any(|source| is_same(source, entity)))
}
