//! What a [`TurnRun`](super::TurnRun) and the worker tell each other.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;

use crate::{
    ids::{EntityName, EventId, EventType},
    message::Message,
    outcome::{self, Failure},
    problem::Problem,
    run::{Confirmation, End, TurnFailure, Version},
    seal::Seal,
    time::Timestamp,
    workflow::{
        agenda::Due,
        control::Control,
        history::History,
        journal::Entry,
        mailbox::{KeptSignal, SignalSlot},
        protocol::{Call, Command, Document, ErrorDetails, OperationId, Resolution, StoredMessage, kind},
        record::{PinnedVersion, Workflow},
    },
};

/// The kinds that the SDKs give to errors which the author has not raised on purpose.
const ACCIDENTAL: [&str; 8] = [
    "exception",
    "error",
    "json",
    outcome::kind::BAD_BODY,
    outcome::kind::BAD_RESULT,
    outcome::kind::COMPONENT_ERROR,
    kind::INVALID,
    kind::NEEDS_STEP,
];

/// What began the turn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trigger {
    Start,
    Wake,
    /// An operator has resubmitted the wake, or that of the calling workflow.
    Resubmission(Option<Repair>),
}

/// An operator's change to the journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Repair {
    Signal {
        /// `None`: the workflow's suspect signal.
        event_id: Option<EventId>,
        /// `None` drops the signal.
        payload: Option<Document>,
    },
    /// The failed operations to try again, by their names or their numbers in the timeline.
    Steps(Vec<String>),
}

/// Facts and conversions that need no I/O.
pub trait TurnContext {
    fn seal(&self) -> &Seal;
    /// Whether the function's instance is alive, and would continue exactly as a replay would.
    fn can_continue(&self) -> bool;
    /// Whether the turn may [save](Action::Save), and continue with further steps.
    fn may_save(&self) -> bool;
    /// Whether that save can wait until the next try needs it, so that steps without outside effects share a commit.
    fn may_run_ahead(&self) -> bool;
    /// Whether further tries may begin that outlive this turn.
    fn may_overlap(&self) -> bool;
    /// A running step whose try has returned without effects, if the commit has room for its result.
    fn ready_result(&self) -> Option<OperationId>;
    /// Whether another workflow of the session has started. Only asked for one that has not.
    fn has_started(&self, workflow: &EventType) -> bool;
    fn decode(&self, stored: &StoredMessage) -> Result<Message, Failure>;
    /// The body without its envelope.
    fn payload(&self, stored: &StoredMessage) -> Result<Bytes, Failure>;
    /// The same message with another body, and a mark that says that it has no envelope.
    fn with_payload(&self, stored: &StoredMessage, payload: Document, mark: &Control)
    -> Result<StoredMessage, Failure>;
}

#[derive(Debug, Clone)]
pub enum Action {
    /// Bring an instance to the end of the journal. The first such action also chooses the version.
    Replay,
    Resume {
        id: OperationId,
        at: Timestamp,
        resolution: Resolution,
    },
    TryStep(StepTicket),
    /// Commit the changes so far without settling the message, unless the turn has to end. These steps begin next.
    Save(Vec<OperationId>),
    /// Start those of the tries that are not in flight, and wait until one ends. The others continue after the turn.
    AwaitSteps(RunningSteps),
    ReadSignal(SignalSlot),
    ReadAnswer {
        key: String,
    },
    /// Read the part of the journal that has this position.
    ReadJournal {
        position: u64,
    },
    /// Find out whether input that was durable by this time has yet to be delivered.
    CheckInput {
        until: Timestamp,
    },
    RouteCalls(Vec<(OperationId, Call)>),
    /// Replay a changed journal on another instance. `replacement` is an entry with its position.
    Trial {
        workflow: Box<Workflow>,
        replacement: Option<(u64, Entry)>,
    },
    Commit,
    /// Commit nothing, and end the delivery with this error.
    Fail(FunctionError, TurnFailure),
}

/// The result of the [`Action`] in the same place of its list.
#[derive(Debug, Clone)]
pub enum Event {
    Replayed(Box<Replayed>),
    Responded(Result<Vec<Command>, FunctionError>),
    /// It has its ticket, so the run needs no notion of a current try.
    Tried {
        ticket: StepTicket,
        began: Timestamp,
        ended: Timestamp,
        result: TryResult,
    },
    /// The record's new version. `None`: the turn has to end instead.
    Saved(Option<Version>),
    /// No try had ended by this time.
    StillRunning(Timestamp),
    SignalRead(SignalSlot, KeptSignal),
    AnswerRead(Option<Document>),
    JournalRead(JournalPart),
    InputChecked(InputBacklog),
    /// The queue or subscription of each call, or why it cannot be sent.
    CallsRouted(BTreeMap<OperationId, Result<EntityName, String>>),
    TrialEnded(Trial),
}

#[derive(Debug, Clone)]
pub struct Replayed {
    pub version: PinnedVersion,
    pub history: History,
    /// The function's response to the last entry, if the journal does not have it yet.
    pub unrecorded: Option<Result<Vec<Command>, FunctionError>>,
}

/// Everything that identifies one try of one step.
#[derive(Debug, Clone)]
pub struct StepTicket {
    pub due: Due,
    /// Such as `step pay`.
    pub name: String,
    /// From 1.
    pub number: u32,
    pub key: String,
    /// Determines the ids of its published messages.
    pub seed: String,
    /// The turn has uncommitted changes, which it has to save before the try's first outside effect.
    pub is_ahead: bool,
    /// `None`: the default.
    pub timeout: Option<Duration>,
}

#[derive(Debug, Clone)]
pub struct RunningSteps {
    pub tickets: Vec<StepTicket>,
    /// The wait ends at this time, when something else is due.
    pub until: Option<Timestamp>,
    /// It also ends when the session has a message.
    pub awaits_messages: bool,
}

#[derive(Debug, Clone)]
pub enum TryResult {
    Returned(Option<Document>),
    Failed(Problem),
    Error {
        text: String,
        retry_after: Option<Duration>,
    },
    /// It does not count: the turn had to end instead of saving, or a forced cancellation has aborted it.
    Discarded,
}

/// The function has failed, trapped or timed out. Its instance cannot be continued.
#[derive(Debug, Clone)]
pub struct FunctionError {
    pub end: End,
    pub log_tail: Option<String>,
    /// Set if the function itself has raised the error.
    pub raised: Option<ErrorDetails>,
    /// Set if the host has stopped the function until an operator accepts this.
    pub confirmation: Option<Confirmation>,
}

impl From<Failure> for FunctionError {
    fn from(failure: Failure) -> Self {
        End::Failed { failure, retry_after: None }.into()
    }
}

impl From<End> for FunctionError {
    fn from(end: End) -> Self {
        Self { end, log_tail: None, raised: None, confirmation: None }
    }
}

impl FunctionError {
    pub(super) fn unconfirmed(confirmation: Confirmation, kind: &str, text: String) -> Self {
        Self { confirmation: Some(confirmation), ..Failure::new(kind, text).into() }
    }

    /// `None` if it is transient.
    pub fn failure(&self) -> Option<Failure> {
        match &self.end {
            End::Failed { failure, .. } => Some(failure.clone()),
            End::DeadLetter { reason, text } => Some(Failure::new(reason, text)),
            _ => None,
        }
    }

    /// Whether the function has raised this operation's failure, directly or as a cause of its error.
    pub(super) fn is_caused_by(&self, id: OperationId) -> bool {
        self.raised.as_ref().is_some_and(|raised| raised.causes.contains(&id))
    }

    pub(super) fn is_deliberate(&self) -> bool {
        self.raised.is_some() && self.failure().is_some_and(|failure| !ACCIDENTAL.contains(&failure.kind.as_str()))
    }
}

#[derive(Debug, Clone)]
pub struct JournalPart {
    /// `None` for the tail.
    pub number: Option<u32>,
    pub entries: Vec<Entry>,
    /// Of the requested entry.
    pub index: usize,
}

/// Where a session's input is that was durable by a certain time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InputBacklog {
    /// All of it has been delivered.
    None,
    /// Some may be in the session's queue, behind the wake.
    Queued,
    /// Some may not have reached that queue.
    Upstream,
}

#[derive(Debug, Clone)]
pub enum Trial {
    Differs,
    Fits {
        history: Box<History>,
        /// As in [`Replayed`].
        unrecorded: Option<Result<Vec<Command>, FunctionError>>,
    },
}
