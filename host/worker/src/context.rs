//! What the loop of one claim carries from message to message.

use std::time::Duration;

use parking_lot::Mutex;
use sprag_core::{effect::Commit, machine::Arrival, message::Delivery, session_state::SessionState};
use sprag_engine::{Claim, CommitError, Committed, Decided};
use tokio::sync::OwnedSemaphorePermit;

use crate::{endpoint::Endpoint, intake::Pass};

#[derive(Clone, Copy)]
pub(crate) struct ClaimContext<'a> {
    pub(crate) endpoint: &'a Endpoint,
    pub(crate) claim: &'a dyn Claim,
    pub(crate) pass: &'a Pass,
    pub(crate) slot: &'a Mutex<Option<OwnedSemaphorePermit>>,
}

impl ClaimContext<'_> {
    /// Without sessions, lets the next message be received during this one's commit. It runs only after the commit.
    /// A concurrency of one is left strictly sequential.
    pub(crate) fn prefetch_successor(&self) {
        if self.claim.session().is_none() && self.endpoint.config.concurrency > 1 {
            self.slot.lock().take();
        }
    }

    pub(crate) async fn commit_one(
        &self,
        delivery: &Delivery,
        arrival: &Arrival,
        commit: Commit,
    ) -> Result<Committed, CommitError> {
        let decided = Decided { delivery: delivery.clone(), message_id: arrival.message_id.clone(), commit };
        let committed = self.claim.commit(vec![decided]).await?;
        // Also a postponement: the session then waits for a scheduled message, which is no stall.
        self.endpoint.counters.progress.record_commit(|| self.endpoint.subject(arrival));
        Ok(committed)
    }
}

/// A fetched message and its decoded form.
pub(crate) struct Incoming {
    pub(crate) delivery: Delivery,
    pub(crate) arrival: Arrival,
}

/// A session's state after the last commit.
#[derive(Debug, Clone, Default)]
pub(crate) struct Live {
    pub(crate) state: SessionState,
    /// It differs from what the engine has stored.
    pub(crate) changed: bool,
}

/// How far the processing of a message came.
pub(crate) enum Step {
    Settled,
    /// Decided, and waiting in the batch.
    Staged,
    /// It has to be processed again once the batch has committed.
    Repeat,
    /// It has to be decided again, knowing that the source takes no copy of it.
    TooLarge(String),
    /// It waits for its next try, and its session continues. A parked copy still has to be put back.
    Postponed,
    /// Parked messages come first; then it has to be processed again.
    Drain,
    /// Undecided. It is redelivered after the delay.
    PutBack {
        counted: bool,
        delay: Duration,
    },
    LockLost,
}

impl Step {
    pub(crate) fn release(delay: Duration) -> Self {
        Self::PutBack { counted: false, delay }
    }
}
