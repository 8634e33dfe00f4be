//! The workers that are connected to this host, and the choice of one for a job. Nothing here waits.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use sprag_core::{
    ids::{EndpointName, EventId, EventType, SessionId},
    time::{Skew, Timestamp},
};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::{
    frames::Close,
    peer::{Peer, PeerId, covers},
};

/// What this host's workers can take on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Room {
    /// The workers that are connected to this host.
    pub workers: usize,
    /// How many deliveries they can serve at once. This is the sum of their concurrency, less the jobs that no delivery
    /// waits for, and the free slots of workers that are stopping, silent or kept for one job.
    pub slots: usize,
}

/// A job that has not ended although its time limit has cancelled it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stall {
    pub endpoint: EndpointName,
    pub session: Option<SessionId>,
    /// `None` after an erasure.
    pub event_id: Option<EventId>,
    /// Its name, or else its id.
    pub worker: String,
    pub overdue: Duration,
}

pub(super) enum Choice {
    Worker(PeerId),
    /// A worker takes no other job until it is empty.
    Emptying,
    Busy,
    NoWorker,
}

/// A run that is over, but whose record may still name a holder.
#[derive(Clone, Copy)]
pub(super) struct Closed {
    pub(super) at: Instant,
    /// It has decided nothing, so its job's interruptions still count.
    pub(super) is_undecided: bool,
}

pub(super) struct Roster {
    peers: BTreeMap<String, Peer>,
    pub(super) room: watch::Sender<Room>,
    /// Wakes the jobs that wait for a worker.
    pub(super) changed: Arc<Notify>,
    /// By run.
    pub(super) closed: BTreeMap<String, Closed>,
    /// The latest period throughout which a worker here has renewed its lease. Other leases run down only in those.
    pub(super) witnessed: Option<Range<Instant>>,
    /// Of the store's clock.
    pub(super) skew: Skew,
    pub(super) is_stopping: bool,
}

impl Roster {
    pub(super) fn new() -> Self {
        Self {
            peers: BTreeMap::new(),
            room: watch::Sender::default(),
            changed: Arc::default(),
            closed: BTreeMap::new(),
            witnessed: None,
            skew: Skew::default(),
            is_stopping: false,
        }
    }

    /// On the store's clock.
    pub(super) fn now(&self) -> Timestamp {
        self.skew.apply(sprag_clock::now())
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.peers.values()
    }

    pub(super) fn ids(&self) -> Vec<PeerId> {
        self.peers().map(|peer| peer.id.clone()).collect()
    }

    /// The worker's connection to this host, whatever its number.
    pub(super) fn id_of(&self, worker: &str) -> Option<PeerId> {
        self.peers.get(worker).map(|peer| peer.id.clone())
    }

    /// The worker must have no connection here.
    pub(super) fn insert(&mut self, peer: Peer) {
        let slots = peer.load().slots;
        self.peers.insert(peer.id.worker.clone(), peer);
        self.report_change(0, slots);
    }

    /// Ends the connection, unless it has ended. The deliveries that wait for its jobs give up.
    pub(super) fn remove(&mut self, id: &PeerId, close: Close) -> Option<Peer> {
        self.peers.get(&id.worker).filter(|peer| peer.id == *id)?;
        let peer = self.peers.remove(&id.worker)?;
        peer.close.get_or_init(|| close);
        self.report_change(peer.load().slots, 0);
        Some(peer)
    }

    /// Changes a connection, and keeps the room current. `None` if the connection has ended.
    pub(super) fn update<T>(&mut self, id: &PeerId, change: impl FnOnce(&mut Peer) -> T) -> Option<T> {
        let peer = self.peers.get_mut(&id.worker).filter(|peer| peer.id == *id)?;
        let before = peer.load();
        let result = change(peer);
        let (after, close) = (peer.load(), peer.close.get().cloned());
        if after != before {
            self.report_change(before.slots, after.slots);
        }
        if let Some(close) = close {
            self.remove(id, close);
        }
        Some(result)
    }

    /// The first worker with room, from a random starting point.
    pub(super) fn choose(&self, types: &[EventType]) -> Choice {
        let start = (sprag_clock::random() * self.peers.len() as f64) as usize;
        let rotated = self.peers().skip(start).chain(self.peers().take(start));
        let mut choice = Choice::NoWorker;
        for peer in rotated.filter(|peer| peer.is_available() && covers(&peer.types, types)) {
            if peer.load().free > 0 {
                return Choice::Worker(peer.id.clone());
            }
            choice = Choice::Busy;
        }
        choice
    }

    /// An empty worker. If there is none, reserves the one with the fewest jobs for `run`.
    pub(super) fn choose_empty(&mut self, types: &[EventType], run: &str) -> Choice {
        let is_own = |peer: &Peer| peer.reserved_for.as_deref() == Some(run);
        let able = Vec::from_iter(self.peers().filter(|peer| peer.is_available() && covers(&peer.types, types)));
        let candidates = able.iter().filter(|peer| {
            (peer.reserved_for.is_none() || is_own(peer)) && !peer.load().has_lone_job && peer.can_be_emptied()
        });
        let best = candidates.min_by_key(|peer| (peer.load().busy, !is_own(peer)));
        let Some((id, is_empty, is_reserved)) = best.map(|peer| (peer.id.clone(), peer.load().busy == 0, is_own(peer)))
        else {
            let choice = if able.is_empty() { Choice::NoWorker } else { Choice::Busy };
            self.cancel_reservation(run);
            return choice;
        };
        if is_empty {
            return Choice::Worker(id);
        }
        if !is_reserved {
            self.cancel_reservation(run);
            self.update(&id, |peer| peer.reserved_for = Some(run.to_owned()));
        }
        Choice::Emptying
    }

    pub(super) fn cancel_reservation(&mut self, run: &str) {
        let reserved = self.peers().find(|peer| peer.reserved_for.as_deref() == Some(run)).map(|peer| peer.id.clone());
        if let Some(id) = reserved {
            self.update(&id, |peer| peer.reserved_for = None);
        }
    }

    /// Notes that one connection has renewed its lease at both ends of `period`, which ends now.
    pub(super) fn witness(&mut self, period: Range<Instant>) {
        let continued = self.witnessed.take().filter(|earlier| earlier.end >= period.start);
        self.witnessed = Some(continued.map_or(period.start, |earlier| earlier.start.min(period.start))..period.end);
    }

    pub(super) fn stalls(&self) -> Vec<Stall> {
        let (now, mut stalls) = (self.now(), Vec::new());
        for peer in self.peers() {
            for job in peer.jobs.values().filter(|job| job.is_running() && job.is_stalled) {
                let (Some(record), Some(deadline)) = (&job.record, job.deadline()) else { continue };
                stalls.push(Stall {
                    endpoint: record.endpoint.clone(),
                    session: record.session.clone(),
                    event_id: record.event_id.clone(),
                    worker: peer.name.as_ref().unwrap_or(&peer.id.worker).clone(),
                    overdue: now.since(deadline),
                });
            }
        }
        stalls
    }

    fn report_change(&self, slots_before: usize, slots_after: usize) {
        self.room.send_if_modified(|room| {
            let new = Room { workers: self.peers.len(), slots: room.slots + slots_after - slots_before };
            std::mem::replace(room, new) != new
        });
        self.changed.notify_waiters();
    }
}
