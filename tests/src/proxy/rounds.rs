//! Counts consecutive round trips, by holding each response until the round after that of its request.
//!
//! Concurrent requests share a round, on any number of connections. A client that is slow to send its next request
//! misses a round, so a busy machine can raise a count but never lower it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use tokio::sync::watch;

/// The time that clients get to send the requests of a round.
const ROUND: Duration = Duration::from_millis(35);

/// The current round. `None` while responses pass freely.
#[derive(Default)]
pub struct Rounds(watch::Sender<Option<u64>>);

impl Rounds {
    /// Holds responses while `action` runs.
    pub fn hold<T>(&self, action: impl FnOnce() -> T) -> T {
        self.0.send_replace(Some(0));
        let result = action();
        self.0.send_replace(None);
        result
    }

    /// Within [`Self::hold`], returns how many rounds it takes until the condition holds, or `None` after `limit`.
    pub fn count_until(&self, limit: u64, condition: impl Fn() -> bool) -> Option<u64> {
        for count in 0..=limit {
            #[expect(clippy::disallowed_methods, reason = "this is the latency that the proxy simulates")]
            thread::sleep(ROUND);
            if condition() {
                return Some(count);
            }
            self.0.send_modify(|round| *round = round.map(|round| round + 1));
        }
        None
    }
}

/// Holds the responses of one connection.
#[derive(Clone)]
pub(super) struct RoundGate {
    rounds: Arc<Rounds>,
    requested_in: Arc<AtomicU64>,
}

impl RoundGate {
    pub(super) fn new(rounds: &Arc<Rounds>) -> Self {
        Self { rounds: Arc::clone(rounds), requested_in: Arc::default() }
    }

    pub(super) fn note_request(&self) {
        self.requested_in.store(self.rounds.0.borrow().unwrap_or(0), SeqCst);
    }

    pub(super) async fn wait_for_next_round(&self) {
        let requested_in = Some(self.requested_in.load(SeqCst));
        let mut rounds = self.rounds.0.subscribe();
        rounds.wait_for(|round| *round != requested_in).await.map(drop).expect("the gate holds the sender");
    }
}
