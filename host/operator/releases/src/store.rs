//! Keeps the record and the components in the engine, or in the store of a host group.
//!
//! A component is uploaded before the commit that adds its version to the record, and deleted no earlier than the
//! commit that removes it. The record therefore never lists an incomplete component.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use sprag_api::{Error, Result, releases::Component, shared::SharedState};
use sprag_core::{
    ids::{Digest, EndpointName, HandlerName},
    run::StateRead,
    time::Timestamp,
};
use sprag_runtime::Handler;
use tokio::sync::Notify;

use crate::{
    chunks::{self, PURGED, UPLOADS, Upload},
    record::{ReleaseRecord, StoredVersion},
};

pub(crate) const RECORD: &str = "releases";
/// The most chunks of a component that one commit deletes. Many more can exceed a database's statement timeout.
const DELETE_BATCH: usize = 32;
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
        Ok(chunks::read(self.state.reader(), name, version).await?)
    }

    /// Deletes the uploads that began before `cutoff` and have no version: they were never completed, or their version
    /// was purged without them.
    pub(crate) async fn delete_abandoned_uploads(&self, cutoff: Timestamp) -> Result<()> {
        let record = self.read().await?;
        let mut uploads = self.state.list::<Upload>(UPLOADS, None).await?;
        uploads.retain(|(_, upload)| !is_needed(&record, upload));
        for (suffix, _) in uploads {
            match self.delete_upload(&format!("{UPLOADS}{suffix}"), cutoff).await {
                // The next call decides again.
                Err(sprag_store::Error::StateConflict) => {}
                deleted => deleted?,
            }
        }
        Ok(chunks::delete_unmarked_parts(&self.state).await?)
    }

    /// Deletes an abandoned upload's chunks in batches, and its marker with the last one.
    async fn delete_upload(&self, key: &str, cutoff: Timestamp) -> std::result::Result<(), sprag_store::Error> {
        let mut deleted = 0;
        loop {
            let (upload, marker_version) = self.state.get::<Upload>(key).await?;
            let Some(upload) = upload.filter(|upload| upload.started_at < cutoff) else { return Ok(()) };
            let (record, version) = self.state.get::<ReleaseRecord>(RECORD).await?;
            let record = record.unwrap_or_default();
            if is_needed(&record, &upload) {
                return Ok(());
            }
            let mut values = Vec::new();
            // Another host may have added the version without this marker.
            if !is_listed(&record, &upload) {
                let batch = chunks::keys(&upload.name, &upload.digest, upload.size).skip(deleted).take(DELETE_BATCH);
                values.extend(batch.map(|key| (key, None)));
            }
            let is_last = values.len() < DELETE_BATCH;
            // Each batch writes the marker, so that a host that is resuming the upload checks its chunks again.
            values.push((key.to_owned(), (!is_last).then(|| encode_marker(&upload))));
            let conditions = vec![
                StateRead::Key { key: key.to_owned(), version: marker_version },
                StateRead::Key { key: RECORD.to_owned(), version },
            ];
            chunks::write(&self.state, conditions, values).await?;
            if is_last {
                return Ok(());
            }
            deleted += DELETE_BATCH;
        }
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
                values.extend(purge_writes(name, purged));
            }
            for (name, added) in difference(&new, &old) {
                let mut candidates = components.iter().filter(|it| it.name == *name && it.bytes.len() == added.size);
                let component = candidates.find(|it| Digest::of(&it.bytes).to_string() == added.digest);
                let missing = || Error::Invalid(format!("the content of {name} is missing"));
                let bytes = &component.ok_or_else(missing)?.bytes;
                let uploaded = match chunks::upload(&self.state, name, added, bytes).await {
                    Err(sprag_store::Error::StateConflict) => continue 'attempt,
                    uploaded => uploaded?,
                };
                conditions.push(uploaded.condition);
                if !uploaded.is_in_table {
                    values.push((chunks::marker_key(name, &added.digest), None));
                }
            }
            match chunks::write(&self.state, conditions, values).await {
                Err(sprag_store::Error::StateConflict) => continue,
                written => written?,
            }
            if !difference(&old, &new).is_empty()
                && let Err(error) = self.delete_abandoned_uploads(Timestamp(PURGED.0 + 1)).await
            {
                tracing::warn!(%error, "cannot delete the components of purged versions; retrying within an hour");
            }
            return Ok(result);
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

fn is_listed(record: &ReleaseRecord, upload: &Upload) -> bool {
    record.get(&upload.name).is_some_and(|release| release.number_of(&upload.digest).is_some())
}

fn is_needed(record: &ReleaseRecord, upload: &Upload) -> bool {
    upload.id.is_some() && is_listed(record, upload)
}

fn encode_marker(upload: &Upload) -> Bytes {
    serde_json::json!(upload).to_string().into()
}

/// Deletes a small version's keys. A large version becomes an abandoned upload, which is deleted after the commit.
fn purge_writes(name: &HandlerName, version: &StoredVersion) -> Vec<(String, Option<Bytes>)> {
    let marker = chunks::marker_key(name, &version.digest);
    let keys = Vec::from_iter(chunks::keys(name, &version.digest, version.size));
    if keys.len() <= DELETE_BATCH {
        return keys.into_iter().chain([marker]).map(|key| (key, None)).collect();
    }
    let upload =
        Upload { name: name.clone(), digest: version.digest.clone(), size: version.size, started_at: PURGED, id: None };
    vec![(marker, Some(encode_marker(&upload)))]
}

/// The versions that only the first record has.
fn difference<'a>(first: &'a ReleaseRecord, second: &ReleaseRecord) -> Vec<(&'a HandlerName, &'a StoredVersion)> {
    let versions = first.iter().flat_map(|(name, release)| release.versions.values().map(move |it| (name, it)));
    versions.filter(|(name, it)| second.get(*name).and_then(|other| other.number_of(&it.digest)).is_none()).collect()
}

#[cfg(test)]
mod tests {
    use sprag_api::shared::NAMESPACE;
    use sprag_store::memory::MemoryStore;

    use super::*;

    #[tokio::test]
    async fn only_the_chunks_of_abandoned_uploads_are_deleted() {
        let state = SharedState::in_namespace(Arc::new(MemoryStore::new()), "group");
        let store = ReleaseStore::new(state.clone(), Arc::default());
        let name = HandlerName::from("orders");
        let bytes = Bytes::from(vec![7; (1 << 20) + 1]);
        let digest = Digest::of(&bytes).to_string();
        let version = StoredVersion { digest: digest.clone(), size: bytes.len(), ..StoredVersion::default() };
        let stored_keys = async || {
            let rows = state.store().state_scan(state.namespace(), "component", None, 100).await.unwrap();
            Vec::from_iter(rows.into_iter().map(|(key, _)| key))
        };

        let condition = chunks::upload(&state, &name, &version, &bytes).await.unwrap().condition;
        store.delete_abandoned_uploads(Timestamp(0)).await.unwrap();
        assert_eq!(stored_keys().await.len(), 4, "a recent upload keeps its marker and its three chunks");
        store.delete_abandoned_uploads(Timestamp(i64::MAX)).await.unwrap();
        assert!(stored_keys().await.is_empty());
        let late = chunks::write(&state, vec![condition], vec![(RECORD.to_owned(), None)]).await;
        assert!(matches!(late, Err(sprag_store::Error::StateConflict)));

        let add = |record: &mut ReleaseRecord| {
            record.entry(name.clone()).or_default().add_file(version.clone(), None, crate::record::FilePolicy::Decline);
            Ok(())
        };
        store.update(&[Component { name: name.clone(), bytes: bytes.clone() }], add).await.unwrap();
        let released_layout = [0, 1, 2].map(|index| format!("component/orders/{digest}/{index}"));
        assert_eq!(stored_keys().await, released_layout);

        // A slower host uploads the same version.
        chunks::upload(&state, &name, &version, &bytes).await.unwrap();
        store.delete_abandoned_uploads(Timestamp(i64::MAX)).await.unwrap();
        assert_eq!(stored_keys().await, released_layout);
        assert!(store.component(&name, &version).await.unwrap().unwrap() == bytes);
    }

    #[tokio::test]
    async fn a_purge_does_not_delete_a_new_upload_of_the_same_component() {
        let state = SharedState::in_namespace(Arc::new(MemoryStore::new()), "group");
        let store = ReleaseStore::new(state.clone(), Arc::default());
        let name = HandlerName::from("orders");
        let bytes = Bytes::from(vec![7; 17 << 20]);
        let digest = Digest::of(&bytes).to_string();
        let version = StoredVersion { digest, size: bytes.len(), ..StoredVersion::default() };
        chunks::write(&state, Vec::new(), purge_writes(&name, &version)).await.unwrap();

        chunks::upload(&state, &name, &version, &bytes).await.unwrap();
        store.delete_abandoned_uploads(Timestamp(PURGED.0 + 1)).await.unwrap();
        assert!(store.component(&name, &version).await.unwrap().unwrap() == bytes);
    }

    #[tokio::test]
    async fn parts_stay_as_long_as_their_version_or_their_upload() {
        let state = SharedState::new(Arc::new(MemoryStore::new()));
        let store = ReleaseStore::new(state.clone(), Arc::default());
        let table = state.store().components().unwrap();
        let name = HandlerName::from("orders");
        let bytes = Bytes::from(vec![7; (1 << 20) + 1]);
        let digest = Digest::of(&bytes).to_string();
        let version = StoredVersion { digest, size: bytes.len(), ..StoredVersion::default() };
        let ids_after_cleanup = async |cutoff| {
            store.delete_abandoned_uploads(Timestamp(cutoff)).await.unwrap();
            table.component_ids().await.unwrap()
        };

        chunks::upload(&state, &name, &version, &bytes).await.unwrap();
        let abandoned = ids_after_cleanup(0).await.remove(0);
        assert!(ids_after_cleanup(i64::MAX).await.is_empty());

        let add = |record: &mut ReleaseRecord| Ok(record.entry(name.clone()).or_default().add(version.clone()));
        store.update(&[Component { name: name.clone(), bytes: bytes.clone() }], add).await.unwrap();
        // A slower host also deletes the abandoned upload.
        table.delete_component(&abandoned).await.unwrap();
        let id = ids_after_cleanup(i64::MAX).await.remove(0);
        assert!(table.read_part(&id, 0).await.unwrap().unwrap().len() < 10_000);
        assert!(store.component(&name, &version).await.unwrap().unwrap() == bytes);
        assert_eq!(state.store().state_scan(&NAMESPACE.into(), "component/", None, 1).await.unwrap(), []);

        // The version is purged, but its marker and its parts are left.
        state.delete(RECORD).await.unwrap();
        assert!(ids_after_cleanup(i64::MAX).await.is_empty());
    }
}
