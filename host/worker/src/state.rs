//! Handler state as a run reads it: from the store, or through the uncommitted writes of its batch.

use std::{collections::BTreeMap, ops::Bound, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::{
    call,
    ids::EndpointName,
    run::{StateRead, StateWrite, Version},
};
use sprag_macros::async_trait;
use sprag_runtime::{StateReader, Unavailable};
use sprag_store::Store;
use tokio::time::{sleep, timeout};

/// Below the default `shutdown_grace`, so that a host still stops cleanly during an outage.
const MAX_OUTAGE: Duration = Duration::from_secs(20);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

pub struct StoreState(pub Arc<dyn Store>);

#[async_trait]
impl StateReader for StoreState {
    async fn get(&self, endpoint: &EndpointName, key: &str) -> Result<Option<(Bytes, Version)>, Unavailable> {
        let found = self.0.state_get(endpoint, key).await.map_err(|error| Unavailable(error.to_string()))?;
        Ok(found.map(|found| (found.value, found.version)))
    }

    async fn scan(
        &self,
        endpoint: &EndpointName,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Bytes, Version)>, Unavailable> {
        let found = self.0.state_scan(endpoint, prefix, after, limit).await;
        let found = found.map_err(|error| Unavailable(error.to_string()))?;
        Ok(found.into_iter().map(|(key, found)| (key, found.value, found.version)).collect())
    }

    async fn wait_for_recovery(&self) -> bool {
        let probe = async {
            while let Err(error) = self.0.now().await {
                tracing::debug!(%error, "a read of state waits for the store");
                sleep(PROBE_INTERVAL).await;
            }
        };
        timeout(MAX_OUTAGE, probe).await.is_ok()
    }
}

/// No store has this version, so a read of an uncommitted value can never pass for a valid one.
pub(crate) const UNCOMMITTED: Version = Version(-1);

/// Makes the runs of a batch one transaction: each sees its predecessors' writes, and the commit validates every read
/// that reached the store.
pub struct Overlay {
    store: Arc<dyn StateReader>,
    reads: Mutex<Vec<StateRead>>,
    writes: Mutex<BTreeMap<String, StateWrite>>,
}

impl Overlay {
    pub fn new(store: Arc<dyn StateReader>) -> Self {
        Self { store, reads: Mutex::default(), writes: Mutex::default() }
    }

    pub fn write(&self, writes: Vec<StateWrite>) {
        self.writes.lock().extend(writes.into_iter().map(|write| (write.key.clone(), write)));
    }

    /// Bounds the memory of an overlay that is never committed.
    pub fn discard_reads(&self) {
        self.reads.lock().clear();
    }

    /// Adds reads that went to the store directly.
    pub(crate) fn validate(&self, reads: impl Iterator<Item = StateRead>) {
        self.reads.lock().extend(reads);
    }

    pub(crate) fn has_written(&self, key: &str, value: &Bytes) -> bool {
        self.writes.lock().get(key).is_some_and(|write| write.value.as_ref() == Some(value))
    }

    pub(crate) fn writes(&self) -> Vec<StateWrite> {
        self.writes.lock().values().cloned().collect()
    }

    pub(crate) fn take_reads(&self) -> Vec<StateRead> {
        std::mem::take(&mut self.reads.lock())
    }

    pub(crate) fn take(&self) -> (Vec<StateRead>, Vec<StateWrite>) {
        (std::mem::take(&mut self.reads.lock()), std::mem::take(&mut *self.writes.lock()).into_values().collect())
    }
}

#[async_trait]
impl StateReader for Overlay {
    async fn wait_for_recovery(&self) -> bool {
        self.store.wait_for_recovery().await
    }

    async fn get(&self, endpoint: &EndpointName, key: &str) -> Result<Option<(Bytes, Version)>, Unavailable> {
        if let Some(write) = self.writes.lock().get(key) {
            return Ok(write.value.clone().map(|value| (value, UNCOMMITTED)));
        }
        let found = self.store.get(endpoint, key).await?;
        let version = found.as_ref().map_or(Version::default(), |(_, version)| *version);
        self.reads.lock().push(StateRead::Key { key: key.to_owned(), version });
        Ok(found)
    }

    async fn scan(
        &self,
        endpoint: &EndpointName,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Bytes, Version)>, Unavailable> {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let own: Vec<StateWrite> = {
            let writes = self.writes.lock();
            let is_visible = |key: &str| key.starts_with(prefix) && !call::is_key(key);
            writes.range::<str, _>(range).filter(|(key, _)| is_visible(key)).map(|(_, it)| it.clone()).collect()
        };
        // Each deletion can hide one stored entry.
        let deleted = own.iter().filter(|write| write.value.is_none()).count();
        let wanted = limit.saturating_add(u32::try_from(deleted).unwrap_or(u32::MAX));
        let mut stored = self.store.scan(endpoint, prefix, after, wanted).await?;
        let wanted = call::cut_scan(&mut stored, wanted);
        self.reads.lock().push(StateRead::Scan {
            prefix: prefix.to_owned(),
            after: after.map(str::to_owned),
            limit: wanted,
            found: stored.iter().map(|(key, _, version)| (key.clone(), *version)).collect(),
        });
        let mut merged: BTreeMap<_, _> = stored.into_iter().map(|(key, value, at)| (key, (Some(value), at))).collect();
        merged.extend(own.into_iter().map(|write| (write.key, (write.value, UNCOMMITTED))));
        Ok(merged.into_iter().filter_map(|(key, (value, at))| Some((key, value?, at))).take(limit as usize).collect())
    }
}
