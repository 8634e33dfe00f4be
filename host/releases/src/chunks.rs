//! Stores a component as chunks, with one write each, so that no write's duration depends on the component's size.
//!
//! An upload has a marker from before its first chunk until the record lists its version. Every write is conditional on
//! that marker, so the chunks of an abandoned upload can be deleted while another host resumes it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sprag_api::shared::{NAMESPACE, SharedState};
use sprag_core::{
    effect::StoreWrite,
    ids::HandlerName,
    run::{StateRead, StateWrite, UnitOfWork},
    time::Timestamp,
};
use sprag_store::Error;

/// Part of the stored format.
const CHUNK_SIZE: usize = 512 << 10;
pub(crate) const UPLOADS: &str = "component-upload/";

/// The value of an upload's marker.
#[derive(Serialize, Deserialize)]
pub(crate) struct Upload {
    pub(crate) name: HandlerName,
    pub(crate) digest: String,
    pub(crate) size: usize,
    pub(crate) started_at: Timestamp,
}

pub(crate) fn keys(name: &HandlerName, digest: &str, size: usize) -> impl Iterator<Item = String> {
    (0..size.div_ceil(CHUNK_SIZE)).map(move |index| format!("component/{name}/{digest}/{index}"))
}

pub(crate) fn marker_key(name: &HandlerName, digest: &str) -> String {
    format!("{UPLOADS}{name}/{digest}")
}

/// Writes the chunks that are missing. Returns the condition that the upload has not been deleted since.
pub(crate) async fn upload(
    state: &SharedState,
    name: &HandlerName,
    digest: &str,
    bytes: &Bytes,
) -> Result<StateRead, Error> {
    let key = marker_key(name, digest);
    let started_at = state.store().now().await?;
    let upload = Upload { name: name.clone(), digest: digest.to_owned(), size: bytes.len(), started_at };
    state.insert(&key, &upload, None).await?;
    let (Some(_), version) = state.get::<Upload>(&key).await? else { return Err(Error::StateConflict) };
    let condition = StateRead::Key { key, version };
    for (key, chunk) in keys(name, digest, bytes.len()).zip(bytes.chunks(CHUNK_SIZE)) {
        let stored = state.store().state_get(&NAMESPACE.into(), &key).await?;
        if stored.is_none_or(|stored| stored.value != chunk) {
            write(state, vec![condition.clone()], vec![(key, Some(bytes.slice_ref(chunk)))]).await?;
        }
    }
    Ok(condition)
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
    state.store().write(&NAMESPACE.into(), StoreWrite { unit, ..StoreWrite::default() }).await.map(drop)
}
