//! Finds the types that have reached an endpoint without a handler. It reads stores of any release, so that users can
//! add the handlers before they upgrade.

use std::collections::BTreeMap;

use sprag_config::{Config, Endpoint, StoreRef};
use sprag_core::{
    ids::EventType,
    outcome::{Outcome, kind},
};
use sprag_store::query::EventFilter;

use super::stores::{open_unchecked, read_embedded, store_failure};
use crate::failure::Failure;

/// Each type with the number of its unresolved events. Changes nothing, and works beside running hosts.
pub async fn unclaimed_types(config: &Config, endpoint: &Endpoint) -> Result<BTreeMap<EventType, u64>, Failure> {
    let server = match &endpoint.store {
        StoreRef::Memory(_) => return Ok(BTreeMap::new()),
        StoreRef::Embedded(_) => config.host.engine.as_ref(),
        StoreRef::Named(name) => Some(name),
    };
    let Some(name) = server else {
        let types = read_embedded(config)?.map(|reader| reader.unclaimed_types(&endpoint.name)).transpose();
        return Ok(types.map_err(|error| store_failure(None, error))?.unwrap_or_default());
    };
    let mut types = BTreeMap::new();
    let Some((store, _)) = open_unchecked(config, name, &config.stores[name]).await? else { return Ok(types) };
    let outcomes = vec![Outcome::Unsupported, Outcome::Failed];
    let filter = EventFilter { endpoint: Some(endpoint.name.clone()), outcomes, ..EventFilter::default() };
    for group in store.failure_groups(&filter).await.map_err(|error| store_failure(Some(name), error))? {
        if [Outcome::Unsupported.name(), kind::NO_HANDLER].contains(&group.kind.as_str()) {
            *types.entry(group.event_type).or_default() += group.count;
        }
    }
    Ok(types)
}
