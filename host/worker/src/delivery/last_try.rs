//! Gives a suspect's last try the whole host while it executes, and returns the host to the others while it waits.
//!
//! The event's history records each change, because the host that weighs the next crash may have another disk. A try
//! that exceeds the bounds below continues as an ordinary run, and a crash is then not blamed on it.

use std::{future::pending, pin::Pin, sync::Arc, time::Duration};

use sprag_core::machine;
use sprag_runtime::{
    execution_gate::{Closed, ExecutionGate},
    waiting,
};
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::{context::Step, endpoint::Endpoint, facts::Facts, fence::Fence};

/// How often a try takes the host. Each time costs two history entries.
const MAX_SECTIONS: u32 = 8;
/// How long it keeps other runs waiting at a time. This also ends a deadlock with a run whose rows it needs.
const MAX_DELAY: Duration = Duration::from_secs(10);
/// Each further crash multiplies both bounds, so a cause that lies beyond them is still found.
const GROWTH: u32 = 4;
/// Covers the handover between a turn and its overlapping steps.
const MIN_IDLE: Duration = Duration::from_millis(5);

/// Drives `attempts`, which runs and commits the message.
pub(super) async fn supervise(
    endpoint: &Endpoint,
    fence: Fence<'_>,
    facts: &Facts,
    attempts: Pin<&mut (dyn Future<Output = Step> + Send + '_)>,
) -> Step {
    let mut last_try = LastTry { endpoint, fence, facts, gate: Arc::default(), is_marked_alone: false };
    let paused = last_try.gate.close().await;
    waiting::set_gate(&last_try.gate);
    let supervision = async {
        last_try.alternate(paused).await;
        pending::<Step>().await
    };
    let step = tokio::select! {
        biased;
        step = attempts => step,
        step = supervision => step,
    };
    waiting::set_gate(&endpoint.isolation.gate);
    // The other steps have written a later entry, or can write none.
    if matches!(step, Step::Repeat | Step::TooLarge(_) | Step::PutBack { counted: false, .. }) {
        last_try.mark(false).await;
    }
    step
}

struct LastTry<'a> {
    endpoint: &'a Endpoint,
    fence: Fence<'a>,
    facts: &'a Facts,
    /// Its own, which is open only while the host's is closed.
    gate: Arc<ExecutionGate>,
    /// The history may say that it has the host.
    is_marked_alone: bool,
}

impl LastTry<'_> {
    /// Returns when the try has become an ordinary run.
    async fn alternate(&mut self, mut paused: Closed) {
        let isolation = &self.endpoint.isolation;
        let scale = GROWTH.saturating_pow(self.facts.crashes.unattributed);
        let max_delay = MAX_DELAY * scale;
        for _ in 0..MAX_SECTIONS.saturating_mul(scale) {
            self.gate.until_wanted().await;
            let Some((first_in_line, host)) = isolation.take_host(max_delay).await else { break };
            let overdue = async {
                isolation.gate.until_wanted().await;
                sleep(max_delay).await;
            };
            tokio::select! {
                biased;
                closed = self.execute_alone(paused) => paused = closed,
                () = overdue => {
                    // It is still executing, so no other last try may count as alone yet.
                    let _entered = host.downgrade();
                    drop(first_in_line);
                    waiting::set_gate(&isolation.gate);
                    self.mark(false).await;
                    drop(self.gate.close().await);
                    return;
                }
            }
        }
        waiting::set_gate(&isolation.gate);
    }

    /// Returns once the try waits, and the host has another run.
    async fn execute_alone(&mut self, mut paused: Closed) -> Closed {
        self.mark(true).await;
        loop {
            drop(paused);
            paused = self.gate.close().await;
            if timeout(MIN_IDLE, self.gate.until_wanted()).await.is_ok() {
                continue;
            }
            if self.endpoint.running.count() > 1 {
                break;
            }
            tokio::select! {
                biased;
                () = self.endpoint.isolation.gate.until_wanted() => break,
                () = self.gate.until_wanted() => {}
            }
        }
        self.mark(false).await;
        paused
    }

    /// An error does not end the try, because that would repeat its requests. Its commit finds a lost lock.
    async fn mark(&mut self, is_alone: bool) {
        self.is_marked_alone |= is_alone;
        if !self.is_marked_alone {
            return;
        }
        let arrival = self.facts.arrival();
        let is_first = machine::claims_event(arrival, &self.facts.identified.answer);
        let note = if is_alone { machine::isolation_note } else { machine::sharing_note };
        match self.fence.track(note(arrival, is_first, self.endpoint.now())).await {
            Ok(()) => self.is_marked_alone = is_alone,
            Err(error) => warn!(
                endpoint = %self.endpoint.config.name,
                event = %arrival.event_id,
                %error,
                "cannot record whether a run is alone; another crash may be attributed wrongly"
            ),
        }
    }
}
