//! Limits the bytes of large messages that an endpoint processes at once.
//!
//! A message's size is known only once it is in memory, so claims are sized by the recent messages. Only the
//! dispatcher waits for room: a session that exceeds the budget ends its turn instead.

use std::sync::Arc;

use sprag_core::message::Delivery;
use tokio::sync::watch;

const LIMIT: usize = 32 << 20;
/// `concurrency` alone limits smaller messages.
const LARGE: usize = 512 << 10;
/// Assumed until the first message of a backlog has been seen.
const UNKNOWN: usize = 4 << 20;

#[derive(Default)]
struct Usage {
    reserved: usize,
    /// The expected bytes of the next claim.
    estimate: Option<usize>,
}

impl Usage {
    fn claims(&self) -> usize {
        LIMIT.saturating_sub(self.reserved).div_ceil(self.estimate.unwrap_or(UNKNOWN).max(1))
    }
}

#[derive(Default)]
pub(crate) struct Budget(watch::Sender<Usage>);

impl Budget {
    /// How many more claims probably fit.
    pub(crate) fn room(&self) -> usize {
        self.0.borrow().claims()
    }

    pub(crate) async fn until_room(&self) {
        self.0.subscribe().wait_for(|usage| usage.claims() > 0).await.expect("the budget has the sender");
    }

    /// After a pause, the earlier messages say nothing about the backlog.
    pub(crate) fn reset_estimate(&self) {
        self.0.send_modify(|usage| usage.estimate = None);
    }

    /// Reserves the expected bytes for a claim.
    pub(crate) fn reserve(self: &Arc<Self>) -> Reservation {
        let mut bytes = 0;
        self.0.send_modify(|usage| {
            bytes = usage.estimate.unwrap_or(UNKNOWN);
            usage.reserved += bytes;
        });
        Reservation { budget: Arc::clone(self), bytes }
    }
}

pub(crate) struct Reservation {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Reservation {
    /// Reserves the bytes of a fetch instead of the previous amount.
    pub(crate) fn resize<'a>(&mut self, fetched: impl IntoIterator<Item = &'a Delivery>) {
        let sizes = fetched.into_iter().map(|delivery| delivery.message.body.len());
        self.set(sizes.map(|size| if size > LARGE { size } else { 0 }).reduce(usize::saturating_add));
    }

    /// Whether this claim holds a large message while the others alone fill the budget.
    pub(crate) fn is_excess(&self) -> bool {
        self.bytes > 0 && self.budget.0.borrow().reserved - self.bytes >= LIMIT
    }

    /// `None`: there was no message, which leaves the estimate as it is.
    fn set(&mut self, bytes: Option<usize>) {
        let previous = std::mem::replace(&mut self.bytes, bytes.unwrap_or(0));
        self.budget.0.send_modify(|usage| {
            usage.reserved = usage.reserved - previous + self.bytes;
            if let Some(bytes) = bytes {
                usage.estimate = Some(bytes.max(usage.estimate.unwrap_or(0) / 8 * 7));
            }
        });
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(None);
    }
}
