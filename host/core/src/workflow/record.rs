//! What an endpoint stores about one workflow of one session. This is a stored format.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::Error as _};

use super::{
    control::{self, CallFailure, ReturnAddress},
    journal::{Journal, SentCall, StepTry},
    keys::DataKeys,
    protocol::{Document, Membership, OperationId},
    settings::SettingsLog,
    unconverted::is_unconverted,
};
use crate::{
    call,
    identity::derived,
    ids::{Digest, EntityName, EventId, EventType, HandlerName, MessageId, SessionId},
    named_enum::named_enum,
    outcome::Failure,
    problem::Problem,
    run::{Confirmation, Version},
    time::Timestamp,
};

/// The version of the record's format.
pub(super) const FORMAT: u32 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// Signals have arrived before the start message.
    NotStarted,
    Running,
    Completed(Option<Document>),
    Cancelled(String),
    /// The function discarded its message, or an operator skipped its event.
    Failed(Failure),
}

named_enum! {
    /// Where a workflow stands.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
    #[serde(rename_all = "kebab-case")]
    pub enum WorkflowStatus {
        /// Its event has failed, and waits for an operator.
        Failed = "failed",
        /// A step has failed at least three times, and is still being tried.
        Failing = "failing",
        /// It waits for a signal, a call or a time.
        Waiting = "waiting",
        /// It has a step to run.
        Running = "running",
        /// Signals have arrived before its start message.
        NotStarted = "not-started",
        Completed = "completed",
        Cancelled = "cancelled",
        /// The function discarded its message, or its failed event was skipped.
        Skipped = "skipped",
    }
}

/// The version that is known to fit the journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinnedVersion {
    pub handler: HandlerName,
    pub digest: String,
    /// The types that are signals in this version.
    pub receives: Vec<EventType>,
    /// The digest of the last version that did not fit, which is not tried again.
    pub unfit: Option<String>,
}

/// The call that has started the workflow. Its record is the workflow's to change from then on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    pub key: String,
    pub record: call::Record,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wake {
    pub id: MessageId,
    pub at: Timestamp,
    /// Set if the wake has not been sent, because the turn has only saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub carrier: Option<Carrier>,
}

/// The message of a turn that has saved. It stays at the head of its session, and stands for the workflow's wake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Carrier {
    pub event_id: EventId,
    /// The steps that begin after the save, and so may have sent requests.
    pub steps: Vec<OperationId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cancellation {
    pub at: Timestamp,
    pub reason: String,
    /// It has taken effect.
    pub is_raised: bool,
    /// The function has received it as the outcome of an operation.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_delivered: bool,
    /// As in a [`Receipt`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub position: u64,
    /// The error that its caller has caught, which has caused the cancellation.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dismissed: Option<Problem>,
    /// The function has ended with an error, so the workflow only waits for its callees.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_concluding: bool,
    /// Takes the place of that if the function has declared undos. From this position of the journal on, the function
    /// gets no outcome, and the host undoes its work.
    #[serde(default, skip_serializing_if = "is_default")]
    pub function_ends_at: Option<u64>,
}

/// The steps and calls that the function has opened without a shield after it had received its cancellation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnshieldedOperations {
    /// The first 20 different ones, such as `step refund`.
    pub names: Vec<String>,
    /// Of all such operations.
    pub count: u32,
}

/// Fails a converted workflow's wakes until an operator confirms it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct UpgradeHold {
    pub(super) reason: String,
    /// A wake has failed with that reason, so a resubmission confirms it.
    pub(super) is_reported: bool,
}

/// When a signal, an answer or a cancellation arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// Of its first durable write.
    pub at: Timestamp,
    /// Rises in the session's order. Zero if the message was stored without a position.
    pub position: u64,
}

/// How far a receive has searched the kept signals of one type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// It takes no signal with a lower number.
    pub number: u64,
    /// Set if it takes the signal with that number.
    pub found: Option<Receipt>,
    /// `found` has the earliest time of the matching [`Overtaken`] signals with lower numbers than this.
    #[serde(default, skip_serializing_if = "is_default")]
    pub compared_below: u64,
}

/// The kept signals that later ones have overtaken on their way to the session, as a direct send overtakes a connector.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Overtaken {
    /// From the first to the last of them.
    pub(super) numbers: Range<u64>,
    /// None is more than this much older than a signal before it.
    pub(super) lag: Duration,
}

/// What is known about the kept signals of one type, besides the range of their numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SignalQueue {
    pub(super) bytes: usize,
    /// The latest time at which one of them was durable.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) latest: Timestamp,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) overtaken_signals: Option<Overtaken>,
    /// The numbers that were taken out of order. Sorted, and never adjacent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) gaps: Vec<Range<u64>>,
    /// Signals with lower numbers are left from a workflow that has ended, and become dead letters.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) unreceived_below: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenOperation {
    pub name: String,
    pub opened_at: Timestamp,
    /// Its cancellation has been passed on to the callee.
    pub is_cancelled: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub membership: Membership,
    /// The function has cancelled it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_cancel_requested: bool,
    /// It is one of the workflow's [`UnshieldedOperations`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_reported: bool,
    pub wait: Wait,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Wait {
    Step(StepWait),
    Sleep {
        until: Timestamp,
    },
    Receive {
        event_types: Vec<EventType>,
        until: Option<Timestamp>,
        #[serde(default, skip_serializing_if = "is_default")]
        key: Option<serde_json::Value>,
        #[serde(default, skip_serializing_if = "is_default")]
        cursors: BTreeMap<EventType, Cursor>,
    },
    /// Also a step that has committed, until the function gets its result.
    Call(CallWait),
    Scope(ScopeWait),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScopeWait {
    pub until: Option<Timestamp>,
    pub has_timed_out: bool,
    /// Its body has ended.
    pub is_closed: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepWait {
    /// In milliseconds.
    pub give_up_after: Option<u64>,
    pub is_cancellable: bool,
    /// Set once a try has failed.
    pub retry: Option<StepRetry>,
    /// The latest tries, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tries: Vec<StepTry>,
    /// The event of the last failed try whose recording was kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recorded_try: Option<EventId>,
    /// An operator has asked for the next try, and will want to see its recording.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_requested: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_attempts: Option<u32>,
    /// A try has begun, and may have sent its request.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_running: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_abandoned: bool,
    /// Its final failure with the time, until the function gets it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failure: Option<Box<(Problem, Timestamp)>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_undo: bool,
    /// The workflow has failed during a try, whose result is unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_lost_try: bool,
    /// It has failed permanently, and the function gets the workflow's cancellation in place of that failure.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_settled: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepRetry {
    pub tries: u32,
    pub first_try_at: Timestamp,
    pub next_try_at: Timestamp,
    pub error: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallWait {
    /// `None` if the call was refused, or was opened during a cancellation.
    pub sent: Option<SentCall>,
    /// When the answer arrived that is stored for the function.
    pub answered_at: Option<Timestamp>,
    /// As in that answer's [`Receipt`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub position: u64,
    /// The callee's last failure.
    pub failure: Option<CallFailure>,
    /// The callee's failed event is being dismissed, and `failure` stands for the skip that follows.
    pub is_dismissing: bool,
    /// When the failure arrived that is being dismissed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failed_at: Option<Timestamp>,
    pub is_abandoned: bool,
    pub is_cancellable: bool,
    /// When an operator last resubmitted the workflow after this call's failure.
    pub resubmitted_at: Option<Timestamp>,
    /// Empty unless the answer is a step's result.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tries: Vec<StepTry>,
}

impl OpenOperation {
    pub(super) fn new(name: String, opened_at: Timestamp, wait: Wait) -> Self {
        Self {
            name,
            opened_at,
            is_cancelled: false,
            membership: Membership::default(),
            is_cancel_requested: false,
            is_reported: false,
            wait,
        }
    }

    pub(super) fn is_abandoned(&self) -> bool {
        match &self.wait {
            Wait::Step(step) => step.is_abandoned,
            Wait::Call(call) => call.is_abandoned,
            Wait::Sleep { .. } | Wait::Receive { .. } | Wait::Scope(_) => false,
        }
    }

    /// Whether it is a step that has committed, and whose result the function has yet to get.
    pub fn is_committed_step(&self) -> bool {
        matches!(self.wait, Wait::Call(CallWait { sent: None, answered_at: Some(_), failure: None, .. }))
    }

    /// Whether the function waits for this call's failure to become final. No later outcome may overtake that.
    pub(super) fn holds_function(&self) -> bool {
        let Wait::Call(call) = &self.wait else { return false };
        call.is_dismissing && call.failed_at.is_some()
    }
}

impl StepWait {
    /// Whether it is tried until it has an outcome even if it is cancelled, because its undo needs to know that.
    pub(super) fn must_finish(&self) -> bool {
        self.has_undo && (self.retry.is_some() || self.has_lost_try) && !self.is_settled
    }

    /// Whether a cancellation comes too late to decide its outcome.
    pub(super) fn is_under_way(&self) -> bool {
        self.is_running || self.failure.is_some() || self.must_finish()
    }
}

impl CallWait {
    /// Whether it has been sent, and its callee is at work or can be repaired.
    pub(super) fn may_continue(&self) -> bool {
        self.sent.is_some() && (self.answered_at.is_none() || self.is_repairable())
    }

    pub(super) fn is_repairable(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.repairable.is_some())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workflow {
    /// Absent up to release 0.6.0.
    #[serde(default)]
    pub(super) format: u32,
    pub event_type: EventType,
    pub session: SessionId,
    /// Differs for each start and restart. Keys, ids and random numbers are hashes of it, and it is never shown.
    pub(super) secret: String,
    /// How many ids and positions have been given out.
    pub(super) ids: u64,
    /// A hash of the start message's identity.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) origin: String,
    /// See [`Start::payload_digest`](super::Start::payload_digest). Absent up to release 0.6.0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) start_digest: Option<i64>,
    /// A step's key derives from its name. Otherwise it derives from its position, because the workflow began with
    /// such keys, and providers may already have seen them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) has_named_keys: bool,
    /// The operations up to this one were opened before the upgrade, by a build that may have ordered sets differently.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) reordered_until: Option<OperationId>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) upgrade_hold: Option<UpgradeHold>,
    /// Its function may not draw random bytes. False if the journal began under release 0.6.0 or earlier, whose draws
    /// every later version must be able to repeat.
    #[serde(default, skip_serializing_if = "is_default")]
    pub restricts_random_bytes: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) read_settings: SettingsLog,
    /// The digest of the arguments that differ from the journal's, and that an operator has accepted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) accepted_arguments: Option<u64>,
    /// No signal of this workflow was also kept for another that had not started. False if that is unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_sole_recipient: bool,
    pub phase: Phase,
    /// `None` until it starts.
    pub version: Option<PinnedVersion>,
    pub started_at: Timestamp,
    /// When [`Self::overall_status`] last changed.
    #[serde(default)]
    pub status_since: Timestamp,
    /// The time that the function sees.
    pub clock: Timestamp,
    /// The time of the last step whose outcome the function has got.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) last_step_end: Timestamp,
    pub operations: BTreeMap<OperationId, OpenOperation>,
    /// The numbers of the kept signals. No range is empty.
    pub signals: BTreeMap<EventType, Range<u64>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) queues: BTreeMap<EventType, SignalQueue>,
    /// Input that was durable by this time precedes the valid wake.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) input_complete_until: Timestamp,
    /// Since when a due timer has waited for earlier input.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) awaits_input_since: Option<Timestamp>,
    pub cancellation: Option<Cancellation>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub unshielded: UnshieldedOperations,
    /// It had failed, so its cancellation goes before everything else on its agenda.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_interrupted: bool,
    /// The function fails or ends as soon as its running steps have ended. Their results are only stored.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_draining: bool,
    /// The function fails on the next outcome, so no try begins before it gets that.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_unwinding: bool,
    /// Its function has declared an undo.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) has_undos: bool,
    pub wake: Option<Wake>,
    pub status: Option<Document>,
    /// Why its wake has failed and awaits an operator.
    pub failure: Option<Failure>,
    /// The step whose error has caused that. It is not among the operations if the failed turn had only just opened it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_step: Option<String>,
    /// The signal that the error names, or else the last one that the function got.
    #[serde(default, skip_serializing_if = "is_default")]
    pub suspect_signal: Option<EventId>,
    /// The error as a calling workflow gets it, if the function itself has raised it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub raised_error: Option<Problem>,
    /// As in [`crate::run::TurnFailure`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) has_concluded: bool,
    /// The operations whose recorded failures a resubmission retracts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) failure_causes: Vec<OperationId>,
    /// What a resubmission accepts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) confirmation: Option<Confirmation>,
    /// It has ended as failed while no failed call was open, so its error quotes no callee that the journal lacks.
    /// False if that is unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ended_without_failed_call: bool,
    pub caller: Option<Caller>,
    /// Of the start message. Steps add none.
    pub hops: i64,
    pub correlation_id: Option<String>,
    /// What the endpoint's per-key limits found in the start message.
    pub limit_key: Option<String>,
    /// Its callers' sessions have their keys under [`super::keys::callees_of`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_linked_to_callers: bool,
    pub journal: Journal,
}

impl Workflow {
    pub(super) fn new(event_type: EventType, session: SessionId, secret: String, now: Timestamp) -> Self {
        Self {
            format: FORMAT,
            event_type,
            session,
            secret,
            ids: 0,
            origin: String::new(),
            start_digest: None,
            has_named_keys: true,
            restricts_random_bytes: true,
            read_settings: SettingsLog::default(),
            accepted_arguments: None,
            is_sole_recipient: true,
            reordered_until: None,
            upgrade_hold: None,
            phase: Phase::NotStarted,
            version: None,
            started_at: now,
            status_since: now,
            clock: now,
            last_step_end: Timestamp::default(),
            operations: BTreeMap::new(),
            signals: BTreeMap::new(),
            queues: BTreeMap::new(),
            input_complete_until: Timestamp::default(),
            awaits_input_since: None,
            cancellation: None,
            unshielded: UnshieldedOperations::default(),
            is_interrupted: false,
            is_draining: false,
            is_unwinding: false,
            has_undos: false,
            wake: None,
            status: None,
            failure: None,
            failed_step: None,
            suspect_signal: None,
            raised_error: None,
            has_concluded: false,
            failure_causes: Vec::new(),
            confirmation: None,
            ended_without_failed_call: false,
            caller: None,
            hops: 0,
            correlation_id: None,
            limit_key: None,
            is_linked_to_callers: false,
            journal: Journal::default(),
        }
    }

    /// Refuses a workflow that the upgrade has not converted, because a turn would apply the wrong rules to it.
    pub fn decode(value: &[u8]) -> Result<Self, serde_json::Error> {
        let workflow: Self = serde_json::from_slice(value)?;
        if workflow.format < FORMAT && is_unconverted(value) {
            return Err(serde_json::Error::custom("it has not been converted; stop all hosts and run `sprag upgrade`"));
        }
        Ok(Self { format: FORMAT, ..workflow })
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a record has only texts and numbers")
    }

    pub fn is_running(&self) -> bool {
        self.phase == Phase::Running
    }

    pub fn has_ended(&self) -> bool {
        !matches!(self.phase, Phase::NotStarted | Phase::Running)
    }

    /// Which of a message's type names is a signal of this running workflow.
    pub fn signal_in<'a>(&self, names: &'a [EventType]) -> Option<&'a EventType> {
        let version = self.version.as_ref().filter(|_| self.is_running())?;
        names.iter().find(|name| version.receives.contains(name))
    }

    pub fn carrier(&self) -> Option<&Carrier> {
        self.wake.as_ref()?.carrier.as_ref()
    }

    pub fn is_carried_by(&self, event_id: &EventId) -> bool {
        self.carrier().is_some_and(|carrier| carrier.event_id == *event_id)
    }

    pub fn is_woken_by(&self, event_id: &str) -> bool {
        self.wake.as_ref().is_some_and(|wake| wake.id.as_str() == event_id)
    }

    /// Identifies the answer that a host gives in place of a removed callee, which had the call's own token.
    pub(super) fn substitute_token(&self, call: &MessageId) -> String {
        format!("s{}", &derived(&["substitute", &self.secret, call.as_str()]).as_str()[..24])
    }

    /// The open call that the event answers.
    pub fn call_answered_by(&self, event_id: &str) -> Option<OperationId> {
        let token = event_id.split('-').nth(2)?;
        let call = control::call_id(token);
        let is_answered = |operation: &OpenOperation| match &operation.wait {
            Wait::Call(CallWait { sent: Some(sent), .. }) => {
                sent.id == call || (token.starts_with('s') && self.substitute_token(&sent.id) == token)
            }
            _ => false,
        };
        self.operations.iter().find(|(_, operation)| is_answered(operation)).map(|(id, _)| *id)
    }

    /// The names of the operations that the function waits for.
    pub fn waiting_for(&self) -> Vec<String> {
        self.current_operations().map(|operation| operation.name.clone()).collect()
    }

    /// The steps, sleeps, receives and calls that have yet to end.
    pub fn current_operations(&self) -> impl Iterator<Item = &OpenOperation> {
        self.awaited().filter(|it| !it.is_committed_step() && !matches!(it.wait, Wait::Scope(_)))
    }

    /// The open operations, without those that the function has abandoned and that do not hold it up.
    pub fn awaited(&self) -> impl Iterator<Item = &OpenOperation> {
        let must_finish = |wait: &Wait| matches!(wait, Wait::Step(step) if step.must_finish());
        self.operations.values().filter(move |it| !it.is_abandoned() || it.holds_function() || must_finish(&it.wait))
    }

    /// The address of the workflow that has called this one.
    pub fn return_address(&self) -> Option<&ReturnAddress> {
        self.caller.as_ref()?.record.return_to.as_deref()
    }

    /// The keys of the answers that the function has not received yet.
    pub fn answer_keys(&self) -> Vec<String> {
        let has_reply = |wait: &Wait| matches!(wait, Wait::Call(CallWait { answered_at: Some(_), failure: None, .. }));
        let answered = self.operations.iter().filter(|(_, operation)| has_reply(&operation.wait));
        answered.map(|(id, _)| self.data_keys().answer(*id)).collect()
    }

    /// Whether resubmitting this failed workflow could send a call again, or reopen another operation that has ended.
    /// Nothing is known about one that the upgrade has held.
    pub fn may_repeat_operation(&self) -> bool {
        self.has_failed_call() || self.upgrade_hold.is_some() || !self.failure_causes.is_empty()
    }

    /// Whether the function waits for a call that has failed. A resubmission may send that call again.
    pub fn has_failed_call(&self) -> bool {
        let has_failed = |call: &CallWait| call.failure.is_some() && !call.is_abandoned;
        self.operations.values().any(|operation| matches!(&operation.wait, Wait::Call(call) if has_failed(call)))
    }

    /// The number of a step's next try, from 1.
    pub fn next_try(&self, id: OperationId) -> u32 {
        self.retry_of(id).map_or(1, |retry| retry.tries.saturating_add(1))
    }

    /// `None` unless the operation is a step whose last try has failed.
    pub fn next_try_at(&self, id: OperationId) -> Option<Timestamp> {
        Some(self.retry_of(id)?.next_try_at)
    }

    fn retry_of(&self, id: OperationId) -> Option<&StepRetry> {
        match &self.operations.get(&id)?.wait {
            Wait::Step(step) => step.retry.as_ref(),
            _ => None,
        }
    }

    /// Determines the function's random numbers outside steps.
    pub fn random_seed(&self) -> [u8; 32] {
        Digest::of(format!("random {}", self.secret).as_bytes()).0
    }

    /// The prefix of the keys of the journal's parts.
    pub fn journal_prefix(&self) -> String {
        self.data_keys().journal_prefix()
    }

    pub fn journal_key(&self, part: u32) -> String {
        self.data_keys().journal(part)
    }

    pub(super) fn data_keys(&self) -> DataKeys {
        DataKeys::new(&self.session, &self.event_type)
    }

    /// A new hash that no sender can predict. With the time, because an expired workflow may have had the same secret.
    pub(super) fn next_id(&mut self) -> String {
        let number = self.next_position().to_string();
        derived(&["id", &self.secret, &self.started_at.0.to_string(), &number]).as_str()[..24].to_owned()
    }

    pub(super) fn next_position(&mut self) -> u64 {
        self.ids += 1;
        self.ids
    }

    pub(super) fn pending_cancellation(&self) -> Option<&Cancellation> {
        self.cancellation.as_ref().filter(|cancellation| !cancellation.is_raised)
    }
}

/// A workflow's record as it was read. Every change is conditional on that read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredWorkflow {
    pub key: String,
    pub workflow: Option<Workflow>,
    pub version: Version,
    /// The queue or subscription that its endpoint reads.
    pub source: EntityName,
    /// How long the endpoint keeps ended workflows and answers.
    pub retention: Duration,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
