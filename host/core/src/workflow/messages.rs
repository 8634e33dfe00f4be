//! What a start, a wake and an operator's decision do to a workflow.

use super::{
    control::FailedEvent,
    journal::Entry,
    protocol::{StoredMessage, kind},
    record::{Caller, Phase, PinnedVersion, StoredWorkflow, Workflow},
    turn::Turn,
};
use crate::{
    call::Progress,
    effect::AnswerCause,
    identity::derived,
    ids::{EventType, SessionId},
    outcome::{Failure, Outcome, clip},
    run::{End, TurnFailure},
    time::Timestamp,
};

/// A message that starts a workflow.
pub struct Start<'a> {
    pub session: SessionId,
    pub message: StoredMessage,
    /// A text that the message's sender cannot predict.
    pub seed: &'a str,
    /// The digest of its type and payload as they first arrived. `None` if it is unknown, or if copies can differ.
    pub payload_digest: Option<i64>,
    /// Its event has completed before, and the inbox is off or has forgotten it.
    pub is_repeated: bool,
    pub version: PinnedVersion,
    pub caller: Option<Caller>,
    pub hops: i64,
    pub correlation_id: Option<String>,
    pub limit_key: Option<String>,
}

impl Workflow {
    /// Only a copy of the running start is a duplicate. Any other start becomes a dead letter, because a block would
    /// park the signals that the running workflow needs.
    fn refuse_start(&self, origin: &str, payload_digest: Option<i64>) -> End {
        let Self { event_type, started_at, .. } = self;
        let running = format!("workflow {event_type} is already running in this session, since {started_at}");
        let has_other_payload = self.start_digest.zip(payload_digest).is_some_and(|(first, second)| first != second);
        if self.origin == origin && !has_other_payload {
            return End::Discard { reason: format!("{running}, and was started by a message with this id") };
        }
        let text = format!("{running}; resubmit this start after its end");
        End::DeadLetter { reason: kind::STILL_RUNNING.to_owned(), text }
    }
}

impl Turn {
    /// Fails with the delivery's end if the session already runs a workflow of this type.
    pub fn start(stored: &StoredWorkflow, start: Start<'_>, now: Timestamp) -> Result<Self, End> {
        let event_type = start.message.event_type.clone();
        let mut turn = Self::resume_or_create(stored, &event_type, &start.session, start.seed, now);
        // It depends only on the message's identity, so a start that runs again after a restore has the same keys.
        let mut secret = derived(&["start", start.seed, event_type.as_str(), start.session.as_str()]).to_string();
        let origin = derived(&["origin", &secret]).as_str()[..16].to_owned();
        if turn.workflow.is_running() {
            return Err(turn.workflow.refuse_start(&origin, start.payload_digest));
        }
        turn.delete_journal();
        turn.clear_wake();
        if turn.workflow.phase != Phase::NotStarted {
            turn.close_mailbox();
        }
        if start.is_repeated || turn.workflow.origin == origin {
            secret = derived(&[&secret, &turn.workflow.secret, &start.message.enqueued_at.0.to_string()]).to_string();
        }
        turn.workflow = Workflow {
            phase: Phase::Running,
            ids: turn.workflow.ids,
            origin,
            start_digest: start.payload_digest,
            is_sole_recipient: !turn.workflow.may_share_signals(),
            signals: std::mem::take(&mut turn.workflow.signals),
            queues: std::mem::take(&mut turn.workflow.queues),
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
            let secret = derived(&[seed, event_type.as_str(), session.as_str()]).to_string();
            Self::new(stored.clone(), Workflow::new(event_type.clone(), session.clone(), secret, now), now)
        })
    }

    /// Begins the turn of the valid wake. Returns the time up to which timers count.
    pub fn wake(&mut self) -> Timestamp {
        let horizon = self.workflow.wake.take().map_or(self.now, |wake| wake.at);
        // The broker's clock may be slightly ahead.
        self.advance_to(horizon);
        // An operator may have skipped the cancellation while it was parked.
        self.workflow.is_interrupted &= self.workflow.cancellation.is_some();
        self.withdraw_failure();
        horizon
    }

    /// Moves the wake to the end of the session's queue. If it failed among the parked messages, it would block a
    /// cancellation that is parked behind it.
    pub fn requeue_wake(&mut self) {
        self.note("the session's parked messages go first".to_owned());
        self.send_wake(self.now);
    }

    /// Tells the caller of a failed workflow that it continues.
    pub(super) fn withdraw_failure(&mut self) {
        if self.workflow.failure.is_none() {
            return;
        }
        self.clear_failure();
        let cause = self.new_cause();
        let caller = self.workflow.caller.as_ref();
        self.outgoing.extend(caller.and_then(|caller| caller.record.withdrawal_for_workflow(&cause)));
        self.keep_caller_waiting();
    }

    /// Records the version that has replayed the journal.
    pub fn pin(&mut self, version: PinnedVersion) {
        if self.workflow.version.as_ref().is_some_and(|pinned| pinned.digest != version.digest) {
            self.note(format!("moved to {} {:.12}", version.handler, version.digest));
        }
        self.workflow.version = Some(version);
    }

    /// The wake has failed, and waits for an operator. It stays valid, so that its resubmission continues.
    ///
    /// A calling workflow gets only an error that the function has raised. It keeps waiting after any other, and after
    /// a failed compensation.
    pub(crate) fn suspend(&mut self, failure: &Failure, details: TurnFailure, cause: &AnswerCause) {
        match details.raised.clone().filter(|_| details.has_concluded || self.workflow.can_be_interrupted()) {
            Some(error) => {
                let event = FailedEvent { event_id: cause.event_id.clone(), attempts: cause.attempts };
                self.workflow.has_concluded = details.has_concluded;
                self.answer_with_error(error, Some(event));
            }
            None => self.withdraw_failure(),
        }
        let failure = Failure::new(&failure.kind, clip(&format!("{} (event {})", failure.text, cause.event_id)));
        self.workflow.failure = Some(failure.clone());
        if let Some(hold) = &mut self.workflow.upgrade_hold {
            hold.is_reported = true;
        }
        self.workflow.failed_step = details.step;
        self.forget_unfinished_tries();
        self.workflow.suspect_signal = details.signal;
        self.workflow.raised_error = details.raised;
        self.workflow.has_concluded = details.has_concluded;
        self.workflow.failure_causes = details.causes;
        self.workflow.confirmation = details.confirmation;
        self.workflow.journal.resubmitted_entries = None;
        self.update_call_record(Progress::Failed { failure, outcome: Outcome::Failed }, None);
    }

    /// An event that the workflow depends on has ended without running.
    pub(crate) fn abort(&mut self, failure: Failure, cause: &AnswerCause) {
        self.clear_wake();
        if !self.workflow.is_running() {
            // A new wake turns the kept signals into dead letters, unless the skipped one has failed at that.
            if self.workflow.signals.is_empty() || cause.attempts > 0 {
                self.expire();
            }
            return;
        }
        self.end(Phase::Failed(failure.clone()));
        self.tell_caller(Progress::Failed { failure, outcome: Outcome::Skipped }, None, cause);
    }
}
