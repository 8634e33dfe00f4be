//! What the hosts of a service keep in the store. `docs/internals/storage.md` lists the keys.
//!
//! Every change is conditional on the versions that it was decided on. A registration changes only when its worker
//! connects or loses its lease, so a condition on it fences an earlier connection, and renewals conflict with no job.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sprag_core::{
    effect::StoreWrite,
    ids::{Digest, EndpointName, EventId, EventType, HandlerName, SessionId},
    run::{StateRead, StateWrite, UnitOfWork, Version},
    time::Timestamp,
};
use sprag_store::{Error, Store, Versioned};

use super::frames::Cause;

const NAMESPACE: &str = "\u{1}services";
pub(super) const JOBS: &str = "job/";
/// How long a late result or a count of interruptions waits for its message. After that, the job runs afresh.
const JOB_RETENTION: Duration = Duration::from_secs(7 * 86_400);
/// How long a registration outlasts its lease. The sweep resolves the worker's jobs much sooner.
const REGISTRATION_RETENTION: Duration = Duration::from_secs(86_400);
/// Removes the request of a host that has crashed. It exceeds the time for which a host waits for an erasure.
const ERASURE_RETENTION: Duration = Duration::from_secs(600);
/// A job runs alone after this many interruptions, and the next one fails its event.
const INTERRUPTIONS_BEFORE_ALONE: u32 = 2;
const PAGE: u32 = 500;

/// A worker's latest connection.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Registration {
    pub(super) connection: u64,
    pub(super) host: String,
    pub(super) name: Option<String>,
    pub(super) types: BTreeSet<EventType>,
    /// Those of the connection's first `hello`.
    pub(super) jobs: BTreeSet<String>,
    pub(super) connected_at: Timestamp,
    /// Set once the worker has no lease.
    pub(super) ending: Option<Ending>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Ending {
    /// The worker has stopped, and had no job left.
    Left,
    /// `missed_at` is when the first renewal that never came was due.
    Lapsed { missed_at: Timestamp, was_stopping: bool },
}

/// Every renewal rewrites it. Hosts watch its version, so its lapse depends on no clock but their own.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Lease {
    pub(super) connection: u64,
    pub(super) concurrency: u32,
    pub(super) running: u32,
    pub(super) stalled: u32,
    pub(super) renewed_at: Timestamp,
}

/// The latest run in a [`Lane`].
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct JobRecord {
    pub(super) run: String,
    pub(super) key: String,
    pub(super) endpoint: EndpointName,
    /// An erasure clears this, the event's id and the key.
    pub(super) session: Option<SessionId>,
    pub(super) event_id: Option<EventId>,
    pub(super) interruptions: u32,
    pub(super) state: JobState,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum JobState {
    Held(Holder),
    /// Its late result is stored under the run's id.
    Finished {
        bytes: usize,
        is_repeat: bool,
        cause: Option<Cause>,
    },
    /// Its worker's lease has lapsed after the deadline.
    TimedOut,
    /// No worker has it. The record keeps the count of interruptions.
    Idle,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Holder {
    pub(super) worker: String,
    pub(super) connection: u64,
    pub(super) deadline: Timestamp,
    /// Nobody wants the result, but the lane stays closed until the job has ended.
    pub(super) is_cancelled: bool,
}

/// Asks the hosts to have one of their workers erase the markers of some sessions.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ErasureRequest {
    /// Unique for this request.
    pub(super) event_id: EventId,
    pub(super) endpoint: EndpointName,
    pub(super) sessions: Vec<SessionId>,
    pub(super) state: ErasureState,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ErasureState {
    /// With the latest reason.
    Waiting(String),
    /// With the number of markers.
    Erased(u64),
    /// With a description of the worker's result.
    Failed(String),
}

pub(super) fn must_run_alone(interruptions: u32) -> bool {
    interruptions >= INTERRUPTIONS_BEFORE_ALONE
}

impl JobRecord {
    pub(super) fn holder(&self) -> Option<&Holder> {
        if let JobState::Held(holder) = &self.state { Some(holder) } else { None }
    }

    pub(super) fn has_crashed(&self) -> bool {
        self.interruptions > INTERRUPTIONS_BEFORE_ALONE
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.holder().is_some_and(|holder| holder.is_cancelled)
    }

    /// Whether `worker` holds `run`, and its result is still wanted.
    pub(super) fn awaits(&self, worker: &str, run: &str) -> bool {
        self.run == run && self.holder().is_some_and(|holder| holder.worker == worker && !holder.is_cancelled)
    }

    pub(super) fn with_state(&self, state: JobState) -> Self {
        Self { state, ..self.clone() }
    }

    /// What remains after a run that has decided nothing.
    pub(super) fn released(&self) -> Option<Self> {
        (self.interruptions > 0 && !self.is_cancelled()).then(|| self.with_state(JobState::Idle))
    }

    /// What remains once nobody wants the result.
    pub(super) fn cancelled(&self) -> Option<Self> {
        let holder = Holder { is_cancelled: true, ..self.holder()?.clone() };
        Some(self.with_state(JobState::Held(holder)))
    }
}

/// Names the jobs that must not overlap: those of a session, or of one event at an endpoint without sessions.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Lane(String);

impl Lane {
    const LENGTH: usize = 32;

    pub(super) fn new(endpoint: &EndpointName, session: Option<&SessionId>, event_id: &EventId) -> Self {
        let (kind, id) = session.map_or(("event", event_id.as_str()), |session| ("session", session.as_str()));
        let digest = Digest::of(format!("{endpoint}\u{1}{kind}\u{1}{id}").as_bytes());
        Self(digest.to_string()[..Self::LENGTH].to_owned())
    }

    /// `None` for an id that no host has issued.
    pub(super) fn of_run(run: &str) -> Option<Self> {
        let lane = run.get(..Self::LENGTH)?;
        lane.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| Self(lane.to_owned()))
    }

    /// A run's id starts with its lane, so that any host finds its record.
    pub(super) fn run_id(&self, unique: &str) -> String {
        format!("{}-{unique}", self.0)
    }
}

/// A key as it was read.
#[derive(Clone)]
pub(super) struct Row<T> {
    pub(super) key: String,
    pub(super) value: Option<T>,
    pub(super) version: Version,
}

impl<T: DeserializeOwned> Row<T> {
    fn decode(key: String, found: Option<Versioned>) -> Result<Self, Error> {
        let value = found.as_ref().map(|found| serde_json::from_slice(&found.value)).transpose().map_err(|error| {
            Error::Unavailable(format!("the record {key:?} in sprag_state is invalid at column {}", error.column()))
        })?;
        Ok(Self { key, value, version: found.map(|found| found.version).unwrap_or_default() })
    }
}

impl<T> Row<T> {
    /// The key's last part, which is a worker's id, a lane or the name of an erasure.
    pub(super) fn name(&self) -> &str {
        self.key.rsplit('/').next().unwrap_or_default()
    }
}

/// One handler's records.
#[derive(Clone, Copy)]
pub(super) struct Records<'a> {
    pub(super) store: &'a dyn Store,
    pub(super) handler: &'a HandlerName,
}

impl Records<'_> {
    pub(super) async fn registration(self, worker: &str) -> Result<Row<Registration>, Error> {
        get(self.store, self.registration_key(worker)).await
    }

    pub(super) async fn leases(self) -> Result<Vec<Row<Lease>>, Error> {
        scan(self.store, &self.lease_key("")).await
    }

    /// Changes whenever a worker connects to any host, or an erasure is requested.
    pub(super) async fn generation(self) -> Result<Version, Error> {
        Ok(get::<()>(self.store, self.generation_key()).await?.version)
    }

    pub(super) async fn job(self, lane: &Lane) -> Result<Row<JobRecord>, Error> {
        get(self.store, format!("{JOBS}{}/{}", self.handler, lane.0)).await
    }

    /// `None` if the run's lane has no record, or that of another run.
    pub(super) async fn job_of_run(self, run: &str) -> Result<Option<Row<JobRecord>>, Error> {
        let Some(lane) = Lane::of_run(run) else { return Ok(None) };
        Ok(Some(self.job(&lane).await?).filter(|row| row.value.as_ref().is_some_and(|record| record.run == run)))
    }

    pub(super) async fn jobs(self) -> Result<Vec<Row<JobRecord>>, Error> {
        scan(self.store, &format!("{JOBS}{}/", self.handler)).await
    }

    pub(super) async fn result(self, run: &str) -> Result<Option<Bytes>, Error> {
        Ok(self.store.state_get(&NAMESPACE.into(), &result_key(run)).await?.map(|found| found.value))
    }

    pub(super) async fn erasure(self, name: &str) -> Result<Row<ErasureRequest>, Error> {
        get(self.store, self.erasure_key(name)).await
    }

    pub(super) async fn erasures(self) -> Result<Vec<Row<ErasureRequest>>, Error> {
        scan(self.store, &self.erasure_key("")).await
    }

    /// Replaces any request with this name. The new generation makes the hosts that have workers look for it.
    pub(super) fn request_erasure(self, change: &mut Change, name: &str, request: &ErasureRequest) {
        change.put(self.erasure_key(name), request, Some(ERASURE_RETENTION));
        change.put(self.generation_key(), &(), None);
    }

    pub(super) fn withdraw_erasure(self, change: &mut Change, name: &str) {
        change.delete(self.erasure_key(name));
    }

    /// Requires that the worker has neither connected again nor lost its lease since its registration had `version`.
    pub(super) fn require_registration(self, change: &mut Change, worker: &str, version: Version) {
        change.0.reads.push(StateRead::Key { key: self.registration_key(worker), version });
    }

    pub(super) fn register(self, change: &mut Change, row: &Row<Registration>, new: &Registration, lease: &Lease) {
        change.require(row);
        change.put(row.key.clone(), new, None);
        change.put(self.generation_key(), &(), None);
        self.renew(change, row.name(), lease);
    }

    pub(super) fn renew(self, change: &mut Change, worker: &str, lease: &Lease) {
        change.put(self.lease_key(worker), lease, None);
    }

    pub(super) fn end_lease(self, change: &mut Change, row: &Row<Registration>, ending: Ending) {
        change.require(row);
        if let Some(registration) = &row.value {
            let ended = Registration { ending: Some(ending), ..registration.clone() };
            change.put(row.key.clone(), &ended, Some(REGISTRATION_RETENTION));
        }
        change.delete(self.lease_key(row.name()));
    }

    fn registration_key(self, worker: &str) -> String {
        format!("worker/{}/{worker}", self.handler)
    }

    fn lease_key(self, worker: &str) -> String {
        format!("lease/{}/{worker}", self.handler)
    }

    fn erasure_key(self, name: &str) -> String {
        format!("erasure/{}/{name}", self.handler)
    }

    fn generation_key(self) -> String {
        format!("generation/{}", self.handler)
    }
}

fn result_key(run: &str) -> String {
    format!("result/{run}")
}

pub(super) async fn get<T: DeserializeOwned>(store: &dyn Store, key: String) -> Result<Row<T>, Error> {
    let found = store.state_get(&NAMESPACE.into(), &key).await?;
    Row::decode(key, found)
}

pub(super) async fn scan<T: DeserializeOwned>(store: &dyn Store, prefix: &str) -> Result<Vec<Row<T>>, Error> {
    let mut rows: Vec<Row<T>> = Vec::new();
    loop {
        let after = rows.last().map(|row| row.key.clone());
        let page = store.state_scan(&NAMESPACE.into(), prefix, after.as_deref(), PAGE).await?;
        let is_last = page.len() < PAGE as usize;
        for (key, found) in page {
            rows.push(Row::decode(key, Some(found))?);
        }
        if is_last {
            return Ok(rows);
        }
    }
}

/// One conditional write.
#[derive(Default)]
pub(super) struct Change(UnitOfWork);

impl Change {
    /// The most workers or jobs in one change. PostgreSQL locks the whole namespace for a write of over 64 keys.
    pub(super) const BATCH: usize = 32;

    pub(super) fn require<T>(&mut self, row: &Row<T>) {
        self.0.reads.push(StateRead::Key { key: row.key.clone(), version: row.version });
    }

    /// Replaces or deletes a job's record, and deletes its late result.
    pub(super) fn replace_job(&mut self, row: &Row<JobRecord>, new: Option<&JobRecord>) {
        self.require(row);
        if let Some(JobRecord { run, state: JobState::Finished { .. }, .. }) = &row.value {
            self.delete(result_key(run));
        }
        match new {
            Some(record) => self.put(row.key.clone(), record, record.holder().is_none().then_some(JOB_RETENTION)),
            None => self.delete(row.key.clone()),
        }
    }

    pub(super) fn replace_erasure(&mut self, row: &Row<ErasureRequest>, new: &ErasureRequest) {
        self.require(row);
        self.put(row.key.clone(), new, Some(ERASURE_RETENTION));
    }

    pub(super) fn put_result(&mut self, run: &str, body: Bytes) {
        self.0.writes.push(StateWrite { key: result_key(run), value: Some(body), ttl: Some(JOB_RETENTION) });
    }

    /// Returns false, and writes nothing, if a condition no longer holds. After an error, the write may still commit.
    pub(super) async fn commit(self, store: &dyn Store) -> Result<bool, Error> {
        if self.0.writes.is_empty() {
            return Ok(true);
        }
        // A batch is expected to succeed, so PostgreSQL checks and commits it in one round trip.
        match store.write_all(&NAMESPACE.into(), vec![StoreWrite { unit: self.0, ..StoreWrite::default() }]).await {
            Ok(()) => Ok(true),
            Err(Error::StateConflict) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn put(&mut self, key: String, value: &impl Serialize, ttl: Option<Duration>) {
        let value = serde_json::to_vec(value).expect("a record has only texts and numbers");
        self.0.writes.push(StateWrite { key, value: Some(value.into()), ttl });
    }

    fn delete(&mut self, key: String) {
        self.0.writes.push(StateWrite { key, value: None, ttl: None });
    }
}
