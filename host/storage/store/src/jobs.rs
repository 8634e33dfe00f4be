//! Stored jobs: bulk work that runs in batches on one host, and continues after that host has stopped.
//!
//! A job saves its cursor after each batch. A crash repeats the unsaved batch, so batches must be idempotent.

mod record;
mod run;

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use serde::de::DeserializeOwned;
use serde_json::Value;
use sprag_core::{
    run::{StateRead, Version},
    time::Timestamp,
};
use sprag_macros::async_trait;
use tokio::{sync::Notify, time::sleep};

use self::{
    record::{ENDED, LEASE_TIME, OPEN, RESULT, commit, part_key, put},
    run::{Reservation, Running},
};
pub use self::{
    record::{Job, JobError, NewJob, Progress, to_value},
    run::JobRun,
};
use crate::{Store, error::Error, membership::Membership, shared::SharedState};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[async_trait]
pub trait JobWorker: Send + Sync {
    /// Whether the job is of this worker's kind, and this host has what it needs.
    fn can_run(&self, job: &Job) -> bool;

    /// Runs the job from its cursor, and returns its result.
    async fn work(&self, run: &JobRun) -> Result<Value, JobError>;
}

/// A host must run all jobs of one kind through clones of one instance.
#[derive(Clone)]
pub struct Jobs {
    state: SharedState,
    membership: Option<Membership>,
    running: Running,
    submitted: Arc<Notify>,
}

impl Jobs {
    /// A host without a membership is the store's only host, and does not wait for the leases of its earlier starts.
    pub fn new(store: Arc<dyn Store>, membership: Option<Membership>) -> Self {
        Self { state: SharedState::new(store), membership, running: Running::default(), submitted: Arc::default() }
    }

    /// Stores a job for any host to run. Returns false if the id is taken.
    pub async fn submit(&self, new: NewJob) -> Result<bool, Error> {
        let created = self.create(new, false).await?;
        self.submitted.notify_one();
        Ok(created.is_some())
    }

    /// Stores a job that the caller runs. Returns `None` if the id is taken.
    pub async fn start(&self, new: NewJob) -> Result<Option<JobRun>, Error> {
        let Some(reservation) = Reservation::take(&self.running, &new.id) else { return Ok(None) };
        let created = self.create(new, true).await?;
        Ok(created.map(|job| JobRun { state: self.state.clone(), job, _reservation: reservation }))
    }

    pub async fn get(&self, id: &str) -> Result<Option<Job>, Error> {
        for prefix in [OPEN, ENDED] {
            if let (Some(job), _) = self.state.get(&format!("{prefix}{id}")).await? {
                return Ok(Some(job));
            }
        }
        Ok(None)
    }

    /// Whether a host has the job's lease. The embedded engine cannot renew one while it rewrites its file.
    pub fn is_running(&self, job: &Job, now: Timestamp) -> bool {
        job.host.is_some() && (job.held_until > now || self.running.lock().contains(&job.id))
    }

    /// The result of a job that has completed.
    pub async fn result<T: DeserializeOwned>(&self, id: &str) -> Result<Option<T>, Error> {
        Ok(self.state.get(&format!("{RESULT}{id}")).await?.0)
    }

    /// Newest first.
    pub async fn list(&self) -> Result<Vec<Job>, Error> {
        let open = self.state.list::<Job>(OPEN, None).await?;
        let ended = self.state.list::<Job>(ENDED, None).await?;
        let mut jobs = Vec::from_iter(ended.into_iter().chain(open).map(|(_, job)| job));
        jobs.sort_by(|a, b| (b.created_at, &b.id).cmp(&(a.created_at, &a.id)));
        // A job can end between the two reads.
        jobs.dedup_by(|a, b| a.id == b.id);
        Ok(jobs)
    }

    /// Runs the worker's jobs that have no host, until this future is dropped.
    pub async fn serve(&self, worker: &dyn JobWorker) {
        let runs = stream::repeat(()).then(|()| self.next_run(worker));
        runs.for_each_concurrent(None, |run| execute(worker, run)).await;
    }

    async fn next_run(&self, worker: &dyn JobWorker) -> JobRun {
        let mut is_failing = false;
        loop {
            match self.claim(worker).await {
                Ok(Some(run)) => return run,
                Ok(None) => is_failing = false,
                Err(error) if is_failing => tracing::debug!(%error, "still cannot check for unfinished jobs"),
                Err(error) => {
                    is_failing = true;
                    tracing::warn!(%error, "cannot check for unfinished jobs; retrying");
                }
            }
            tokio::select! {
                biased;
                () = self.submitted.notified() => {}
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }

    async fn claim(&self, worker: &dyn JobWorker) -> Result<Option<JobRun>, Error> {
        for (id, listed) in self.state.list::<Job>(OPEN, None).await? {
            if !worker.can_run(&listed) {
                continue;
            }
            let Some(reservation) = Reservation::take(&self.running, &id) else { continue };
            let key = format!("{OPEN}{id}");
            let now = self.state.store().now().await?;
            let (job, version) = self.state.get::<Job>(&key).await?;
            let Some(mut job) = job.filter(|job| job.held_until <= now || self.is_orphaned(job)) else { continue };
            self.lease(&mut job, now);
            if self.state.compare_and_set(&key, version, &job, None).await? {
                return Ok(Some(JobRun { state: self.state.clone(), job, _reservation: reservation }));
            }
        }
        Ok(None)
    }

    /// Whether the lease's holder is known to be gone. The caller has the job's reservation.
    fn is_orphaned(&self, job: &Job) -> bool {
        let Some(host) = &job.host else { return false };
        self.membership.as_ref().is_none_or(|own| own.is_dead(host) || own.id().to_string() == *host)
    }

    fn lease(&self, job: &mut Job, now: Timestamp) {
        job.runs += 1;
        job.host = Some(self.membership.as_ref().map(|own| own.id().to_string()).unwrap_or_default());
        job.updated_at = now;
        job.held_until = now.after(LEASE_TIME);
    }

    async fn create(&self, new: NewJob, is_leased: bool) -> Result<Option<Job>, Error> {
        let now = self.state.store().now().await?;
        let mut job = Job {
            id: new.id,
            kind: new.kind,
            by: new.by,
            endpoint: new.endpoint,
            request: new.request,
            cursor: new.cursor,
            parts: new.parts.len(),
            progress: Progress { done: 0, total: new.total },
            created_at: now,
            updated_at: now,
            ..Job::default()
        };
        if is_leased {
            self.lease(&mut job, now);
        }
        let mut writes = vec![put(format!("{OPEN}{}", job.id), &job, None)?];
        for (index, part) in new.parts.into_iter().enumerate() {
            writes.push(put(part_key(&job.id, index), &part, None)?);
        }
        let absent = |prefix| StateRead::Key { key: format!("{prefix}{}", job.id), version: Version::default() };
        let is_created = commit(&self.state, vec![absent(ENDED), absent(OPEN)], writes).await?;
        Ok(is_created.then_some(job))
    }
}

async fn execute(worker: &dyn JobWorker, run: JobRun) {
    let id = run.job.id.clone();
    if run.job.runs > 1 {
        tracing::info!(job = id, kind = run.job.kind, done = run.job.progress.done, "continuing an unfinished job");
    }
    let outcome = run.hold(worker.work(&run)).await;
    if let Err(error) = &outcome {
        tracing::warn!(job = id, kind = run.job.kind, %error, "a job has stopped; `sprag jobs` shows its state");
    }
    if let Err(error) = run.end(outcome).await {
        tracing::warn!(job = id, %error, "cannot store the outcome of a job; it will continue from its cursor");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryStore;

    struct AnyJob;

    #[async_trait]
    impl JobWorker for AnyJob {
        fn can_run(&self, _: &Job) -> bool {
            true
        }

        async fn work(&self, run: &JobRun) -> Result<Value, JobError> {
            Ok(run.job().cursor.clone())
        }
    }

    #[test]
    fn a_job_stays_on_its_host_until_that_host_is_dead() {
        sprag_clock::simulate(1, async {
            let store = Arc::new(MemoryStore::new());
            let hosts = [Membership::generate(), Membership::generate()];
            let [first, second] = hosts.clone().map(|host| Jobs::new(store.clone(), Some(host)));
            let job = NewJob { id: "a".to_owned(), parts: vec![1.into()], ..NewJob::default() };
            let run = first.start(job.clone()).await.unwrap().unwrap();
            run.save(&7, Progress::default()).await.unwrap();
            let slow_batch = async {
                sleep(LEASE_TIME * 3).await;
                assert!(first.claim(&AnyJob).await?.is_none() && second.claim(&AnyJob).await?.is_none());
                hosts[1].set_dead([hosts[0].id()]);
                let successor = second.claim(&AnyJob).await?.unwrap();
                assert_eq!(run.save(&8, Progress::default()).await, Err(JobError::LeaseLost));
                execute(&AnyJob, successor).await;
                std::future::pending::<Result<(), JobError>>().await
            };
            assert_eq!(run.hold(slow_batch).await, Err(JobError::LeaseLost));
            assert_eq!(first.result("a").await.unwrap(), Some(7));
            assert!(!second.submit(job).await.unwrap());
            sleep(Duration::from_secs(8 * 86_400)).await;
            assert_eq!(first.state.list::<Value>("", None).await.unwrap(), []);
        });
    }
}
