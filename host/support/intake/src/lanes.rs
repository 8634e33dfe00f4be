//! Decides which request gets memory. It reads no clock.
//!
//! A body is charged as it arrives, so a client that announces much and sends little holds little. In return, all
//! requests could hold a part of their memory and wait for the rest. These rules keep them moving:
//!
//! - Small and large requests have separate *lanes*, each with a share of the budget, so uploads never delay a send.
//! - Within a lane, memory goes to the oldest request that waits.
//! - One request of each lane can exceed the lane's share. It uses the *margin*.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::{sync::Notify, time::Instant};

use crate::budget::{Budget, Room, Unlimited};

/// Rises with each request, so a lower id is an older request.
pub(crate) type RequestId = u64;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Size {
    Small,
    Large,
}

impl Size {
    fn share(self, room: Room) -> usize {
        match self {
            Self::Small => room.capacity / 8,
            Self::Large => room.capacity / 4,
        }
    }

    /// The most that the lane can hold now. Handlers often use all spare memory, which must not stop small sends.
    fn limit(self, held: usize, room: Room) -> usize {
        let guaranteed = if self == Self::Small { room.capacity / 32 } else { 0 };
        self.share(room).min(held.saturating_add(room.spare)).max(guaranteed)
    }
}

/// What one request holds.
pub(crate) struct Account {
    pub id: RequestId,
    pub size: Size,
    pub bytes: usize,
}

pub(crate) enum Answer {
    Granted,
    /// Nothing announces that handlers have freed memory, so the request has to ask again soon.
    Poll,
    /// The request is woken when it is the first in its lane.
    Queued,
}

struct Lane {
    /// Without the bytes of the margin's user.
    bytes: usize,
    margin_user: Option<RequestId>,
    waiting: BTreeMap<RequestId, Arc<Notify>>,
    /// For how long requests have waited, before `contended_since`.
    contended_for: Duration,
    contended_since: Option<Instant>,
}

impl Lane {
    const fn new() -> Self {
        Self {
            bytes: 0,
            margin_user: None,
            waiting: BTreeMap::new(),
            contended_for: Duration::ZERO,
            contended_since: None,
        }
    }

    fn enqueue(&mut self, id: RequestId, wake: &Arc<Notify>, now: Instant) {
        self.waiting.insert(id, Arc::clone(wake));
        self.contended_since.get_or_insert(now);
    }

    /// Also tells the next request to try again.
    fn dequeue(&mut self, id: RequestId, now: Instant) {
        self.waiting.remove(&id);
        match self.waiting.values().next() {
            Some(first) => first.notify_one(),
            None => self.contended_for += self.contended_since.take().map_or(Duration::ZERO, |since| now - since),
        }
    }

    /// Takes the request's bytes out of the lane.
    fn remove(&mut self, account: &Account, now: Instant) {
        if self.margin_user.take_if(|user| *user == account.id).is_none() {
            self.bytes -= account.bytes;
        }
        self.dequeue(account.id, now);
    }
}

pub(crate) struct Lanes {
    pub budget: &'static dyn Budget,
    lanes: [Lane; 2],
    /// What all requests hold.
    bytes: usize,
    last_id: RequestId,
}

impl Lanes {
    pub(crate) const fn new() -> Self {
        Self { budget: &Unlimited, lanes: [Lane::new(), Lane::new()], bytes: 0, last_id: 0 }
    }

    pub(crate) fn open(&mut self, size: Size) -> Account {
        self.last_id += 1;
        Account { id: self.last_id, size, bytes: 0 }
    }

    /// Raises the account to `bytes`, or queues it.
    pub(crate) fn grow(
        &mut self,
        account: &mut Account,
        bytes: usize,
        room: Room,
        wake: &mut Option<Arc<Notify>>,
        now: Instant,
    ) -> Answer {
        let extra = bytes - account.bytes;
        let lane = &mut self.lanes[account.size as usize];
        if lane.margin_user != Some(account.id) {
            let is_first = lane.waiting.keys().next().is_none_or(|first| *first >= account.id);
            // An AMQP connection brings its unfinished messages back from the margin, so a lane can exceed its share.
            let has_margin = lane.margin_user.is_none() && lane.bytes - account.bytes <= 2 * account.size.share(room);
            if is_first && lane.bytes + extra <= account.size.limit(lane.bytes, room) {
                lane.bytes += extra;
            } else if is_first && has_margin {
                lane.bytes -= account.bytes;
                lane.margin_user = Some(account.id);
            } else {
                lane.enqueue(account.id, wake.get_or_insert_default(), now);
                return if is_first { Answer::Poll } else { Answer::Queued };
            }
            lane.dequeue(account.id, now);
        }
        let uses_margin = lane.margin_user == Some(account.id);
        self.budget.charge(extra);
        self.bytes += extra;
        account.bytes = bytes;
        if uses_margin && account.size == Size::Large && self.awaits_handlers() {
            Answer::Poll
        } else {
            Answer::Granted
        }
    }

    /// The margin's user is charged before it waits, so that new runs do not take the memory that old ones free. It
    /// does not wait if handlers hold too little for that to help.
    fn awaits_handlers(&self) -> bool {
        let room = self.budget.room();
        room.is_spent && room.charged.saturating_sub(self.bytes) > room.capacity / 16
    }

    /// Makes the account the newest of the lane for `size`, with at most `bytes`.
    pub(crate) fn reopen(&mut self, account: &mut Account, size: Size, bytes: usize, now: Instant) {
        self.lanes[account.size as usize].remove(account, now);
        let kept = bytes.min(account.bytes);
        if kept < account.bytes {
            self.budget.release(account.bytes - kept);
            self.bytes -= account.bytes - kept;
        }
        *account = Account { bytes: kept, ..self.open(size) };
        self.lanes[size as usize].bytes += kept;
    }

    pub(crate) fn stop_waiting(&mut self, account: &Account, now: Instant) {
        self.lanes[account.size as usize].dequeue(account.id, now);
    }

    pub(crate) fn is_contended(&self, size: Size) -> bool {
        self.lanes[size as usize].contended_since.is_some()
    }

    /// A clock that runs only while a request of the lane waits.
    pub(crate) fn contention(&self, size: Size, now: Instant) -> Duration {
        let lane = &self.lanes[size as usize];
        lane.contended_for + lane.contended_since.map_or(Duration::ZERO, |since| now - since)
    }
}
