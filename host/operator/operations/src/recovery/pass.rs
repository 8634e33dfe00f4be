//! Decides whether a wake, a call or an answer is missing, and sends its replacement.
//!
//! A message leaves its queue only with a change of the record that it concerns. So a message is missing if a search
//! does not find it, and that record still waits for it afterwards. A search that finds nothing reads all the queue's
//! timers, so the record is also read before it: the scan's copy of a busy workflow is usually outdated.

use std::slice;

use sprag_api::Result;
use sprag_core::{
    call::{Record, StoredCall},
    ids::EntityName,
    outcome::{Failure, Outcome},
    time::Timestamp,
    workflow::{CALL_REMOVED, SentCall, Workflow, control::CallFailure},
};
use sprag_store::calls::CallRecords;
use sprag_worker::InboxConfig;

use super::{
    callees::{close_call, find_event, send},
    engine::{RunningWorkflow, WorkflowEngine},
    messages::{Awaited, MessageSearch},
};
use crate::sources::{Sources, is_same};

pub(crate) struct RecoveryPass<'a> {
    engine: &'a WorkflowEngine,
    /// The source and the records of each endpoint that can be called, and whose store this host can read.
    callees: Vec<(&'a EntityName, CallRecords<'a>)>,
    messages: MessageSearch<'a>,
}

impl<'a> RecoveryPass<'a> {
    pub(crate) fn new(engine: &'a WorkflowEngine, sources: &'a Sources) -> Self {
        let own = engine.directory.endpoints().iter().filter(|endpoint| endpoint.transport.call_support().is_some());
        let mut callees = Vec::from_iter(own.map(|endpoint| (&endpoint.source, endpoint.call_records())));
        let retention = InboxConfig::default().retention;
        for (endpoint, source) in sources.iter().filter(|(name, _)| engine.directory.endpoint(name).is_err()) {
            callees.push((source, CallRecords { store: &*engine.store, endpoint, retention }));
        }
        Self { engine, callees, messages: MessageSearch::new(engine) }
    }

    /// Sends the workflow's wake again if it was due by `cutoff` and is missing. A second copy would be discarded.
    pub(super) async fn recover_wake(&mut self, running: &RunningWorkflow, cutoff: Timestamp) -> Result<()> {
        let RunningWorkflow { endpoint, source, workflow } = running;
        let session = &workflow.session;
        let Some(wake) = workflow.wake.as_ref().filter(|wake| wake.at <= cutoff) else { return Ok(()) };
        let event = find_event(&*self.engine.store, endpoint, wake.id.as_str()).await?;
        let outcome = event.map(|row| row.outcome.outcome);
        let needs_wake = |current: &Workflow| current.is_woken_by(wake.id.as_str()) && current.failure.is_none();
        // A failed event blocks its session, where operators see it.
        if outcome == Some(Outcome::Failed)
            || !self.engine.reread(running).await?.as_ref().is_some_and(needs_wake)
            || workflow.carrier().is_some() && self.messages.has_active(source, session).await?
            || self.messages.exists(&Awaited::Wake(wake.id.clone()), slice::from_ref(source), session).await?
        {
            return Ok(());
        }
        let current = self.engine.reread(running).await?.filter(needs_wake);
        let Some(copy) = current.and_then(|current| current.copy_of_wake(source)) else { return Ok(()) };
        if outcome.is_some_and(Outcome::is_final) {
            let event = &wake.id;
            tracing::warn!(%endpoint, %session, %event, "a workflow waits for an event that never ran; resubmit it");
            return Ok(());
        }
        tracing::warn!(%endpoint, %session, "the message that continues a workflow was removed; sending it again");
        send(self.engine.transport()?, copy).await
    }

    /// Answers a call that neither a message nor an operator can continue.
    pub(crate) async fn recover_call(&mut self, caller: &RunningWorkflow, sent: &SentCall) -> Result<()> {
        let found = self.find_call(sent).await?;
        let mut event = None;
        if let Some((records, StoredCall { record: Some(record), .. })) = &found {
            if record.is_final() {
                return self.answer(caller, sent, Some(record), "the answer was removed from its queue").await;
            }
            if record.is_workflow {
                return Ok(());
            }
            event = find_event(records.store, records.endpoint, record.event_id.as_str()).await?;
        }
        let entities = self.messages.reachable_from(&sent.entity).await?;
        let is_deleted = entities.is_empty();
        let needs_no_message = event.as_ref().is_some_and(|row| {
            row.open_action.is_some()
                || matches!(row.outcome.outcome, Outcome::Failed | Outcome::Handoff | Outcome::Unsupported)
        });
        // Another host may have the call's record in a store of its own.
        let is_readable = self.callees.iter().any(|(source, _)| entities.last().is_some_and(|it| is_same(it, source)));
        if !is_deleted && (needs_no_message || !is_readable) {
            return Ok(());
        }
        if self.messages.exists(&Awaited::Call(sent.id.clone()), &entities, &sent.session).await? {
            return Ok(());
        }
        let reason = if is_deleted { "the call's queue was deleted" } else { "the call's message was removed" };
        match found {
            Some((records, call)) => {
                match close_call(records, &call, event, reason, self.engine.directory.now()).await? {
                    Some(closed) => self.answer(caller, sent, Some(&closed), reason).await,
                    None => Ok(()),
                }
            }
            None if self.find_call(sent).await?.is_none() => self.answer(caller, sent, None, reason).await,
            None => Ok(()),
        }
    }

    /// Answers a call to a session whose messages have been erased, and whose records will be.
    pub(crate) async fn answer_erased(&mut self, caller: &RunningWorkflow, sent: &SentCall) -> Result<()> {
        let record = self.find_call(sent).await?.and_then(|(_, call)| call.record);
        self.answer(caller, sent, record.as_ref(), "the called session was erased").await
    }

    async fn find_call(&self, sent: &SentCall) -> Result<Option<(CallRecords<'a>, StoredCall)>> {
        // The other endpoints matter only if the entity has begun to forward its messages.
        let mut callees = self.callees.clone();
        callees.sort_by_key(|(source, _)| !is_same(source, &sent.entity));
        for (_, records) in callees {
            let call = records.read(sent.id.as_str()).await?;
            // A forwarded dead letter has the call's id, but no return address.
            if call.record.as_ref().is_some_and(|record| record.return_to.is_some()) {
                return Ok(Some((records, call)));
            }
        }
        Ok(None)
    }

    /// Sends the record's final answer, or else a failure, unless a final answer is on its way or has arrived.
    async fn answer(
        &mut self,
        caller: &RunningWorkflow,
        sent: &SentCall,
        record: Option<&Record>,
        reason: &str,
    ) -> Result<()> {
        let RunningWorkflow { endpoint, source, workflow } = caller;
        let session = &workflow.session;
        let needs_answer = |current: &Workflow| current.unanswered_calls().iter().any(|call| call.id == sent.id);
        if !self.engine.reread(caller).await?.as_ref().is_some_and(needs_answer)
            || self.messages.exists(&Awaited::Answer(sent.id.clone()), slice::from_ref(source), session).await?
        {
            return Ok(());
        }
        let Some(current) = self.engine.reread(caller).await?.filter(needs_answer) else { return Ok(()) };
        let now = self.engine.directory.now();
        let has_begun = record.is_some_and(|record| record.is_workflow);
        let failure = CallFailure { has_begun, ..CallFailure::new(Failure::new(CALL_REMOVED, reason), None) };
        let answer = if let Some(answer) = record.and_then(|record| record.final_answer(now)) {
            answer
        } else {
            current.substitute_answer(&sent.id, source, failure, now)
        };
        tracing::warn!(%endpoint, %session, call = %sent.id, reason, "answering a call in its callee's place");
        send(self.engine.transport()?, answer).await
    }
}
