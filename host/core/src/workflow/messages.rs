//! What a start, a signal, a cancellation, a wake and an operator's decision do to a workflow.

use super::{
    journal::Entry,
    operations::MAX_OPERATIONS,
    protocol::{StoredMessage, kind},
    record::{Caller, Cancellation, Phase, PinnedVersion, StoredWorkflow, Workflow},
    turn::Turn,
};
use crate::{
    call::Progress,
    effect::AnswerCause,
    identity::derived,
    ids::{EventType, SessionId},
    outcome::{Failure, Outcome, clip},
    seal::Seal,
    time::Timestamp,
};

/// A message that starts a workflow.
pub struct Start<'a> {
    pub session: SessionId,
    pub message: StoredMessage,
    /// A text that the message's sender cannot predict.
    pub seed: &'a str,
    pub version: PinnedVersion,
    pub caller: Option<Caller>,
    pub hops: i64,
    pub correlation_id: Option<String>,
    pub limit_key: Option<String>,
}

impl Turn {
    /// Fails with the reason if the session already runs a workflow of this type.
    pub fn start(stored: &StoredWorkflow, start: Start<'_>, now: Timestamp) -> Result<Self, String> {
        let event_type = start.message.event_type.clone();
        let mut turn = Self::resume_or_create(stored, &event_type, &start.session, start.seed, now);
        if turn.workflow.is_running() {
            let since = turn.workflow.started_at;
            return Err(format!("workflow {event_type} is already running in this session, since {since}"));
        }
        turn.delete_journal();
        turn.clear_wake();
        // A message can start a workflow again once the inbox has forgotten it, and must not get the same ids.
        let secret = derived(&[&turn.workflow.secret, start.seed, &now.0.to_string()]).to_string();
        turn.workflow = Workflow {
            phase: Phase::Running,
            signals: std::mem::take(&mut turn.workflow.signals),
            version: Some(start.version),
            caller: start.caller,
            hops: start.hops,
            correlation_id: start.correlation_id,
            limit_key: start.limit_key,
            ..Workflow::new(event_type, start.session, secret, now)
        };
        turn.workflow.journal.push(Entry::Started { at: now, message: start.message });
        turn.note("the workflow has started".to_owned());
        turn.keep_caller_waiting();
        Ok(turn)
    }

    /// The turn of the stored workflow, or of a new one that has not started.
    pub fn resume_or_create(
        stored: &StoredWorkflow,
        event_type: &EventType,
        session: &SessionId,
        seed: &str,
        now: Timestamp,
    ) -> Self {
        Self::resume(stored, now).unwrap_or_else(|| {
            let secret = derived(&[seed, event_type.as_str(), &now.0.to_string()]).to_string();
            Self::new(stored.clone(), Workflow::new(event_type.clone(), session.clone(), secret, now), now)
        })
    }

    /// Keeps a signal until the function receives it.
    pub fn keep_signal(&mut self, mut signal: StoredMessage) -> Result<(), Failure> {
        let workflow = &mut self.workflow;
        let kept: u64 = workflow.signals.values().map(|numbers| numbers.end - numbers.start).sum();
        if kept >= u64::from(MAX_OPERATIONS) {
            let text = format!("workflow {} has {kept} signals that it has not received yet", workflow.event_type);
            return Err(Failure::new(kind::LIMIT, text));
        }
        signal.enqueued_at = signal.enqueued_at.min(self.now);
        let keys = workflow.data_keys();
        let numbers = workflow.signals.entry(signal.event_type.clone()).or_default();
        let key = keys.signal(&signal.event_type, numbers.end);
        numbers.end += 1;
        let until = if workflow.is_running() { "" } else { " until it starts" };
        let note = format!("kept for workflow {}{until}", workflow.event_type);
        self.put(key, &signal);
        self.note(note);
        Ok(())
    }

    /// Returns false if the workflow has been cancelled before.
    pub fn cancel(&mut self, reason: &str, arrived_at: Timestamp) -> bool {
        if self.workflow.cancellation.is_some() {
            return false;
        }
        let at = arrived_at.min(self.now);
        self.workflow.cancellation = Some(Cancellation { at, reason: clip(reason), is_raised: false });
        self.cancel_calls();
        self.note(format!("cancelling workflow {}", self.workflow.event_type));
        // A new wake also continues a workflow whose wake an operator has removed from the queue.
        self.send_wake(self.now);
        true
    }

    /// Ends a running workflow without compensation, for one that waits for a callee which will never answer.
    pub fn terminate(&mut self, reason: &str, seal: &Seal) {
        self.dismiss_all(seal);
        self.workflow.cancellation = Some(Cancellation { at: self.now, reason: clip(reason), is_raised: true });
        self.end_as_cancelled();
    }

    /// Begins the turn of the valid wake. Returns the time up to which timers count.
    pub fn wake(&mut self) -> Timestamp {
        let horizon = self.workflow.wake.take().map_or(self.now, |wake| wake.at);
        // The broker's clock may be slightly ahead.
        self.advance_to(horizon);
        if self.workflow.failure.take().is_some() {
            self.workflow.failed_step = None;
            let cause = self.new_cause();
            let caller = self.workflow.caller.as_ref();
            self.outgoing.extend(caller.and_then(|caller| caller.record.withdrawal_for_workflow(&cause)));
            self.keep_caller_waiting();
        }
        horizon
    }

    /// Records the version that has replayed the journal.
    pub fn pin(&mut self, version: PinnedVersion) {
        if self.workflow.version.as_ref().is_some_and(|pinned| pinned.digest != version.digest) {
            self.note(format!("moved to {} {:.12}", version.handler, version.digest));
        }
        self.workflow.version = Some(version);
    }

    /// The wake has failed, and waits for an operator. It stays valid, so that its resubmission continues.
    pub(crate) fn suspend(&mut self, failure: &Failure, step: Option<String>, cause: &AnswerCause) {
        let failure = Failure::new(&failure.kind, clip(&format!("{} (event {})", failure.text, cause.event_id)));
        self.workflow.failure = Some(failure.clone());
        self.workflow.failed_step = step;
        self.tell_caller(Progress::Failed { failure, outcome: Outcome::Failed }, None, cause);
    }

    /// An event that the workflow depends on has ended without running.
    pub(crate) fn abort(&mut self, failure: Failure, cause: &AnswerCause) {
        if !self.workflow.is_running() {
            return self.expire();
        }
        self.end(Phase::Failed(failure.clone()));
        self.tell_caller(Progress::Failed { failure, outcome: Outcome::Skipped }, None, cause);
    }
}
