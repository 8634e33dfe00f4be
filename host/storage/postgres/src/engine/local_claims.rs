//! Passes the lanes that this host's calls have claimed to their endpoint's worker.
//!
//! Such a call needs no poll and no notification, and its caller gets the answer from memory. Nothing renews a lease
//! that waits here, so the queue is limited to the free slots of a worker that is claiming.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use parking_lot::Mutex;
use sprag_sql::common::write::millis;
use tokio::sync::Notify;

use super::{
    calls::Update, catalog::Entity, change::Change, claim::Avoided, lease::Lease, queues::Queues, send_claim::Request,
};

pub(super) struct LocalClaims {
    state: Mutex<State>,
    arrived: Notify,
    avoided: Arc<Avoided>,
}

#[derive(Default)]
struct State {
    source: Option<Arc<Entity>>,
    capacity: usize,
    /// The poller then divides the slots between callers and the backlog.
    has_backlog: bool,
    reserved: usize,
    leases: Vec<Lease>,
}

impl LocalClaims {
    pub(super) fn new(avoided: Arc<Avoided>) -> Self {
        Self { state: Mutex::default(), arrived: Notify::new(), avoided }
    }

    /// The last free slot is left to polls. That keeps the order at a concurrency of one, and makes the worker return
    /// for the result of a poll that is in flight.
    pub(super) fn open(&self, source: &Arc<Entity>, free_slots: usize) {
        let state = &mut *self.state.lock();
        state.source = Some(Arc::clone(source));
        state.capacity = free_slots.saturating_sub(1);
        state.leases.truncate(state.capacity);
    }

    /// Releases the waiting leases, and accepts none until [`Self::open`].
    pub(super) async fn close(&self) {
        let leases = {
            let mut state = self.state.lock();
            state.capacity = 0;
            std::mem::take(&mut state.leases)
        };
        join_all(leases.iter().map(Lease::abandon)).await;
    }

    pub(super) fn set_backlog(&self, has_backlog: bool) {
        self.state.lock().has_backlog = has_backlog;
    }

    /// The slots that calls have taken or reserved.
    pub(super) fn slots_in_use(&self) -> usize {
        let state = self.state.lock();
        state.reserved + state.leases.len()
    }

    /// Waits for at least one lease. Cancelling the call loses nothing.
    pub(super) async fn receive(&self) -> Vec<Lease> {
        loop {
            let leases = self.take(0);
            if !leases.is_empty() {
                return leases;
            }
            self.arrived.notified().await;
        }
    }

    /// Removes the waiting leases, which the worker gets together with `polled` others.
    pub(super) fn take(&self, polled: usize) -> Vec<Lease> {
        let mut state = self.state.lock();
        state.capacity = state.capacity.saturating_sub(polled + state.leases.len());
        std::mem::take(&mut state.leases)
    }

    /// `None` if the call has to wait for a poll, by any host.
    pub(super) fn reserve(self: &Arc<Self>, queues: &Queues, call: &Change) -> Option<Reservation> {
        let mut state = self.state.lock();
        if state.has_backlog || state.reserved + state.leases.len() >= state.capacity {
            return None;
        }
        let source = state.source.clone()?;
        let lane = call.lanes().find(|lane| lane.entity() == source.id && !self.avoided.contains(lane))?.clone();
        state.reserved += 1;
        let lease_millis = millis(source.spec.lock_duration);
        let request = Arc::new(Request { lane, token: queues.new_token(), lease_millis, claimed: Mutex::default() });
        Some(Reservation { claims: Arc::clone(self), source, request })
    }

    /// Returns the lease if the worker no longer has a slot for it.
    fn push(&self, lease: Lease) -> Option<Lease> {
        let mut state = self.state.lock();
        if state.leases.len() >= state.capacity {
            return Some(lease);
        }
        state.leases.push(lease);
        self.arrived.notify_one();
        None
    }
}

/// A slot for a call that is being sent.
pub(super) struct Reservation {
    claims: Arc<LocalClaims>,
    source: Arc<Entity>,
    pub(super) request: Arc<Request>,
}

impl Reservation {
    /// Follows the send's commit. Returns whether it has claimed the lane.
    pub(super) async fn deliver(self, queues: &Queues) -> Result<bool, sprag_store::Error> {
        let Some(claimed) = self.request.claimed.lock().take() else { return Ok(false) };
        let lease = Lease::new(queues, &self.source, self.request.token, claimed.requested_at, &claimed.lane)?;
        lease.keep_next_row(claimed.message, claimed.requested_at);
        if let Some(refused) = self.claims.push(lease) {
            refused.abandon().await;
        }
        Ok(true)
    }

    /// Follows a send that may have committed, so that its lane does not stay held until the lease expires.
    pub(super) fn release_in_doubt(self, queues: &Queues) {
        let update = Update { lane: self.request.lane.clone(), token: self.request.token, millis: 0 };
        queues.release_in_background(update, Duration::ZERO, false);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.claims.state.lock().reserved -= 1;
    }
}
