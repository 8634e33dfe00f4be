//! Keeps the record and the components in the engine's key-value state.
//!
//! A component is written or deleted in the commit that changes the record, so a crash leaves neither a missing nor an
//! unused one.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use sprag_api::{
    Error, Result,
    releases::Component,
    shared::{NAMESPACE, SharedState},
};
use sprag_core::{
    effect::StoreWrite,
    ids::{Digest, HandlerName},
    run::{StateRead, StateWrite, UnitOfWork},
    time::Timestamp,
};
use sprag_runtime::Handler;
use tokio::sync::Notify;

use crate::record::{ReleaseRecord, StoredVersion};

const RECORD: &str = "releases";
/// The size of the values that a component is split into. It is part of the stored format.
const CHUNK: usize = 512 << 10;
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

    async fn commit<T>(&self, components: &[Component], change: impl Fn(&mut ReleaseRecord) -> Result<T>) -> Result<T> {
        loop {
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
            // Sorted, because stores lock keys in this order.
            let mut values = BTreeMap::from([(RECORD.to_owned(), Some(Bytes::from(json)))]);
            for (name, purged) in difference(&old, &new) {
                values.extend(keys(name, purged).map(|key| (key, None)));
            }
            for (name, added) in difference(&new, &old) {
                let component = components.iter().find(|component| component.name == *name);
                let missing = || Error::Invalid(format!("the content of {name} is missing"));
                let bytes = &component.ok_or_else(missing)?.bytes;
                values.extend(keys(name, added).zip(bytes.chunks(CHUNK).map(|chunk| Some(bytes.slice_ref(chunk)))));
            }
            let unit = UnitOfWork {
                reads: vec![StateRead::Key { key: RECORD.to_owned(), version }],
                writes: values.into_iter().map(|(key, value)| StateWrite { key, value, ttl: None }).collect(),
                ..UnitOfWork::default()
            };
            match self.state.store().write(&NAMESPACE.into(), StoreWrite { unit, ..StoreWrite::default() }).await {
                Err(sprag_store::Error::StateConflict) => {}
                written => return Ok(written.map(|_| result)?),
            }
        }
    }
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
    (0..version.size.div_ceil(CHUNK)).map(move |index| format!("component/{name}/{}/{index}", version.digest))
}

/// The versions that only the first record has.
fn difference<'a>(first: &'a ReleaseRecord, second: &ReleaseRecord) -> Vec<(&'a HandlerName, &'a StoredVersion)> {
    let versions = first.iter().flat_map(|(name, release)| release.versions.values().map(move |it| (name, it)));
    versions.filter(|(name, it)| second.get(*name).and_then(|other| other.number_of(&it.digest)).is_none()).collect()
}
