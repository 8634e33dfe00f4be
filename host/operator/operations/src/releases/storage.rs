//! Keeps the record and the components in the engine's key-value state.
//!
//! A component is written or deleted in the commit that changes the record, so a crash leaves neither a missing nor an
//! unused one.

use std::collections::BTreeMap;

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

use super::record::{Record, Version};

const RECORD: &str = "releases";
/// The size of the values that a component is split into. It is part of the stored format.
const CHUNK: usize = 512 << 10;

pub(super) async fn read(state: &SharedState) -> Result<Record> {
    Ok(state.get(RECORD).await?.0.unwrap_or_default())
}

/// Describes a loaded component for the record.
pub(super) fn version_of(handler: &Handler, bytes: &[u8], at: Timestamp) -> Version {
    let (digest, event_types) = (handler.digest().to_string(), handler.info().event_types.clone());
    Version { digest, size: bytes.len(), event_types, at, ..Version::default() }
}

/// Applies `change`, again after each concurrent one. `components` has the content of every version that it adds.
pub(super) async fn update<T>(
    state: &SharedState,
    components: &[Component],
    change: impl Fn(&mut Record) -> Result<T>,
) -> Result<T> {
    loop {
        let (old, version) = state.get::<Record>(RECORD).await?;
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
            let bytes = &component.ok_or_else(|| Error::Invalid(format!("the content of {name} is missing")))?.bytes;
            values.extend(keys(name, added).zip(bytes.chunks(CHUNK).map(|chunk| Some(bytes.slice_ref(chunk)))));
        }
        let unit = UnitOfWork {
            reads: vec![StateRead::Key { key: RECORD.to_owned(), version }],
            writes: values.into_iter().map(|(key, value)| StateWrite { key, value, ttl: None }).collect(),
            ..UnitOfWork::default()
        };
        match state.store().write(&NAMESPACE.into(), StoreWrite { unit, ..StoreWrite::default() }).await {
            Err(sprag_store::Error::StateConflict) => {}
            written => return Ok(written.map(|_| result)?),
        }
    }
}

/// Returns `NotFound` if the component is incomplete or damaged.
pub(super) async fn component(state: &SharedState, name: &HandlerName, version: &Version) -> Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(version.size);
    for key in keys(name, version) {
        if let Some(chunk) = state.store().state_get(&NAMESPACE.into(), &key).await? {
            bytes.extend_from_slice(&chunk.value);
        }
    }
    if Digest::of(&bytes).to_string() != version.digest {
        return Err(Error::NotFound("the stored component does not match its digest".to_owned()));
    }
    Ok(bytes)
}

fn keys(name: &HandlerName, version: &Version) -> impl Iterator<Item = String> {
    (0..version.size.div_ceil(CHUNK)).map(move |index| format!("component/{name}/{}/{index}", version.digest))
}

/// The versions that only the first record has.
fn difference<'a>(first: &'a Record, second: &Record) -> Vec<(&'a HandlerName, &'a Version)> {
    let versions = first.iter().flat_map(|(name, release)| release.versions.values().map(move |it| (name, it)));
    versions.filter(|(name, it)| second.get(*name).and_then(|other| other.number_of(&it.digest)).is_none()).collect()
}
