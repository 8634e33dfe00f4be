//! Starts the jobs of operators' requests. A request runs its own job, and a background task continues it if necessary.

use std::time::Duration;

use sprag_api::{Caller, Error, Result};
use sprag_endpoints::messages::fresh_id;
use sprag_store::jobs::{JobRun, Jobs, NewJob};

/// How long a job waits for a host that has its endpoints.
pub(crate) const HOST_WAIT: Duration = Duration::from_secs(86_400);
/// The length of a generated id, in hex digits.
pub(crate) const ID_LENGTH: usize = 16;

#[derive(Clone)]
pub(crate) struct JobQueue {
    pub(crate) jobs: Jobs,
    /// The events or sessions of one batch.
    pub(crate) batch_size: usize,
}

impl JobQueue {
    /// Sets the job's id and operator from `caller`.
    pub(crate) async fn start(&self, job: NewJob, caller: &Caller) -> Result<JobRun> {
        let id = match &caller.job {
            Some(id) => id.clone(),
            None => fresh_id()?.as_str()[..ID_LENGTH].to_owned(),
        };
        let run = self.jobs.start(NewJob { id: id.clone(), by: caller.name.clone(), ..job }).await?;
        run.ok_or_else(|| Error::Conflict(format!("job {id} exists already; see `sprag jobs {id}`")))
    }
}

/// Adds to a temporary error that the job is still stored.
pub(crate) fn continues(id: &str, error: Error) -> Error {
    let text = format!("{error}. The job continues in the background; see `sprag jobs {id}`");
    match error {
        Error::Unavailable(_) => Error::Unavailable(text),
        Error::Full(_) => Error::Full(text),
        permanent => permanent,
    }
}
