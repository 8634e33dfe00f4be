//! Decides whether a component goes into the components' table, which releases up to 0.4.0 do not read.

use std::time::Duration;

use serde::Deserialize;
use sprag_api::shared::{NAMESPACE, SharedState};
use sprag_core::time::Timestamp;
use sprag_store::{Error, components::Components};

/// The prefix of the hosts' status keys.
pub(crate) const STATUS_KEYS: &str = "release-status/";
/// The time from which the table is used.
const TABLE_FROM: &str = "table-of-components-from";
/// After an upgrade, an older host may return at any time without being announced, by a restart or a rollback.
const UPGRADE_PERIOD: Duration = Duration::from_secs(30 * 86_400);
/// Release 0.4.0 supports contracts up to 0.1.4.
const OLD_CONTRACT_PATCH: u32 = 4;

#[derive(Deserialize)]
struct HostStatus {
    #[serde(default)]
    reads_component_table: bool,
}

/// The table has no namespaces, so it belongs to the engine's hosts. A host group in the same database uses chunks.
pub(crate) fn table(state: &SharedState) -> Option<&dyn Components> {
    state.store().components().filter(|_| state.namespace().as_str() == NAMESPACE)
}

/// Call this before the host records a version. Only an installation's first call has an effect.
pub(crate) async fn initialize(state: &SharedState, has_versions: bool) -> Result<(), Error> {
    let from = if has_versions { state.store().now().await?.after(UPGRADE_PERIOD) } else { Timestamp(0) };
    state.insert(TABLE_FROM, &from, None).await.map(drop)
}

/// An older host can also load a component for a newer contract, if that uses nothing new.
pub(crate) async fn may_use_table(state: &SharedState, contract_patch: u32) -> Result<bool, Error> {
    if contract_patch <= OLD_CONTRACT_PATCH || table(state).is_none() {
        return Ok(false);
    }
    let now = state.store().now().await?;
    let (from, _) = state.get::<Timestamp>(TABLE_FROM).await?;
    let hosts = state.list::<HostStatus>(STATUS_KEYS, None).await?;
    Ok(from.is_some_and(|from| from <= now) && hosts.iter().all(|(_, host)| host.reads_component_table))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;
    use sprag_store::memory::MemoryStore;

    use super::*;

    #[test]
    fn the_table_is_not_used_while_an_older_host_may_need_the_component() {
        sprag_clock::simulate(1, async {
            let state = SharedState::new(Arc::new(MemoryStore::new()));
            initialize(&state, true).await.unwrap();
            assert!(!may_use_table(&state, 5).await.unwrap());

            tokio::time::sleep(UPGRADE_PERIOD).await;
            initialize(&state, true).await.unwrap();
            assert!(may_use_table(&state, 5).await.unwrap());
            assert!(!may_use_table(&state, 4).await.unwrap());

            state.set("release-status/old", &json!({ "host": "old" }), UPGRADE_PERIOD).await.unwrap();
            assert!(!may_use_table(&state, 5).await.unwrap());
        });
    }
}
