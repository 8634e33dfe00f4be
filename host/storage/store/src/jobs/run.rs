//! A host's lease on a job. Each write is conditional on that lease.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use sprag_clock::Backoff;
use sprag_core::run::{StateRead, StateWrite};

use super::record::{ENDED, Job, JobError, LEASE_TIME, OPEN, Progress, RESULT, commit, part_key, put, to_value};
use crate::shared::SharedState;

/// How long an ended job and its result are kept.
const RETENTION: Duration = Duration::from_secs(7 * 86_400);
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// The ids of the jobs that this host is running.
pub(super) type Running = Arc<Mutex<BTreeSet<String>>>;

/// Keeps other tasks of this host from running a job.
pub(super) struct Reservation {
    running: Running,
    id: String,
}

impl Reservation {
    pub(super) fn take(running: &Running, id: &str) -> Option<Self> {
        let is_new = running.lock().insert(id.to_owned());
        is_new.then(|| Self { running: Arc::clone(running), id: id.to_owned() })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.running.lock().remove(&self.id);
    }
}

/// If this is dropped before [`Self::end`], the job continues from its cursor in the background.
pub struct JobRun {
    pub(super) state: SharedState,
    pub(super) job: Job,
    pub(super) _reservation: Reservation,
}

impl JobRun {
    /// The record at the start of this run.
    pub fn job(&self) -> &Job {
        &self.job
    }

    pub fn request<T: DeserializeOwned>(&self) -> Result<T, JobError> {
        decode("request", &self.job.request)
    }

    /// The cursor at the start of this run.
    pub fn cursor<T: DeserializeOwned>(&self) -> Result<Option<T>, JobError> {
        decode("cursor", &self.job.cursor)
    }

    pub async fn part<T: DeserializeOwned>(&self, index: usize) -> Result<T, JobError> {
        let (part, _) = self.state.get(&part_key(&self.job.id, index)).await?;
        part.ok_or(JobError::LeaseLost)
    }

    pub async fn save(&self, cursor: &(impl Serialize + Sync), progress: Progress) -> Result<(), JobError> {
        let cursor = to_value(cursor)?;
        self.update(Vec::new(), &|job| advance(job, cursor.clone(), progress)).await
    }

    /// Replaces a part, and sets the cursor to the index of the next.
    pub async fn save_part(
        &self,
        index: usize,
        part: &(impl Serialize + Sync),
        progress: Progress,
        audit: Option<i64>,
    ) -> Result<(), JobError> {
        let write = put(part_key(&self.job.id, index), part, None)?;
        let change = |job: &mut Job| {
            advance(job, (index + 1).into(), progress);
            job.audit = audit;
        };
        self.update(vec![write], &change).await
    }

    /// Renews the lease during `work`, and drops the work if the lease is lost.
    pub async fn hold<T, E: From<JobError>>(&self, work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        tokio::select! {
            biased;
            () = self.renew_until_lost() => Err(JobError::LeaseLost.into()),
            result = work => result,
        }
    }

    /// Stores the outcome of this run.
    pub async fn end(self, outcome: Result<Value, JobError>) -> Result<(), JobError> {
        match outcome {
            Ok(result) => {
                let write = put(format!("{RESULT}{}", self.job.id), &result, Some(RETENTION))?;
                self.update(vec![write], &|job| close(job, None)).await
            }
            Err(JobError::Failed(error)) => self.update(Vec::new(), &|job| close(job, Some(error.clone()))).await,
            Err(JobError::Retry(error)) => self.update(Vec::new(), &|job| postpone(job, &error)).await,
            Err(JobError::LeaseLost) => Ok(()),
        }
    }

    async fn renew_until_lost(&self) {
        loop {
            tokio::time::sleep(LEASE_TIME / 3).await;
            match self.update(Vec::new(), &|_| {}).await {
                Ok(()) => {}
                Err(JobError::LeaseLost) => return,
                Err(error) => tracing::warn!(job = self.job.id, %error, "cannot renew the lease of a job"),
            }
        }
    }

    /// Also renews the lease. An expired lease is still held until another host takes it.
    async fn update(&self, others: Vec<StateWrite>, change: &(dyn Fn(&mut Job) + Sync)) -> Result<(), JobError> {
        let id = &self.job.id;
        loop {
            let key = format!("{OPEN}{id}");
            let (job, version) = self.state.get::<Job>(&key).await?;
            let mut job = job.filter(|job| job.runs == self.job.runs).ok_or(JobError::LeaseLost)?;
            job.updated_at = self.state.store().now().await?;
            job.held_until = job.updated_at.after(LEASE_TIME);
            change(&mut job);
            let mut writes = others.clone();
            if job.ended_at.is_some() {
                let deleted = (0..job.parts).map(|index| part_key(id, index)).chain([key.clone()]);
                writes.extend(deleted.map(|key| StateWrite { key, value: None, ttl: None }));
                writes.push(put(format!("{ENDED}{id}"), &job, Some(RETENTION))?);
            } else {
                writes.push(put(key.clone(), &job, None)?);
            }
            if commit(&self.state, vec![StateRead::Key { key, version }], writes).await? {
                return Ok(());
            }
        }
    }
}

fn advance(job: &mut Job, cursor: Value, progress: Progress) {
    job.cursor = cursor;
    job.progress = progress;
    job.failures = 0;
    job.error = None;
}

fn postpone(job: &mut Job, error: &str) {
    job.host = None;
    job.held_until = job.updated_at.after(RETRY.delay(job.failures));
    job.failures += 1;
    job.error = Some(error.to_owned());
}

fn close(job: &mut Job, error: Option<String>) {
    job.request = Value::Null;
    job.cursor = Value::Null;
    job.host = None;
    job.error = error;
    job.ended_at = Some(job.updated_at);
}

/// The parser's message is omitted because it can quote a session id.
fn decode<T: DeserializeOwned>(name: &str, value: &Value) -> Result<T, JobError> {
    T::deserialize(value).map_err(|_| JobError::Failed(format!("the job's {name} is unreadable; repeat the command")))
}
