//! One connection of a worker, from its first `hello` to its end. The caller owns the socket.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

use futures_util::future::try_join_all;
use sprag_core::run::Version;
use sprag_store::Error;
use tokio::{sync::mpsc, time::Instant};
use tracing::{debug, info, warn};

use super::{
    frames::{Close, Hello, HostFrame, JobResult, MAX_LISTED_JOBS, WorkerFrame},
    hub::Hub,
    peer::{Peer, PeerId, PeerJob, Phase},
    records::{Change, Ending, Lease, Registration},
};

/// More than a worker that follows the protocol can be due at once.
const MAX_QUEUED_FRAMES: usize = 3 * MAX_LISTED_JOBS;

/// Takes a worker's frames. Dropping it ends the connection, and leaves the worker's jobs under its lease.
pub struct Connection {
    hub: Arc<Hub>,
    id: PeerId,
    close: Arc<OnceLock<Close>>,
}

/// The frames for a worker.
pub struct Frames {
    queue: mpsc::Receiver<HostFrame>,
    close: Arc<OnceLock<Close>>,
}

impl Frames {
    /// Cancel-safe. The first frame is a `welcome`.
    pub async fn next(&mut self) -> Result<HostFrame, Close> {
        loop {
            match self.queue.recv().await {
                // Its delivery has given up, and the worker's next connection will say that it never started.
                Some(HostFrame::Run { .. }) if self.close.get().is_some() => {}
                Some(frame) => return Ok(frame),
                None => return Err(reason(&self.close)),
            }
        }
    }
}

fn reason(close: &OnceLock<Close>) -> Close {
    close.get().cloned().unwrap_or(Close::Stopping)
}

fn outdated() -> Close {
    Close::refused("the connection number is outdated; each connection needs a higher one")
}

impl Hub {
    /// Accepts a connection's first `hello`. Cancel-safe.
    pub async fn connect(self: &Arc<Self>, hello: Hello) -> Result<(Connection, Frames), Close> {
        hello.validate()?;
        if self.roster.lock().is_stopping {
            return Err(Close::Stopping);
        }
        let unavailable = |error: Error| {
            debug!(handler = %self.handler(), worker = %hello.worker, %error, "cannot register a worker");
            Close::Unavailable
        };
        let registration = self.register(&hello).await.map_err(unavailable)?.ok_or_else(outdated)?;
        let jobs = self.adopt_jobs(&hello).await.map_err(unavailable)?;
        let (frames, queue) = mpsc::channel(MAX_QUEUED_FRAMES);
        let close: Arc<OnceLock<Close>> = Arc::default();
        let id = PeerId { worker: hello.worker, connection: hello.connection };
        self.admit(Peer {
            id: id.clone(),
            name: hello.name.clone(),
            registration,
            types: hello.types,
            concurrency: hello.concurrency,
            jobs,
            renewed_at: Instant::now(),
            unanswered: 0,
            is_silent: false,
            reserved_for: None,
            destinations: None,
            frames,
            close: Arc::clone(&close),
        })?;
        let (handler, name) = (self.handler(), hello.name.as_deref());
        info!(%handler, worker = %id.worker, name, connection = id.connection, "a worker has connected");
        Ok((Connection { hub: Arc::clone(self), id, close: Arc::clone(&close) }, Frames { queue, close }))
    }

    /// Makes the connection the worker's latest, and returns its registration's version. `None` if it is outdated.
    async fn register(&self, hello: &Hello) -> Result<Option<Version>, Error> {
        // A host without workers does not follow the leases or the store's clock.
        let is_first = || self.roster.lock().peers().next().is_none();
        if is_first() {
            let mut known = self.known.lock().await;
            if is_first() {
                self.read_leases(&mut known).await?;
            }
        }
        let (records, now) = (self.records(), self.roster.lock().now());
        let new = Registration {
            connection: hello.connection,
            host: format!("{}/{}", sprag_platform::host_name(), std::process::id()),
            name: hello.name.clone(),
            types: hello.types.clone(),
            jobs: hello.jobs.clone(),
            connected_at: now,
            ending: None,
        };
        let (connection, concurrency, running) = (hello.connection, hello.concurrency, hello.jobs.len() as u32);
        let lease = Lease { connection, concurrency, running, stalled: 0, renewed_at: now };
        loop {
            let row = records.registration(&hello.worker).await?;
            if row.value.as_ref().is_some_and(|stored| stored.connection >= connection) {
                return Ok(None);
            }
            let mut change = Change::default();
            records.register(&mut change, &row, &new, &lease);
            if change.commit(self.store()).await? {
                break;
            }
        }
        let row = records.registration(&hello.worker).await?;
        let is_current = row.value.is_some_and(|stored| stored.connection == connection && stored.ending.is_none());
        Ok(is_current.then_some(row.version))
    }

    /// The listed jobs. Each keeps its slot until its result arrives, even if nobody wants that.
    async fn adopt_jobs(&self, hello: &Hello) -> Result<BTreeMap<String, PeerJob>, Error> {
        let rows = try_join_all(hello.jobs.iter().map(|run| self.records().job_of_run(run))).await?;
        let jobs = hello.jobs.iter().zip(rows).map(|(run, row)| {
            let record = row.and_then(|row| row.value);
            let record = record.filter(|record| record.holder().is_some_and(|holder| holder.worker == hello.worker));
            (run.clone(), PeerJob { is_listed: true, ..PeerJob::new(Phase::Detached, record) })
        });
        Ok(jobs.collect())
    }

    fn admit(&self, mut peer: Peer) -> Result<(), Close> {
        let mut roster = self.roster.lock();
        if roster.is_stopping {
            return Err(Close::Stopping);
        }
        match roster.id_of(&peer.id.worker) {
            Some(other) if other.connection >= peer.id.connection => return Err(outdated()),
            Some(earlier) => drop(roster.remove(&earlier, outdated())),
            None => {}
        }
        self.send_welcome(&mut peer);
        let unwanted = peer.jobs.iter().filter(|(_, job)| job.record.as_ref().is_none_or(|it| it.is_cancelled()));
        for run in Vec::from_iter(unwanted.map(|(run, _)| run.clone())) {
            peer.cancel(&run, None);
        }
        // Before the room grows, so that the first claim finds the worker's types.
        self.types.send_if_modified(|types| {
            let has_new = !peer.types.is_subset(types);
            if has_new {
                Arc::make_mut(types).extend(peer.types.iter().cloned());
            }
            has_new
        });
        roster.insert(peer);
        Ok(())
    }
}

impl Connection {
    /// Takes each frame after the first. After an error, the caller closes the socket.
    pub fn receive(&self, frame: WorkerFrame) -> Result<(), Close> {
        let has_late_result = match frame {
            WorkerFrame::Hello(hello) => {
                hello.validate()?;
                let has_late_result = self.update(|peer| receive_hello(peer, &hello))??;
                self.hub.renewal_due.notify_one();
                has_late_result
            }
            WorkerFrame::Result { run, result } => self.update(|peer| match peer.jobs.get_mut(&run) {
                Some(job) => job.finish(result),
                None => {
                    peer.acknowledge(&run);
                    false
                }
            })?,
        };
        if has_late_result {
            self.hub.late_result_due.notify_one();
        }
        Ok(())
    }

    /// Renews the lease and sends a `welcome`, while a large frame keeps the worker's `hello` from arriving.
    pub fn keep_alive(&self) -> Result<(), Close> {
        self.update(|peer| peer.unanswered += 1)?;
        self.hub.renewal_due.notify_one();
        Ok(())
    }

    /// The worker has closed the connection normally. This ends its lease if it has stopped and has no job left.
    pub async fn leave(self) {
        let Some(peer) = self.hub.roster.lock().remove(&self.id, ended()) else { return };
        // A stopping worker starts no job, so one that its last `hello` omits does not run.
        if peer.concurrency > 0 || peer.jobs.values().any(|job| job.is_listed) {
            return;
        }
        let (handler, worker) = (self.hub.handler(), &self.id.worker);
        match self.end_lease(peer.registration).await {
            Ok(()) => info!(%handler, %worker, "a worker has stopped"),
            Err(error) => warn!(%handler, %worker, %error, "cannot end a stopped worker's lease; it will lapse"),
        }
    }

    async fn end_lease(&self, registration: Version) -> Result<(), Error> {
        let records = self.hub.records();
        let row = records.registration(&self.id.worker).await?;
        if row.version == registration {
            let mut change = Change::default();
            records.end_lease(&mut change, &row, Ending::Left);
            change.commit(self.hub.store()).await?;
        }
        Ok(())
    }

    fn update<T>(&self, change: impl FnOnce(&mut Peer) -> T) -> Result<T, Close> {
        self.hub.roster.lock().update(&self.id, change).ok_or_else(|| reason(&self.close))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.hub.roster.lock().remove(&self.id, ended()).is_some() {
            info!(handler = %self.hub.handler(), worker = %self.id.worker, "a worker has disconnected");
        }
    }
}

fn ended() -> Close {
    Close::refused("the connection has ended")
}

/// Returns whether a job now has a late result.
fn receive_hello(peer: &mut Peer, hello: &Hello) -> Result<bool, Close> {
    if hello.worker != peer.id.worker || hello.connection != peer.id.connection || hello.types != peer.types {
        return Err(Close::refused("`worker`, `connection` and `types` cannot change during a connection"));
    }
    peer.concurrency = hello.concurrency;
    peer.unanswered += 1;
    Ok(note_listed_jobs(peer, &hello.jobs))
}

/// A `done` that was meant to cancel a job can find it ended. The worker may then forget its result without sending it.
fn note_listed_jobs(peer: &mut Peer, listed: &BTreeSet<String>) -> bool {
    let mut has_late_result = false;
    for (run, job) in &mut peer.jobs {
        let was_listed = std::mem::replace(&mut job.is_listed, listed.contains(run));
        if was_listed && !job.is_listed && job.is_cancelled {
            has_late_result |= job.finish(JobResult::wait("the job was cancelled"));
        }
    }
    has_late_result
}
