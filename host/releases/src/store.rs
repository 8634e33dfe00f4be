//! Keeps the record and the components in the engine's key-value state.
//!
//! A component is uploaded before the commit that adds its version to the record, and deleted in the commit that
//! removes it. The record therefore never lists an incomplete component.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use sprag_api::{
    Error, Result,
    releases::Component,
    shared::{NAMESPACE, SharedState},
};
use sprag_core::{
    ids::{Digest, EndpointName, HandlerName},
    run::StateRead,
    time::Timestamp,
};
use sprag_runtime::Handler;
use tokio::sync::Notify;

use crate::{
    chunks::{self, UPLOADS, Upload},
    record::{ReleaseRecord, StoredVersion},
};

const RECORD: &str = "releases";
/// Why [`ReleaseStore::component`] has found no component.
pub(crate) const DAMAGED: &str = "the stored component does not match its digest";

#[derive(Clone)]
pub(crate) struct ReleaseStore {
    state: SharedState,
    /// Notified after each of this host's updates. Other hosts find them by polling.
    updated: Arc<Notify>,
}

impl ReleaseStore {
    pub(crate) fn new(state: SharedState, updated: Arc<Notify>) -> Self {
        Self { state, updated }
    }

    /// For the values that are kept apart from the record, such as counts.
    pub(crate) fn state(&self) -> &SharedState {
        &self.state
    }

    pub(crate) async fn read(&self) -> Result<ReleaseRecord> {
        Ok(self.state.get(RECORD).await?.0.unwrap_or_default())
    }

    /// Applies `change`, again after each concurrent one. `components` has the content of every version that it adds.
    pub(crate) async fn update<T>(
        &self,
        components: &[Component],
        change: impl Fn(&mut ReleaseRecord) -> Result<T>,
    ) -> Result<T> {
        let result = self.commit(components, change).await?;
        self.updated.notify_one();
        Ok(result)
    }

    /// `None` if the component is incomplete or damaged.
    pub(crate) async fn component(&self, name: &HandlerName, version: &StoredVersion) -> Result<Option<Vec<u8>>> {
        let mut bytes = Vec::with_capacity(version.size);
        for key in keys(name, version) {
            if let Some(chunk) = self.state.store().state_get(&NAMESPACE.into(), &key).await? {
                bytes.extend_from_slice(&chunk.value);
            }
        }
        Ok((Digest::of(&bytes).to_string() == version.digest).then_some(bytes))
    }

    /// Deletes the chunks of uploads that began before `cutoff` and were never completed.
    pub(crate) async fn delete_abandoned_uploads(&self, cutoff: Timestamp) -> Result<()> {
        for (suffix, _) in self.state.list::<Upload>(UPLOADS, None).await? {
            let key = format!("{UPLOADS}{suffix}");
            let (upload, marker_version) = self.state.get::<Upload>(&key).await?;
            let Some(upload) = upload.filter(|upload| upload.started_at < cutoff) else { continue };
            let (record, version) = self.state.get::<ReleaseRecord>(RECORD).await?;
            let mut values = vec![(key.clone(), None)];
            // Another host may have added the version without this marker.
            if record.and_then(|record| record.get(&upload.name)?.number_of(&upload.digest)).is_none() {
                values.extend(chunks::keys(&upload.name, &upload.digest, upload.size).map(|key| (key, None)));
            }
            let conditions = vec![
                StateRead::Key { key, version: marker_version },
                StateRead::Key { key: RECORD.to_owned(), version },
            ];
            match chunks::write(&self.state, conditions, values).await {
                // The next call decides again.
                Err(sprag_store::Error::StateConflict) => {}
                written => written?,
            }
        }
        Ok(())
    }

    async fn commit<T>(&self, components: &[Component], change: impl Fn(&mut ReleaseRecord) -> Result<T>) -> Result<T> {
        'attempt: loop {
            let (old, version) = self.state.get::<ReleaseRecord>(RECORD).await?;
            let old = old.unwrap_or_default();
            let mut new = old.clone();
            let result = change(&mut new)?;
            if new == old {
                return Ok(result);
            }
            for (_, release) in new.iter_mut().filter(|(name, release)| old.get(*name) != Some(&**release)) {
                release.revision += 1;
                release.purge();
            }
            let json = serde_json::to_vec(&new).map_err(|error| Error::Invalid(error.to_string()))?;
            let mut values = vec![(RECORD.to_owned(), Some(Bytes::from(json)))];
            // A purge of uploaded chunks changes the record, so this condition also covers them.
            let mut conditions = vec![StateRead::Key { key: RECORD.to_owned(), version }];
            for (name, purged) in difference(&old, &new) {
                values.extend(keys(name, purged).map(|key| (key, None)));
            }
            for (name, added) in difference(&new, &old) {
                let component = components.iter().find(|component| component.name == *name);
                let missing = || Error::Invalid(format!("the content of {name} is missing"));
                let bytes = &component.ok_or_else(missing)?.bytes;
                match chunks::upload(&self.state, name, &added.digest, bytes).await {
                    Err(sprag_store::Error::StateConflict) => continue 'attempt,
                    uploaded => conditions.push(uploaded?),
                }
                values.push((chunks::marker_key(name, &added.digest), None));
            }
            match chunks::write(&self.state, conditions, values).await {
                Err(sprag_store::Error::StateConflict) => {}
                written => return Ok(written.map(|()| result)?),
            }
        }
    }
}

/// The endpoints, of any host, that have had a handler with workflows. `state` is in the engine.
pub async fn workflow_endpoints(state: &SharedState) -> Result<BTreeSet<EndpointName>> {
    let record: ReleaseRecord = state.get(RECORD).await?.0.unwrap_or_default();
    Ok(record.into_values().flat_map(|release| release.workflow_endpoints).collect())
}

/// Describes a loaded component for the record.
pub(crate) fn version_of(handler: &Handler, bytes: &[u8], at: Timestamp) -> StoredVersion {
    StoredVersion {
        digest: handler.digest().to_string(),
        size: bytes.len(),
        event_types: handler.info().event_types.clone(),
        workflows: handler.info().workflows.clone(),
        at,
        ..StoredVersion::default()
    }
}

fn keys(name: &HandlerName, version: &StoredVersion) -> impl Iterator<Item = String> {
    chunks::keys(name, &version.digest, version.size)
}

/// The versions that only the first record has.
fn difference<'a>(first: &'a ReleaseRecord, second: &ReleaseRecord) -> Vec<(&'a HandlerName, &'a StoredVersion)> {
    let versions = first.iter().flat_map(|(name, release)| release.versions.values().map(move |it| (name, it)));
    versions.filter(|(name, it)| second.get(*name).and_then(|other| other.number_of(&it.digest)).is_none()).collect()
}

#[cfg(test)]
mod tests {
    use sprag_store::memory::MemoryStore;

    use super::*;

    #[tokio::test]
    async fn only_the_chunks_of_abandoned_uploads_are_deleted() {
        let state = SharedState::new(Arc::new(MemoryStore::new()));
        let store = ReleaseStore::new(state.clone(), Arc::default());
        let name = HandlerName::from("orders");
        let bytes = Bytes::from(vec![7; (1 << 20) + 1]);
        let digest = Digest::of(&bytes).to_string();
        let version = StoredVersion { digest: digest.clone(), size: bytes.len(), ..StoredVersion::default() };
        let stored_keys = async || {
            let rows = state.store().state_scan(&NAMESPACE.into(), "component", None, 100).await.unwrap();
            Vec::from_iter(rows.into_iter().map(|(key, _)| key))
        };

        let condition = chunks::upload(&state, &name, &digest, &bytes).await.unwrap();
        store.delete_abandoned_uploads(Timestamp(0)).await.unwrap();
        assert_eq!(stored_keys().await.len(), 4, "a recent upload keeps its marker and its three chunks");
        store.delete_abandoned_uploads(Timestamp(i64::MAX)).await.unwrap();
        assert!(stored_keys().await.is_empty());
        let late = chunks::write(&state, vec![condition], vec![(RECORD.to_owned(), None)]).await;
        assert!(matches!(late, Err(sprag_store::Error::StateConflict)));

        let add = |record: &mut ReleaseRecord| {
            record.entry(name.clone()).or_default().add_file(version.clone(), None);
            Ok(())
        };
        store.update(&[Component { name: name.clone(), bytes: bytes.clone() }], add).await.unwrap();
        let released_layout = [0, 1, 2].map(|index| format!("component/orders/{digest}/{index}"));
        assert_eq!(stored_keys().await, released_layout);

        // A slower host uploads the same version.
        chunks::upload(&state, &name, &digest, &bytes).await.unwrap();
        store.delete_abandoned_uploads(Timestamp(i64::MAX)).await.unwrap();
        assert_eq!(stored_keys().await, released_layout);
        assert!(store.component(&name, &version).await.unwrap().unwrap() == bytes);
    }
}
