//! What the loop of one claim carries from message to message.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::{
    effect::Commit,
    machine::{self, Arrival, Known},
    message::Delivery,
    session_state::{Block, SessionState},
};
use sprag_engine::{Claim, CommitError, Committed, Decided};
use tokio::{sync::OwnedSemaphorePermit, time::Instant};

use crate::{endpoint::Endpoint, intake::Pass, limits::Permit, trace::Ending, workflows::ClaimTries};

/// How long a session keeps its slot while the endpoint has no free one.
pub(crate) const TURN: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
pub(crate) struct ClaimContext<'a> {
    pub(crate) endpoint: &'a Endpoint,
    pub(crate) claim: &'a dyn Claim,
    pub(crate) pass: &'a Pass,
    pub(crate) slot: &'a Mutex<Option<OwnedSemaphorePermit>>,
    /// What the endpoint's limits last granted to the claim.
    pub(crate) permit: &'a Mutex<Option<Permit>>,
    /// Created by the claim's first workflow turn.
    pub(crate) step_tries: &'a OnceLock<Arc<ClaimTries>>,
    /// Set with the session's state, which no other program can reset during the claim.
    pub(crate) former_blockers: &'a OnceLock<Vec<Block>>,
}

impl<'a> ClaimContext<'a> {
    pub(crate) fn former_blockers(&self) -> &'a [Block] {
        self.former_blockers.get().map_or(&[], Vec::as_slice)
    }

    pub(crate) fn is_admitted(&self) -> bool {
        !self.endpoint.is_stopping() && self.endpoint.config.intake.admits(self.pass)
    }

    pub(crate) fn must_yield(&self, since: Instant, turn: Duration) -> bool {
        let Endpoint { is_saturated, turns, .. } = self.endpoint;
        (is_saturated.load(Ordering::Relaxed) || turns.available_permits() == 0) && since.elapsed() >= turn
    }

    /// Without sessions, lets the next message be received during this one's commit. It runs only after the commit.
    /// A concurrency of one is left strictly sequential.
    pub(crate) fn prefetch_successor(&self) {
        if self.claim.session().is_none() && self.endpoint.config.concurrency > 1 {
            self.slot.lock().take();
        }
    }

    /// Whether the endpoint's limits let the message run now.
    pub(crate) async fn try_admit(&self, arrival: &Arrival) -> bool {
        let config = &self.endpoint.config;
        let Some(limiter) = &config.limiter else { return true };
        let (subject, previous) = (self.endpoint.subject(arrival), self.permit.lock().take());
        let Some(permit) = Box::pin(limiter.try_admit(arrival, &config.formats, &subject, previous)).await else {
            return false;
        };
        *self.permit.lock() = Some(permit);
        true
    }

    pub(crate) async fn commit_one(
        &self,
        delivery: &Delivery,
        arrival: &Arrival,
        commit: Commit,
    ) -> Result<Committed, CommitError> {
        let committed = self.claim.commit(vec![decided(delivery, arrival, commit)]).await?;
        // Also a postponement: the session then waits for a scheduled message, which is no stall.
        self.endpoint.counters.progress.record_commit(|| self.endpoint.subject(arrival));
        Ok(committed)
    }
}

pub(crate) fn decided(delivery: &Delivery, arrival: &Arrival, commit: Commit) -> Decided {
    Decided { delivery: delivery.clone(), message_id: arrival.decision_id(), commit }
}

/// A fetched message and its decoded form.
pub(crate) struct Incoming {
    pub(crate) delivery: Delivery,
    pub(crate) arrival: Arrival,
    /// It has been counted as received. A message can be processed several times.
    pub(crate) is_reported: AtomicBool,
    /// The responses to its runs so far, while it waits to be decided again.
    pub(crate) memos: Mutex<Option<Arc<sprag_runtime::RunMemos>>>,
}

/// A session's state after the last commit.
#[derive(Debug, Clone, Default)]
pub(crate) struct Live {
    pub(crate) state: SessionState,
    /// It differs from what the engine has stored.
    pub(crate) changed: bool,
}

impl Live {
    pub(crate) fn after(known: &Known<'_>, arrival: &Arrival, commit: &Commit) -> Self {
        let (state, changed) = machine::after_commit(known, arrival, commit);
        Self { state, changed }
    }
}

/// How far the processing of a message came. `Holder::settle` in `session` acts on it.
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
    /// A limit holds it back. It has to be processed again once the limit allows.
    Limited,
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

pub(crate) struct Processed {
    pub(crate) step: Step,
    /// Ends the span of the settlement, if the message is to be put back.
    pub(crate) span: Option<Ending>,
}

impl From<Step> for Processed {
    fn from(step: Step) -> Self {
        Self { step, span: None }
    }
}
