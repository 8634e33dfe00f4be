//! What the steps of one message share.

use std::sync::Arc;

use sprag_core::{
    call::StoredCall,
    machine::Known,
    message::{Delivery, MessageType},
};
use sprag_runtime::RunMemos;
use sprag_store::run_history::RunHistory;
use tracing::warn;

use super::{
    admission::{self, Admission},
    batch::Batch,
    interruption,
};
use crate::{
    contention::RunLocks,
    context::{ClaimContext, Incoming, Live, Processed, Step},
    facts::Facts,
    fence::Fence,
    handlers::Resolved,
    observer::DeliveryObserver,
    resource::hash,
    workflows::WorkflowFacts,
};

/// A batch can keep what lives for `'a`. `'m` ends with this message's processing.
pub(super) struct DeliveryContext<'a, 'm> {
    pub(super) claim: ClaimContext<'a>,
    pub(super) delivery: &'a Delivery,
    pub(super) facts: &'a Facts,
    /// The machine's input, with the session's state before this message.
    pub(super) known: Known<'m>,
    pub(super) handler: &'m Resolved,
    /// `None` for a message that concerns no workflow.
    pub(super) workflow: Option<&'m WorkflowFacts>,
    /// Receives the session's state after the commit.
    pub(super) live: &'m mut Live,
    /// `None` from the moment that the message is known to commit alone.
    pub(super) batch: Option<&'m mut Batch<'a>>,
    /// The call's record after this delivery has reserved it. It replaces the one in `known`.
    pub(super) reserved: Option<Box<StoredCall>>,
    pub(super) observer: DeliveryObserver<'a>,
    /// Taken for the first run, and kept for its repeats.
    pub(super) admission: Option<Admission<'a>>,
    pub(super) conflicts: u32,
    /// How often the message has run in this delivery.
    pub(super) runs: u32,
    /// Its turn has saved, which has decided its event.
    pub(super) has_saved: bool,
    pub(super) memos: Arc<RunMemos>,
    pub(super) locks: Arc<RunLocks>,
    pub(super) sql_history: Arc<RunHistory>,
}

impl Drop for DeliveryContext<'_, '_> {
    fn drop(&mut self) {
        self.locks.release();
    }
}

impl<'a, 'm> DeliveryContext<'a, 'm> {
    pub(super) fn new(
        claim: ClaimContext<'a>,
        Incoming { delivery, memos, .. }: &'a Incoming,
        facts: &'a Facts,
        known: Known<'m>,
        handler: &'m Resolved,
        live: &'m mut Live,
        batch: Option<&'m mut Batch<'a>>,
    ) -> Self {
        let (config, arrival, answer) = (&claim.endpoint.config, facts.arrival(), &facts.identified.answer);
        if arrival.kind == MessageType::Event
            && known.state.is_blocked_by(&arrival.event_id)
            && answer.decision.is_none()
        {
            warn!(endpoint = %config.name, event = %arrival.event_id, "a copy of the message that blocks its session is completed without a run");
        }
        let fence = Fence { claim: claim.claim, delivery };
        let observer = DeliveryObserver::new(claim.endpoint, fence, &facts.identified, facts.provenance);
        Self {
            claim,
            delivery,
            facts,
            known,
            handler,
            workflow: None,
            live,
            batch,
            reserved: None,
            observer,
            admission: None,
            conflicts: 0,
            runs: 0,
            has_saved: false,
            memos: memos.lock().take().unwrap_or_default(),
            locks: RunLocks::new(&claim.endpoint.key_locks),
            sql_history: Arc::new(RunHistory::new(hash((config.name.as_str(), arrival.event_type.as_str())))),
        }
    }

    /// The record of the call that the message is about, as last read.
    pub(super) fn call(&self) -> Option<&StoredCall> {
        self.reserved.as_deref().or(self.known.call)
    }

    /// Waits for the locks of the next run. Returns false if the host stops, unless that would repeat a request.
    /// A long step can hold them for minutes, so whatever interrupts a turn also ends this wait.
    pub(super) async fn wait_for_locks(&mut self) -> bool {
        // The locks must last until the commit.
        self.batch = None;
        sprag_runtime::waiting::leave_gate();
        let has_requests = self.memos.has_requests();
        let turn = self.workflow.and_then(|workflow| workflow.turn.as_ref());
        let cancelled = async {
            turn?.wait_for_forced_cancellation().await;
            Some(())
        };
        tokio::select! {
            biased;
            () = self.locks.wait(has_requests) => true,
            () = self.claim.endpoint.stop.wait(), if !has_requests => false,
            _ = interruption::wait(self.claim.endpoint, self.observer.fence) => false,
            Some(()) = cancelled => true,
        }
    }

    /// Releases what the message holds, and ends its span.
    pub(super) async fn finish(&mut self, step: Step) -> Processed {
        admission::discharge(self.claim.endpoint, self.admission.take(), self.facts, &step);
        self.facts.lease.release().await;
        Processed { step, span: self.observer.end() }
    }
}
