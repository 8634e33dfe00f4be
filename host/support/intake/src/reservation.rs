//! One request's part of the memory budget.

use std::{future::pending, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use crate::{
    budget::Budget,
    lanes::{Account, Answer, Lanes, Size},
};

/// The largest body of the lane for small requests.
const SMALL_BODY: usize = 64 << 10;
const MAX_STRUCTURE: usize = 12 << 20;
/// A request waits at most this long in total, which is less than clients and webhooks' providers commonly do.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(20);
/// How long a client can keep other requests waiting while it sends its body.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);
const RECHECK: Duration = Duration::from_millis(50);

static LANES: Mutex<Lanes> = Mutex::new(Lanes::new());

/// Sets the budget of all listeners of the process. Call it before the first of them starts.
pub fn set_budget(budget: &'static dyn Budget) {
    LANES.lock().budget = budget;
}

/// A length of body that the budget always has the capacity for. It leaves room for the body's framing.
pub fn largest_body() -> usize {
    let capacity = LANES.lock().budget.room().capacity;
    // `Usage::processing` is at most four times the body, and its structure.
    capacity.saturating_sub(MAX_STRUCTURE + SMALL_BODY).max(capacity / 6) / 4
}

/// Why a request gets no memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the host has had no memory for this request for {} s; nothing was stored, so retry it", MAX_WAIT.as_secs())]
    Busy,
    #[error("the request arrived too slowly while others waited for its memory; nothing was stored, so retry it")]
    TooSlow,
    #[error(
        "the request needs {} MiB of memory, but this host can give at most {} MiB; send less at once, or give the \
         host more memory",
        .needed >> 20,
        .capacity >> 20
    )]
    TooLarge { needed: usize, capacity: usize },
}

/// What a request has in memory, or is about to.
#[derive(Debug, Clone, Copy)]
pub struct Usage {
    /// The length of the whole body, as far as it is known.
    body: usize,
    bytes: usize,
}

impl Usage {
    /// The first `received` bytes of a body, which are only buffered.
    pub fn arriving(received: usize, announced: usize) -> Self {
        Self { body: received.max(announced), bytes: received }
    }

    /// A body that is parsed and stored.
    pub fn processing(body: usize) -> Self {
        // The text, its messages, and the buffers of a store or broker. Anything longer than a send is a component,
        // which is copied only once.
        let copies = 2 * body + 2 * body.min(32 << 20);
        // Short headers and values take many times their length, but a request can have only 100,000 of them.
        let structure = (16 * body).min(MAX_STRUCTURE);
        Self { body, bytes: copies + structure }
    }

    fn size(self) -> Size {
        if self.body <= SMALL_BODY { Size::Small } else { Size::Large }
    }
}

/// Charges a request before it takes memory, and releases the charge when it is dropped.
pub struct Reservation {
    lanes: &'static Mutex<Lanes>,
    /// `None` until the first charge.
    account: Option<Account>,
    /// The lane's clock when the account was opened.
    contention_at_start: Duration,
    /// The length of the waits that have ended.
    waited: Duration,
    wait: Option<Wait>,
    wake: Option<Arc<Notify>>,
}

struct Wait {
    since: Instant,
    polls: bool,
}

impl Default for Reservation {
    fn default() -> Self {
        Self::in_lanes(&LANES)
    }
}

impl Reservation {
    pub(crate) fn in_lanes(lanes: &'static Mutex<Lanes>) -> Self {
        Self {
            lanes,
            account: None,
            contention_at_start: Duration::ZERO,
            waited: Duration::ZERO,
            wait: None,
            wake: None,
        }
    }

    /// Replaces the charge with that for `usage`, and waits if the budget is short.
    pub async fn charge(&mut self, usage: Usage) -> Result<(), Refusal> {
        while !self.try_charge(usage)? {
            self.wait_for_turn().await;
        }
        Ok(())
    }

    /// Like [`Self::charge`], but returns `false` instead of waiting. The request then has a place in the queue, and
    /// must call this again after [`Self::wait_for_turn`].
    ///
    /// A smaller charge counts as the start of a new request, so a connection can keep one reservation.
    pub fn try_charge(&mut self, usage: Usage) -> Result<bool, Refusal> {
        let held = self.bytes();
        if usage.bytes == held && self.wait.is_none() {
            return Ok(true);
        }
        let mut lanes = self.lanes.lock();
        let now = Instant::now();
        let size = usage.size();
        let is_idle = held == 0 && self.wait.is_none();
        let is_new = is_idle || usage.bytes < held || self.account.as_ref().is_none_or(|account| account.size != size);
        let account = self.account.get_or_insert_with(|| lanes.open(size));
        if is_new {
            lanes.reopen(account, size, usage.bytes, now);
            (self.contention_at_start, self.waited, self.wait) = (lanes.contention(size, now), Duration::ZERO, None);
        }
        if usage.bytes < held {
            return Ok(true);
        }
        let room = lanes.budget.room();
        let waited = self.waited + self.wait.as_ref().map_or(Duration::ZERO, |wait| now - wait.since);
        let result = if usage.bytes > room.capacity {
            Err(Refusal::TooLarge { needed: usage.bytes, capacity: room.capacity })
        } else {
            match lanes.grow(account, usage.bytes, room, &mut self.wake, now) {
                Answer::Granted => Ok(true),
                _ if waited >= MAX_WAIT => Err(Refusal::Busy),
                answer => {
                    let since = self.wait.as_ref().map_or(now, |wait| wait.since);
                    self.wait = Some(Wait { since, polls: matches!(answer, Answer::Poll) });
                    return Ok(false);
                }
            }
        };
        if result.is_err() {
            lanes.stop_waiting(account, now);
        }
        (self.waited, self.wait) = (waited, None);
        result
    }

    /// Returns when another [`Self::try_charge`] may have a different result. Cancel safe.
    pub async fn wait_for_turn(&self) {
        let Some(wait) = &self.wait else { return };
        let delay = if wait.polls { RECHECK } else { MAX_WAIT.saturating_sub(self.waited + wait.since.elapsed()) };
        match &self.wake {
            // Either outcome leads to the next try.
            Some(wake) => _ = timeout(delay, wake.notified()).await,
            None => sleep(delay).await,
        }
    }

    /// Returns once the request has held its memory for too long while others waited. Race it with each wait for the
    /// client, and drop the request if it wins.
    pub async fn until_too_slow(&self) -> Refusal {
        let Some(account) = self.account.as_ref().filter(|account| account.bytes > 0) else { return pending().await };
        loop {
            let (contention, is_contended) = {
                let lanes = self.lanes.lock();
                (lanes.contention(account.size, Instant::now()), lanes.is_contended(account.size))
            };
            // Its own waits are not the client's fault.
            let used = (contention - self.contention_at_start).saturating_sub(self.waited);
            if is_contended && used >= PATIENCE {
                return Refusal::TooSlow;
            }
            sleep(PATIENCE.saturating_sub(used).max(RECHECK)).await;
        }
    }

    fn bytes(&self) -> usize {
        self.account.as_ref().map_or(0, |account| account.bytes)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some(account) = &mut self.account {
            let mut lanes = self.lanes.lock();
            lanes.reopen(account, Size::Small, 0, Instant::now());
        }
    }
}
