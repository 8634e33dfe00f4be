//! A worker that is connected to this host, and its jobs.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

use sprag_core::{ids::EventType, run::Version, time::Timestamp};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use super::{
    frames::{Close, FORGET, HostFrame, JobResult},
    records::{JobRecord, Lease, must_run_alone},
};

/// Names one connection of one worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PeerId {
    pub(super) worker: String,
    pub(super) connection: u64,
}

pub(super) struct Peer {
    pub(super) id: PeerId,
    pub(super) name: Option<String>,
    /// The version of this connection's registration. Every write for the connection is conditional on it.
    pub(super) registration: Version,
    pub(super) types: BTreeSet<EventType>,
    pub(super) concurrency: u32,
    /// By run, from before the `run` frame until the `done` that follows the result.
    pub(super) jobs: BTreeMap<String, PeerJob>,
    pub(super) renewed_at: Instant,
    /// The number of `hello` frames without a `welcome`.
    pub(super) unanswered: usize,
    /// Its renewals have stopped, so it gets no further job.
    pub(super) is_silent: bool,
    /// The run for which the worker is being emptied.
    pub(super) reserved_for: Option<String>,
    /// The latest that it was sent.
    pub(super) destinations: Option<Arc<str>>,
    pub(super) frames: mpsc::Sender<HostFrame>,
    /// Set when the connection ends.
    pub(super) close: Arc<OnceLock<Close>>,
}

pub(super) struct PeerJob {
    pub(super) phase: Phase,
    /// `None` for a listed job that the store no longer knows.
    pub(super) record: Option<JobRecord>,
    /// The latest `hello` has listed it.
    pub(super) is_listed: bool,
    /// It has had a `done` while it ran.
    pub(super) is_cancelled: bool,
    pub(super) is_stalled: bool,
}

pub(super) enum Phase {
    /// It has a slot, and its holder is being stored.
    Starting,
    /// It runs, and a delivery waits for its result.
    Awaited(oneshot::Sender<JobResult>),
    /// It runs, and its result will be late.
    Detached,
    /// A delivery is committing its result.
    Delivered(JobResult),
    /// Its result is being stored for the next delivery.
    Late(JobResult),
}

impl PeerJob {
    pub(super) fn new(phase: Phase, record: Option<JobRecord>) -> Self {
        Self { phase, record, is_listed: false, is_cancelled: false, is_stalled: false }
    }

    /// It has been sent, and has no result yet.
    pub(super) fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Awaited(_) | Phase::Detached)
    }

    pub(super) fn deadline(&self) -> Option<Timestamp> {
        Some(self.record.as_ref()?.holder()?.deadline)
    }

    /// Returns whether the result is late. A second result is ignored.
    pub(super) fn finish(&mut self, result: JobResult) -> bool {
        if !self.is_running() {
            return false;
        }
        let is_late = match std::mem::replace(&mut self.phase, Phase::Delivered(result.clone())) {
            Phase::Awaited(delivery) => delivery.send(result.clone()).is_err(),
            _ => true,
        };
        if is_late {
            self.phase = Phase::Late(result);
        }
        is_late
    }

    fn takes_slot(&self) -> bool {
        self.is_running() || matches!(self.phase, Phase::Starting)
    }
}

/// What a worker contributes to the host's room.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Load {
    /// Jobs without a result.
    pub(super) busy: usize,
    /// Further jobs that it can take now.
    pub(super) free: usize,
    /// The deliveries that it serves or could serve.
    pub(super) slots: usize,
    pub(super) has_lone_job: bool,
}

impl Peer {
    pub(super) fn load(&self) -> Load {
        let (mut busy, mut detached, mut has_lone_job) = (0, 0, false);
        for job in self.jobs.values().filter(|job| job.takes_slot()) {
            busy += 1;
            detached += usize::from(matches!(job.phase, Phase::Detached));
            has_lone_job |= job.record.as_ref().is_some_and(|record| must_run_alone(record.interruptions));
        }
        let is_open = self.is_available() && !has_lone_job && self.reserved_for.is_none();
        let free = if is_open { (self.concurrency as usize).saturating_sub(busy) } else { 0 };
        Load { busy, free, slots: busy - detached + free + usize::from(self.reserved_for.is_some()), has_lone_job }
    }

    pub(super) fn is_available(&self) -> bool {
        self.concurrency > 0 && !self.is_silent
    }

    /// Whether its jobs can be expected to end.
    pub(super) fn can_be_emptied(&self) -> bool {
        !self.jobs.values().any(|job| job.is_running() && (job.is_stalled || job.is_cancelled))
    }

    pub(super) fn lease(&self, now: Timestamp) -> Lease {
        let running = self.jobs.values().filter(|job| job.is_running());
        Lease {
            connection: self.id.connection,
            concurrency: self.concurrency,
            running: running.clone().count() as u32,
            stalled: running.filter(|job| job.is_stalled).count() as u32,
            renewed_at: now,
        }
    }

    /// Ends the connection if the frame does not fit into its queue.
    pub(super) fn send(&self, frame: HostFrame) {
        if self.frames.try_send(frame).is_err() {
            self.close.get_or_init(|| Close::refused("the worker does not read its frames"));
        }
    }

    /// Sends one `done` to a job that runs. `record` is what the store now says of it.
    pub(super) fn cancel(&mut self, run: &str, record: Option<JobRecord>) {
        let Some(job) = self.jobs.get_mut(run).filter(|job| job.is_running() && !job.is_cancelled) else { return };
        job.is_cancelled = true;
        job.record = record.or(job.record.take());
        self.send(HostFrame::Done { run: run.to_owned() });
    }

    /// Lets the worker forget a job that has ended.
    pub(super) fn acknowledge(&mut self, run: &str) {
        self.jobs.remove(run);
        self.send(HostFrame::Done { run: run.to_owned() });
    }
}

/// Whether `handled` has `*` or one of a message's aliases. Every worker handles an erasure.
pub(super) fn covers(handled: &BTreeSet<EventType>, aliases: &[EventType]) -> bool {
    handled.contains("*") || aliases.iter().any(|alias| handled.contains(alias) || alias.as_str() == FORGET)
}
