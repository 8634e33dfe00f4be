//! Finds the call that a delivery is about, and wakes its callers.

use sprag_core::{
    call::{self, Record, StoredCall},
    effect::{Commit, StoreWrite},
    machine::{self, Arrival},
    run::StateRead,
    session_state::SessionState,
    workflow::StoredWorkflow,
};
use sprag_store::Error;

use crate::{config::EndpointConfig, fence::Fence};

/// Reads the record of the call that a delivery may be about.
pub async fn read_for(
    config: &EndpointConfig,
    arrival: &Arrival,
    state: &SessionState,
) -> Result<Option<StoredCall>, Error> {
    match assume_new(config, arrival, state) {
        Some(call) => Ok(Some(config.call_records().reread(&call).await?)),
        None => Ok(None),
    }
}

/// Like [`read_for`], if there is no record. The commit verifies that.
pub(crate) fn assume_new(config: &EndpointConfig, arrival: &Arrival, state: &SessionState) -> Option<StoredCall> {
    let id = machine::call_id(arrival, state)?;
    config.transport.call_support().map(|_| config.call_records().absent(id))
}

/// Commits the result of [`machine::reserve_call`], and returns the call with its new record.
pub(crate) async fn reserve(
    config: &EndpointConfig,
    fence: Fence<'_>,
    call: &StoredCall,
    write: StoreWrite,
) -> Result<StoredCall, Error> {
    let value = write.unit.writes.iter().find(|change| change.key == call.key).and_then(|change| change.value.clone());
    let version = fence.claim.reserve_call(fence.delivery, &call.key, write).await?;
    let Some((value, version)) = value.zip(version) else { return config.call_records().reread(call).await };
    let record = Record::decode(&value).expect("this host has encoded the record");
    Ok(StoredCall { record: Some(record), version, ..call.clone() })
}

/// Wakes the callers, if there is a call. Also after a failed commit, because it may have taken effect.
pub fn notify(config: &EndpointConfig, call: Option<&StoredCall>) {
    if let Some(call) = call {
        notify_key(config, &call.key);
    }
}

pub(crate) fn notify_key(config: &EndpointConfig, key: &str) {
    if let Some(support) = config.transport.call_support() {
        support.notify_callers(call::notification_key(&config.name, key));
    }
}

/// The keys of the calls that started these workflows, and whose records the commit changes.
pub(crate) fn callers_of_workflows(records: &[StoredWorkflow], commit: &Commit) -> Vec<String> {
    let callers = records.iter().filter_map(|stored| stored.workflow.as_ref()?.caller.as_ref());
    let keys = callers.map(|caller| &caller.key);
    keys.filter(|key| is_written(commit, key)).cloned().collect()
}

pub(crate) fn is_written(commit: &Commit, key: &str) -> bool {
    commit.write().is_some_and(|write| write.unit.writes.iter().any(|change| change.key == key))
}

pub(crate) fn is_record_read(read: &StateRead) -> bool {
    matches!(read, StateRead::Key { key, .. } if call::is_key(key))
}
