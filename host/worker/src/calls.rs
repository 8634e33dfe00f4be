//! Reads calls' records and wakes their callers. The machine decides what a record says.

use std::time::Duration;

use sprag_core::{
    call::{self, Record, StoredCall},
    machine::{self, Arrival},
    run::{StateRead, Version},
    session_state::SessionState,
};
use sprag_store::Error;

use crate::config::{EndpointConfig, InboxConfig};

/// Reads what the endpoint has stored under a call's id.
pub async fn read(config: &EndpointConfig, id: &str) -> Result<StoredCall, Error> {
    reread(config, &absent(config, id)).await
}

/// Reads the record of the call that a delivery may be about.
pub async fn read_for(
    config: &EndpointConfig,
    arrival: &Arrival,
    state: &SessionState,
) -> Result<Option<StoredCall>, Error> {
    match assume_new(config, arrival, state) {
        Some(call) => Ok(Some(reread(config, &call).await?)),
        None => Ok(None),
    }
}

/// Like [`read_for`], if there is no record. The commit verifies that.
pub(crate) fn assume_new(config: &EndpointConfig, arrival: &Arrival, state: &SessionState) -> Option<StoredCall> {
    let id = machine::call_id(arrival, state)?;
    config.transport.call_support().map(|_| absent(config, id))
}

pub async fn reread(config: &EndpointConfig, earlier: &StoredCall) -> Result<StoredCall, Error> {
    let key = earlier.key.clone();
    let retention = earlier.retention;
    let Some(stored) = config.store.state_get(&config.name, &key).await? else {
        return Ok(StoredCall { key, record: None, version: Version::default(), retention });
    };
    let record = Record::decode(&stored.value)
        .map_err(|error| Error::Invalid(format!("the stored answer {key} is unreadable: {error}")))?;
    Ok(StoredCall { key, record: Some(record), version: stored.version, retention })
}

/// How long the endpoint keeps answers.
pub fn retention(config: &EndpointConfig) -> Duration {
    config.inbox.as_ref().map_or(InboxConfig::default().retention, |inbox| inbox.retention)
}

fn absent(config: &EndpointConfig, id: &str) -> StoredCall {
    StoredCall { key: call::key(id), record: None, version: Version::default(), retention: retention(config) }
}

/// Wakes the callers, if there is a call. Also for a commit that seems to have failed, because it may have taken effect.
pub fn notify(config: &EndpointConfig, call: Option<&StoredCall>) {
    if let Some(call) = call
        && let Some(support) = config.transport.call_support()
    {
        support.notify_callers(call::notification_key(&config.name, &call.key));
    }
}

pub(crate) fn is_record_read(read: &StateRead) -> bool {
    matches!(read, StateRead::Key { key, .. } if call::is_key(key))
}
