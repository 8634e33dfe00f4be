//! Every change to a job's record after its holder has been stored.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use sprag_core::ids::{EndpointName, EventId, SessionId};
use sprag_store::Error;
use tokio::sync::OwnedSemaphorePermit;
use tracing::warn;

use super::{
    frames::JobResult,
    hub::{Hub, LATE_RESULT_BYTES},
    peer::{PeerId, Phase},
    records::{Change, Ending, Holder, JobRecord, JobState, Lane, Registration, Row},
    roster::Closed,
};

/// What the store says about a job's holder. Closed connections and delivery counts are no evidence.
enum Fate {
    Holds,
    /// The job never started, has been acknowledged, or ended with a stop.
    Released,
    TimedOut,
    Interrupted,
}

fn fate(run: &str, holder: &Holder, registration: Option<&Registration>) -> Fate {
    // Only a registration without a lease expires.
    let Some(registration) = registration else { return Fate::Released };
    match registration.ending {
        _ if registration.connection > holder.connection && !registration.jobs.contains(run) => Fate::Released,
        None => Fate::Holds,
        Some(_) if holder.is_cancelled => Fate::Released,
        Some(Ending::Lapsed { missed_at, .. }) if holder.deadline <= missed_at => Fate::TimedOut,
        Some(Ending::Left | Ending::Lapsed { was_stopping: true, .. }) => Fate::Released,
        Some(Ending::Lapsed { .. }) => Fate::Interrupted,
    }
}

fn after_closing(record: &JobRecord, closed: Closed) -> Option<JobRecord> {
    record.released().filter(|_| closed.is_undecided)
}

/// A late result's body, which counts against [`LATE_RESULT_BYTES`] until it is dropped.
struct CountedBody {
    body: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for CountedBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl Hub {
    /// Cancels the event's job on whichever host it runs, and drops its late result. The session's next job still waits
    /// for its end. `session` is `None` at an endpoint without sessions.
    pub async fn cancel(
        &self,
        endpoint: &EndpointName,
        session: Option<&SessionId>,
        event_id: &EventId,
    ) -> Result<(), Error> {
        let lane = Lane::new(endpoint, session, event_id);
        loop {
            let row = self.records().job(&lane).await?;
            let is_wanted = |record: &&JobRecord| record.event_id.as_ref() == Some(event_id) && !record.is_cancelled();
            let Some(record) = row.value.as_ref().filter(is_wanted) else { return Ok(()) };
            let mut change = Change::default();
            change.replace_job(&row, record.cancelled().as_ref());
            if change.commit(self.store()).await? {
                let mut roster = self.roster.lock();
                if let Some(id) = record.holder().and_then(|holder| roster.id_of(&holder.worker)) {
                    roster.update(&id, |peer| peer.cancel(&record.run, record.cancelled()));
                }
                return Ok(());
            }
        }
    }

    /// Whether the event has a job that runs, has a late result or was interrupted. A job that has ended with `wait` or
    /// with its worker's stop leaves no record.
    pub async fn has_job(
        &self,
        endpoint: &EndpointName,
        session: Option<&SessionId>,
        event_id: &EventId,
    ) -> Result<bool, Error> {
        let row = self.read_job(&Lane::new(endpoint, session, event_id)).await?;
        Ok(row.value.is_some_and(|record| record.event_id.as_ref() == Some(event_id) && !record.is_cancelled()))
    }

    /// The lane's record. It names a holder only if that worker may still run the job.
    pub(super) async fn read_job(&self, lane: &Lane) -> Result<Row<JobRecord>, Error> {
        loop {
            let row = self.records().job(lane).await?;
            let Some(record) = &row.value else { return Ok(row) };
            let closed = self.roster.lock().closed.get(&record.run).copied();
            match (closed, record.holder()) {
                // The next holder overwrites the record, which saves its deletion.
                (Some(closed), Some(_)) => return Ok(Row { value: after_closing(record, closed), ..row }),
                (Some(closed), None) => {
                    let mut change = Change::default();
                    change.replace_job(&row, after_closing(record, closed).as_ref());
                    change.commit(self.store()).await?;
                    self.roster.lock().closed.remove(&record.run);
                }
                (None, Some(holder)) if !self.holds(&row, record, holder).await? => {}
                (None, _) => return Ok(row),
            }
        }
    }

    /// If the worker no longer holds the job, this also records why.
    async fn holds(&self, row: &Row<JobRecord>, record: &JobRecord, holder: &Holder) -> Result<bool, Error> {
        let registration = self.records().registration(&holder.worker).await?;
        let fate = fate(&record.run, holder, registration.value.as_ref());
        let interruptions = record.interruptions + 1;
        let successor = match fate {
            Fate::Holds => return Ok(true),
            Fate::Released => record.released(),
            Fate::TimedOut => Some(record.with_state(JobState::TimedOut)),
            Fate::Interrupted => Some(JobRecord { interruptions, ..record.with_state(JobState::Idle) }),
        };
        let mut change = Change::default();
        // A worker that returns first keeps its job.
        change.require(&registration);
        change.replace_job(row, successor.as_ref());
        if change.commit(self.store()).await? && matches!(fate, Fate::Interrupted) {
            warn!(
                endpoint = %record.endpoint,
                event = record.event_id.as_ref().map(EventId::as_str),
                worker = %holder.worker,
                interruptions,
                "a job was interrupted, because its worker has lost its lease"
            );
        }
        Ok(false)
    }

    /// Resolves the records that a crash has left in lanes without a further message.
    pub(super) async fn sweep(&self) -> Result<(), Error> {
        for row in self.records().jobs().await? {
            if let Some(record) = &row.value
                && let Some(holder) = record.holder()
            {
                self.holds(&row, record, holder).await?;
            }
        }
        Ok(())
    }

    /// Removes the records of runs that were closed at least `age` ago. Returns whether any run remains.
    pub(super) async fn clear_closed_runs(&self, age: Duration) -> Result<bool, Error> {
        let due = {
            let roster = self.roster.lock();
            let due = roster.closed.iter().filter(|(_, closed)| closed.at.elapsed() >= age);
            Vec::from_iter(due.map(|(run, closed)| (run.clone(), *closed)))
        };
        try_join_all(due.chunks(Change::BATCH).map(|batch| self.clear_batch(batch))).await?;
        Ok(!self.roster.lock().closed.is_empty())
    }

    async fn clear_batch(&self, batch: &[(String, Closed)]) -> Result<(), Error> {
        loop {
            let rows = try_join_all(batch.iter().map(|(run, _)| self.records().job_of_run(run))).await?;
            let mut change = Change::default();
            for ((_, closed), row) in batch.iter().zip(&rows) {
                if let Some(row @ Row { value: Some(record), .. }) = row {
                    change.replace_job(row, after_closing(record, *closed).as_ref());
                }
            }
            if change.commit(self.store()).await? {
                break;
            }
        }
        let mut roster = self.roster.lock();
        for (run, _) in batch {
            roster.closed.remove(run);
        }
        Ok(())
    }

    /// Stores and acknowledges the results that no delivery waits for. Those that fail stay due.
    pub(super) async fn store_late_results(&self) -> Result<(), Error> {
        let mut due = Vec::new();
        for peer in self.roster.lock().peers() {
            for (run, job) in &peer.jobs {
                if let Phase::Late(result) = &job.phase {
                    due.push((peer.id.clone(), run.clone(), result.clone()));
                }
            }
        }
        let stored = join_all(due.iter().map(|(id, run, result)| self.store_late_result(id, run, result))).await;
        stored.into_iter().collect()
    }

    async fn store_late_result(&self, id: &PeerId, run: &str, result: &JobResult) -> Result<(), Error> {
        let is_wait = result.wait_reason().is_some();
        let &JobResult { ref body, is_repeat, cause } = result;
        while let Some(row) = self.records().job_of_run(run).await? {
            let is_held = |record: &&JobRecord| record.holder().is_some_and(|holder| holder.worker == id.worker);
            let Some(record) = row.value.as_ref().filter(is_held) else { break };
            let mut change = Change::default();
            if is_wait || record.is_cancelled() {
                change.replace_job(&row, record.released().as_ref());
            } else {
                let finished = JobState::Finished { bytes: body.len(), is_repeat, cause };
                change.replace_job(&row, Some(&record.with_state(finished)));
                change.put_result(run, body.clone());
            }
            if change.commit(self.store()).await? {
                break;
            }
        }
        self.roster.lock().update(id, |peer| peer.acknowledge(run));
        Ok(())
    }

    /// `None` if the result has been deleted since its job's record was read.
    pub(super) async fn read_late_result(&self, run: &str, bytes: usize) -> Result<Option<Bytes>, Error> {
        let permit = Arc::clone(&self.late_result_room).acquire_many_owned(bytes.min(LATE_RESULT_BYTES) as u32).await;
        let _permit = permit.expect("the semaphore is never closed");
        Ok(self.records().result(run).await?.map(|body| Bytes::from_owner(CountedBody { body, _permit })))
    }

    /// Passes on the cancellations that other hosts or an erasure have stored.
    pub(super) async fn cancel_unwanted_jobs(&self) -> Result<(), Error> {
        let mut watched = Vec::new();
        for peer in self.roster.lock().peers() {
            // A delivery that waits for a job holds its message, and gives up when it loses that.
            let detached =
                peer.jobs.iter().filter(|(_, job)| matches!(job.phase, Phase::Detached) && !job.is_cancelled);
            watched.extend(detached.map(|(run, _)| (peer.id.clone(), run.clone())));
        }
        let rows = try_join_all(watched.iter().map(|(_, run)| self.records().job_of_run(run))).await?;
        let mut roster = self.roster.lock();
        for ((id, run), row) in watched.iter().zip(rows) {
            let record = row.and_then(|row| row.value);
            if !record.as_ref().is_some_and(|record| record.awaits(&id.worker, run)) {
                roster.update(id, |peer| peer.cancel(run, record.filter(JobRecord::is_cancelled)));
            }
        }
        Ok(())
    }
}
