//! Uploads and reads a component: as compressed parts in the components' table, or as chunks in the state, where
//! host groups and earlier releases store it. Each piece has its own write, so no write's duration depends on its size.
//!
//! An upload has a marker from before its first piece. The commit that lists its version is conditional on that marker,
//! so an abandoned upload can be deleted while another host resumes it. Chunks need no marker after that commit. Parts
//! belong to their marker, and are deleted once it is gone.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sprag_core::{
    effect::StoreWrite,
    ids::{Digest, HandlerName},
    run::{StateRead, StateWrite, UnitOfWork},
    time::Timestamp,
};
use sprag_store::{
    Error,
    components::Components,
    shared::{NAMESPACE, SharedReader, SharedState},
};

use crate::{parts, record::StoredVersion};

/// Part of the stored format.
const CHUNK_SIZE: usize = 512 << 10;
pub(crate) const UPLOADS: &str = "component-upload/";
/// The start time in the marker of a purged version, whose chunks can be deleted at once.
pub(crate) const PURGED: Timestamp = Timestamp(0);

/// The value of an upload's marker.
#[derive(Serialize, Deserialize)]
pub(crate) struct Upload {
    pub(crate) name: HandlerName,
    pub(crate) digest: String,
    pub(crate) size: usize,
    pub(crate) started_at: Timestamp,
    /// Its id in the table, or `None` for chunks. No later upload has the same, so a late deletion cannot harm one.
    pub(crate) id: Option<String>,
}

pub(crate) fn keys(name: &HandlerName, digest: &str, size: usize) -> impl Iterator<Item = String> {
    (0..size.div_ceil(CHUNK_SIZE)).map(move |index| format!("component/{name}/{digest}/{index}"))
}

pub(crate) fn marker_key(name: &HandlerName, digest: &str) -> String {
    format!("{UPLOADS}{name}/{digest}")
}

/// The table has no namespaces, so it belongs to the engine's hosts. A host group in the same database uses chunks.
fn table(state: SharedReader<'_>) -> Option<&dyn Components> {
    state.state.components().filter(|_| state.namespace.as_str() == NAMESPACE)
}

pub(crate) struct Uploaded {
    /// Holds while the upload has not been deleted.
    pub(crate) condition: StateRead,
    pub(crate) is_in_table: bool,
}

/// Writes the pieces that are missing.
pub(crate) async fn upload(
    state: &SharedState,
    name: &HandlerName,
    version: &StoredVersion,
    bytes: &Bytes,
) -> Result<Uploaded, Error> {
    let digest = &version.digest;
    let key = marker_key(name, digest);
    let started_at = state.store().now().await?;
    let table = table(state.reader());
    let id = table.map(|_| format!("{digest}-{}-{:x}", started_at.0, sprag_clock::random().to_bits()));
    let upload = Upload { name: name.clone(), digest: digest.clone(), size: bytes.len(), started_at, id };
    let is_resumable = |upload: &Upload| upload.started_at != PURGED;
    let (existing, version) = state.get::<Upload>(&key).await?;
    if !existing.as_ref().is_some_and(is_resumable) {
        // This also stops the deletion of a purged version. If another host writes first, its marker is used.
        state.compare_and_set(&key, version, &upload, None).await?;
    }
    let (upload, version) = state.get::<Upload>(&key).await?;
    let upload = upload.filter(is_resumable).ok_or(Error::StateConflict)?;
    let condition = StateRead::Key { key, version };
    if let Some((table, id)) = table.zip(upload.id) {
        parts::write(table, &id, bytes).await?;
        return Ok(Uploaded { condition, is_in_table: true });
    }
    for (key, chunk) in keys(name, digest, bytes.len()).zip(bytes.chunks(CHUNK_SIZE)) {
        let stored = state.store().state_get(state.namespace(), &key).await?;
        if stored.is_none_or(|stored| stored.value != chunk) {
            write(state, vec![condition.clone()], vec![(key, Some(bytes.slice_ref(chunk)))]).await?;
        }
    }
    Ok(Uploaded { condition, is_in_table: false })
}

/// `None` if the component is incomplete or damaged.
pub(crate) async fn read(
    state: SharedReader<'_>,
    name: &HandlerName,
    version: &StoredVersion,
) -> Result<Option<Vec<u8>>, Error> {
    let is_intact = |bytes: &Vec<u8>| Digest::of(bytes).to_string() == version.digest;
    let (upload, _) = state.get::<Upload>(&marker_key(name, &version.digest)).await?;
    // An earlier release can have stored chunks beside an unfinished upload.
    if let Some((table, id)) = table(state).zip(upload.and_then(|upload| upload.id))
        && let Some(bytes) = parts::read(table, &id, version.size).await?.filter(is_intact)
    {
        return Ok(Some(bytes));
    }
    let mut bytes = Vec::with_capacity(version.size);
    for key in keys(name, &version.digest, version.size) {
        if let Some(chunk) = state.state.state_get(state.namespace, &key).await? {
            bytes.extend_from_slice(&chunk.value);
        }
    }
    Ok(Some(bytes).filter(is_intact))
}

/// Deletes the parts whose marker is gone.
pub(crate) async fn delete_unmarked_parts(state: &SharedState) -> Result<(), Error> {
    let Some(table) = table(state.reader()) else { return Ok(()) };
    // In this order, because a marker is written before its parts.
    let ids = table.component_ids().await?;
    let uploads = state.list::<Upload>(UPLOADS, None).await?;
    for id in ids {
        if !uploads.iter().any(|(_, upload)| upload.id.as_ref() == Some(&id)) {
            table.delete_component(&id).await?;
        }
    }
    Ok(())
}

/// Sets or deletes the keys in one commit, if the conditions hold.
pub(crate) async fn write(
    state: &SharedState,
    conditions: Vec<StateRead>,
    mut values: Vec<(String, Option<Bytes>)>,
) -> Result<(), Error> {
    // Stores lock keys in this order.
    values.sort_by(|a, b| a.0.cmp(&b.0));
    let writes = values.into_iter().map(|(key, value)| StateWrite { key, value, ttl: None }).collect();
    let unit = UnitOfWork { reads: conditions, writes, ..UnitOfWork::default() };
    state.store().write(state.namespace(), StoreWrite { unit, ..StoreWrite::default() }).await.map(drop)
}
