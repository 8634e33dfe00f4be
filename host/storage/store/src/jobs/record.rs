//! The record of a job, and the keys under which it is stored.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sprag_core::{
    effect::StoreWrite,
    ids::EndpointName,
    run::{StateRead, StateWrite, UnitOfWork},
    time::Timestamp,
};

use crate::{
    error::Error,
    shared::{NAMESPACE, SharedState, encode},
};

/// Ended jobs have their own prefix, so that polling does not read them.
pub(super) const OPEN: &str = "job/open/";
pub(super) const ENDED: &str = "job/ended/";
pub(super) const RESULT: &str = "job/result/";
pub(super) const LEASE_TIME: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Default)]
pub struct NewJob {
    pub id: String,
    pub kind: String,
    pub by: String,
    pub endpoint: Option<EndpointName>,
    pub request: Value,
    pub cursor: Value,
    pub total: Option<u64>,
    /// Input that is too large to rewrite with each batch. Each part has its own key.
    pub parts: Vec<Value>,
}

/// Times are on the store's clock. The request, the cursor and the parts are deleted when the job ends.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Job {
    pub id: String,
    pub kind: String,
    pub by: String,
    pub endpoint: Option<EndpointName>,
    pub request: Value,
    pub cursor: Value,
    pub parts: usize,
    pub progress: Progress,
    /// The audit entry of the job's actions, in its endpoint's store.
    pub audit: Option<i64>,
    /// How often a host has leased the job. This is also the lease's fencing token.
    pub runs: u32,
    /// The host that has the lease.
    pub host: Option<String>,
    /// The end of the lease, or of the backoff after a failed run.
    pub held_until: Timestamp,
    /// Failed runs since the last saved batch, and the last one's error.
    pub failures: u32,
    pub error: Option<String>,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    pub ended_at: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub done: u64,
    pub total: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JobError {
    /// The job continues from its cursor after a backoff.
    #[error("{0}")]
    Retry(String),
    /// The job ends.
    #[error("{0}")]
    Failed(String),
    #[error("another host has taken over the job")]
    LeaseLost,
}

impl From<Error> for JobError {
    fn from(error: Error) -> Self {
        match error {
            Error::Invalid(text) | Error::Refused(text) => Self::Failed(text),
            _ => Self::Retry(error.to_string()),
        }
    }
}

pub fn to_value(value: &impl Serialize) -> Result<Value, Error> {
    serde_json::to_value(value).map_err(|error| Error::Invalid(error.to_string()))
}

pub(super) fn part_key(id: &str, index: usize) -> String {
    format!("job/part/{id}/{index}")
}

pub(super) fn put(key: String, value: &impl Serialize, ttl: Option<Duration>) -> Result<StateWrite, Error> {
    Ok(StateWrite { key, value: Some(encode(value)?.into()), ttl })
}

/// Returns false, and writes nothing, if a read no longer holds.
pub(super) async fn commit(
    state: &SharedState,
    reads: Vec<StateRead>,
    mut writes: Vec<StateWrite>,
) -> Result<bool, Error> {
    writes.sort_by(|a, b| a.key.cmp(&b.key));
    let unit = UnitOfWork { reads, writes, ..UnitOfWork::default() };
    match state.store().write(&NAMESPACE.into(), StoreWrite { unit, ..StoreWrite::default() }).await {
        Ok(_) => Ok(true),
        Err(Error::StateConflict) => Ok(false),
        Err(error) => Err(error),
    }
}
