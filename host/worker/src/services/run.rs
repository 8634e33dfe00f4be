//! One delivery's try at a job: read its lane, take a worker's slot, store the holder, send the job, await its result.
//!
//! A try never waits for another host or for a worker's return. It ends with [`Outcome::Wait`] instead, and a later try
//! on any host finds the late result.

use std::{fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use sprag_core::{
    ids::{EndpointName, EventId, EventType, SessionId},
    run::Version,
};
use sprag_store::Error;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout_at},
};

use super::{
    frames::{Close, FORGET, HostFrame, JobResult},
    hub::Hub,
    peer::{PeerId, PeerJob, Phase},
    records::{Change, Holder, JobRecord, JobState, Lane, Row, must_run_alone},
    roster::Choice,
};

/// After this long without a free slot, the message is left to any host.
const ROOM_WAIT: Duration = Duration::from_secs(1);
/// The pauses in which another host can remove the record of a session's previous job, which it has just committed.
const HANDOVER_PAUSES_MS: [u64; 4] = [20, 30, 50, 100];

#[derive(Debug, Clone)]
pub struct Job {
    pub endpoint: EndpointName,
    pub session: Option<SessionId>,
    /// The endpoint runs a session's messages one at a time.
    pub is_ordered: bool,
    pub event_id: EventId,
    /// Equal only for the deliveries of one attempt at one message. They share a late result and the interruptions.
    pub key: String,
    /// The message's aliases, in order of priority.
    pub types: Vec<EventType>,
    pub time: Duration,
    /// A CloudEvent in JSON.
    pub event: Bytes,
}

#[derive(Debug)]
pub enum Outcome {
    Result(JobResult, Receipt),
    /// The worker's lease has lapsed after the job's deadline.
    TimedOut(Receipt),
    /// The job has been interrupted three times, the last while it ran alone.
    Crashed(Receipt),
    /// Nothing is decided, for this reason. The message must be offered again, without using a delivery.
    Wait(String),
}

/// Keeps an outcome available. If it is dropped without [`Self::settle`], the message's next delivery gets the same.
pub struct Receipt {
    hub: Arc<Hub>,
    run: String,
    /// `None` for an outcome from the store.
    peer: Option<PeerId>,
}

impl Receipt {
    /// Call it once the outcome has taken effect, and before the session's next run.
    pub fn settle(self) {
        self.close(false);
    }

    fn close(mut self, is_undecided: bool) {
        self.hub.close_run(&self.run, is_undecided);
        if let Some(id) = self.peer.take() {
            self.hub.roster.lock().update(&id, |peer| peer.acknowledge(&self.run));
        }
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        let Some(id) = &self.peer else { return };
        self.hub.roster.lock().update(id, |peer| {
            let Some(job) = peer.jobs.get_mut(&self.run) else { return };
            job.phase = match std::mem::replace(&mut job.phase, Phase::Detached) {
                Phase::Delivered(result) | Phase::Late(result) => Phase::Late(result),
                _ => Phase::Detached,
            };
        });
        self.hub.late_result_due.notify_one();
    }
}

impl fmt::Debug for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Receipt").field(&self.run).finish()
    }
}

/// A slot on a worker for a job that has not been sent. Dropping it undoes as much as has happened.
struct Seat<'a> {
    hub: &'a Hub,
    peer: PeerId,
    registration: Version,
    record: JobRecord,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Unrecorded,
    /// The holder's write may commit at any later time.
    Uncertain,
    Recorded,
    Sent,
}

impl Drop for Seat<'_> {
    fn drop(&mut self) {
        if self.stage == Stage::Sent {
            return;
        }
        if self.stage != Stage::Unrecorded {
            self.hub.close_run(&self.record.run, true);
        }
        let mut roster = self.hub.roster.lock();
        if self.stage == Stage::Uncertain {
            // Only the worker's next connection fences that write. Otherwise it could close the lane for good.
            roster.remove(&self.peer, Close::Unavailable);
        } else {
            roster.update(&self.peer, |peer| peer.jobs.remove(&self.record.run));
        }
    }
}

/// Ends the emptying of a worker for a run.
struct Reservation<'a> {
    hub: &'a Hub,
    run: &'a str,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.hub.roster.lock().cancel_reservation(self.run);
    }
}

impl Hub {
    /// Runs the job, or returns the outcome of an earlier run with its key.
    ///
    /// `confirm` says whether the caller still has the message. It is awaited between the holder's write and the job's
    /// start, so every later delivery of the message, and every erasure, finds that holder.
    ///
    /// Cancel-safe: a job that has been sent stays under its worker's lease.
    pub async fn run<F: Future<Output = bool>>(
        self: &Arc<Self>,
        mut job: Job,
        confirm: impl Fn() -> F,
    ) -> Result<Outcome, Error> {
        // Otherwise any sender could erase markers.
        job.types.retain(|name| name.as_str() != FORGET);
        self.run_job(job, confirm).await
    }

    /// Like [`Self::run`], but also for an erasure.
    pub(super) async fn run_job<F: Future<Output = bool>>(
        self: &Arc<Self>,
        job: Job,
        confirm: impl Fn() -> F,
    ) -> Result<Outcome, Error> {
        let lost = || Outcome::Wait("the host has lost its lock on the message".to_owned());
        let lane = Lane::new(&job.endpoint, job.session.as_ref().filter(|_| job.is_ordered), &job.event_id);
        let seat = loop {
            let row = self.read_after_handover(&lane, &job).await?;
            if let Some(record) = &row.value
                && let Some(outcome) = self.earlier_outcome(record, &job).await?
            {
                return Ok(outcome);
            }
            let own = row.value.as_ref().filter(|record| record.key == job.key);
            // Otherwise a host that has fallen behind could overwrite the late result of the session's current message.
            if row.value.is_some() && own.is_none() && !confirm().await {
                return Ok(lost());
            }
            let mut seat = match self.take_seat(&lane, &job, own.map_or(0, |record| record.interruptions)).await {
                Ok(seat) => seat,
                Err(reason) => return Ok(Outcome::Wait(reason)),
            };
            if self.store_holder(&row, &mut seat).await? {
                break seat;
            }
        };
        if !confirm().await {
            return Ok(lost());
        }
        Ok(self.send(seat, job).await)
    }

    async fn read_after_handover(&self, lane: &Lane, job: &Job) -> Result<Row<JobRecord>, Error> {
        let may_be_over = |it: &JobRecord| it.holder().is_some() && it.key != job.key && !it.is_cancelled();
        let mut row = self.read_job(lane).await?;
        for pause in HANDOVER_PAUSES_MS {
            if !row.value.as_ref().is_some_and(may_be_over) {
                break;
            }
            sleep(Duration::from_millis(pause)).await;
            row = self.read_job(lane).await?;
        }
        Ok(row)
    }

    /// `None` if the job can start.
    async fn earlier_outcome(self: &Arc<Self>, record: &JobRecord, job: &Job) -> Result<Option<Outcome>, Error> {
        let receipt = || Receipt { hub: Arc::clone(self), run: record.run.clone(), peer: None };
        Ok(match &record.state {
            JobState::Held(holder) => Some(Outcome::Wait(self.describe_holder(record, holder, job))),
            _ if record.key != job.key => None,
            &JobState::Finished { bytes, is_repeat, cause } => {
                let body = self.read_late_result(&record.run, bytes).await?;
                body.map(|body| Outcome::Result(JobResult { body, is_repeat, cause }, receipt()))
            }
            JobState::TimedOut => Some(Outcome::TimedOut(receipt())),
            JobState::Idle => record.has_crashed().then(|| Outcome::Crashed(receipt())),
        })
    }

    fn describe_holder(&self, record: &JobRecord, holder: &Holder, job: &Job) -> String {
        let whose = if record.key == job.key { "its job" } else { "an earlier job" };
        let state = if holder.is_cancelled {
            ", which has been cancelled"
        } else if holder.deadline < self.roster.lock().now() {
            ", which is past its time limit"
        } else {
            ""
        };
        format!("worker {} still holds {whose}{state}", holder.worker)
    }

    /// The error is the reason to wait.
    async fn take_seat(&self, lane: &Lane, job: &Job, interruptions: u32) -> Result<Seat<'_>, String> {
        let run = self.new_run_id(lane);
        let is_alone = must_run_alone(interruptions);
        let _reservation = is_alone.then(|| Reservation { hub: self, run: &run });
        let changes = Arc::clone(&self.roster.lock().changed);
        let until = Instant::now() + ROOM_WAIT;
        loop {
            let changed = changes.notified();
            let is_emptying = {
                let mut roster = self.roster.lock();
                match if is_alone { roster.choose_empty(&job.types, &run) } else { roster.choose(&job.types) } {
                    Choice::Worker(peer) => {
                        let PeerId { worker, connection } = peer.clone();
                        let deadline = roster.now().after(job.time);
                        let record = JobRecord {
                            run: run.clone(),
                            key: job.key.clone(),
                            endpoint: job.endpoint.clone(),
                            session: job.session.clone(),
                            event_id: Some(job.event_id.clone()),
                            interruptions,
                            state: JobState::Held(Holder { worker, connection, deadline, is_cancelled: false }),
                        };
                        let registration = roster.update(&peer, |peer| {
                            peer.jobs.insert(run.clone(), PeerJob::new(Phase::Starting, Some(record.clone())));
                            peer.registration
                        });
                        let registration = registration.expect("the roster has been locked since the choice");
                        return Ok(Seat { hub: self, peer, registration, record, stage: Stage::Unrecorded });
                    }
                    Choice::Emptying => true,
                    Choice::Busy => false,
                    Choice::NoWorker => return Err("no worker on this host can take its type now".to_owned()),
                }
            };
            // The message must stay here meanwhile, because a host whose only worker is reserved claims nothing.
            if is_emptying {
                changed.await;
            } else if timeout_at(until, changed).await.is_err() {
                let reason = if is_alone { "it must run alone, and no worker is free" } else { "all workers are busy" };
                return Err(reason.to_owned());
            }
        }
    }

    /// Returns false if the lane's record or the worker's registration has changed.
    async fn store_holder(&self, row: &Row<JobRecord>, seat: &mut Seat<'_>) -> Result<bool, Error> {
        let mut change = Change::default();
        self.records().require_registration(&mut change, &seat.peer.worker, seat.registration);
        change.replace_job(row, Some(&seat.record));
        seat.stage = Stage::Uncertain;
        let is_stored = change.commit(self.store()).await?;
        seat.stage = if is_stored { Stage::Recorded } else { Stage::Unrecorded };
        if !is_stored {
            self.close_if_superseded(&seat.peer, seat.registration).await?;
        }
        Ok(is_stored)
    }

    async fn send(self: &Arc<Self>, mut seat: Seat<'_>, job: Job) -> Outcome {
        let (id, run) = (seat.peer.clone(), seat.record.run.clone());
        let (sender, result) = oneshot::channel();
        let is_sent = self.roster.lock().update(&id, |peer| {
            let Some(entry) = peer.jobs.get_mut(&run).filter(|_| peer.concurrency > 0) else { return false };
            entry.phase = Phase::Awaited(sender);
            let Job { types, time, event, .. } = job;
            peer.send(HostFrame::Run { run: run.clone(), types, time, keep_since: self.keep_since(), event });
            true
        });
        if is_sent != Some(true) {
            return Outcome::Wait(format!("worker {} has left before the job was sent", id.worker));
        }
        seat.stage = Stage::Sent;
        drop(seat);
        let receipt = Receipt { hub: Arc::clone(self), run, peer: Some(id.clone()) };
        let Ok(result) = result.await else {
            return Outcome::Wait(format!("worker {} has disconnected, and may still run its job", id.worker));
        };
        match result.wait_reason() {
            Some(reason) => {
                receipt.close(true);
                Outcome::Wait(reason)
            }
            None => Outcome::Result(result, receipt),
        }
    }
}
