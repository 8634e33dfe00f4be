//! What a workflow's function and the host tell each other. These mirror the `workflow` interface of the contract.

use std::{collections::BTreeSet, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::{
    ids::{Digest, EventId, EventType, MessageId, SessionId},
    problem::Problem,
    time::Timestamp,
};

/// The type of the message that cancels a session's workflows.
pub const CANCEL_TYPE: &str = "sprag.CancelWorkflow";

/// Failure kinds that the host gives to workflows and their operations.
pub mod kind {
    /// A step was still failing at the end of its `giveUpAfter`, or at its last attempt.
    pub const GAVE_UP: &str = "gave-up";
    /// A step has failed several times, and is still being tried. Only operators see this kind.
    pub const STEP_FAILING: &str = "step-failing";
    pub const CANCELLED: &str = "cancelled";
    /// The function used state, SQL, HTTP or another effect outside a step.
    pub const NEEDS_STEP: &str = "needs-step";
    /// The function did not repeat what its journal has recorded.
    pub const NONDETERMINISTIC: &str = "nondeterministic";
    /// A value that the function has read has changed, so the journal's steps may stand for other work.
    pub const ENVIRONMENT_CHANGED: &str = "environment-changed";
    /// The function gave a command that cannot be followed.
    pub const INVALID: &str = "workflow-invalid";
    pub const LIMIT: &str = "workflow-limit";
    /// The workflow has ended, or has never started, without receiving a signal.
    pub const NOT_RECEIVED: &str = "not-received";
    /// A start message has met a workflow that earlier messages may be about to end.
    pub const STILL_RUNNING: &str = "still-running";
    /// An operator has taken a signal out of a failed workflow.
    pub const DROPPED: &str = "dropped";
    /// An operator's change to a signal, or request to repeat a step, cannot be applied.
    pub const REPAIR_REFUSED: &str = "repair-refused";
    /// A call has no destination, or several.
    pub const CALL_REFUSED: &str = "call-refused";
    /// The endpoint cannot run workflows, or the workflow's stored version or data cannot be loaded.
    pub const UNAVAILABLE: &str = "workflow-unavailable";
}

/// The function numbers its operations and scopes from 1.
pub type OperationId = u32;

/// The outermost scope. The function closes it without having opened it.
pub const WORKFLOW_SCOPE: OperationId = 0;

/// An undo has the id of its operation with this bit set. Journals store these ids.
const UNDO_BIT: OperationId = 1 << 30;

pub fn undo_id(operation: OperationId) -> OperationId {
    operation | UNDO_BIT
}

/// The operation that this one undoes. `None` unless it is an undo.
pub fn undone_id(id: OperationId) -> Option<OperationId> {
    (id & UNDO_BIT != 0).then_some(id & !UNDO_BIT)
}

/// Where an operation or a scope belongs. This is a stored format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    pub scope: OperationId,
    /// The cancellation of that scope does not reach it.
    pub is_shielded: bool,
}

/// A workflow that a handler declares.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// The type of the message that starts it.
    pub event_type: EventType,
    /// The types of its signals.
    pub receives: Vec<EventType>,
}

/// Bytes within JSON: a string if they are UTF-8, and Base64 otherwise.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Blob(pub Bytes);

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum BlobForm<T> {
    Text(T),
    Binary { base64: String },
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let form = match std::str::from_utf8(&self.0) {
            // JSON needs six bytes for a control character.
            Ok(text) if !text.contains('\0') => BlobForm::Text(text),
            _ => BlobForm::Binary { base64: STANDARD.encode(&self.0) },
        };
        form.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = match BlobForm::<String>::deserialize(deserializer)? {
            BlobForm::Text(text) => text.into_bytes(),
            BlobForm::Binary { base64 } => STANDARD.decode(base64).map_err(D::Error::custom)?,
        };
        Ok(Self(bytes.into()))
    }
}

/// The content of a result, a status or a call.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Document {
    pub content_type: Option<String>,
    pub body: Blob,
}

/// A try that has not ended. Hosts exchange this as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningStep {
    pub workflow: EventType,
    pub id: OperationId,
    /// As the function has given it.
    pub name: String,
    /// From 1.
    pub attempt: u32,
    /// Its last report.
    pub progress: Option<Document>,
}

/// A start message or a signal. `header` and `body` are in the store's encoding of messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredMessage {
    /// The name under which the workflow takes the message.
    pub event_type: EventType,
    pub event_id: EventId,
    pub message_id: Option<MessageId>,
    pub enqueued_at: Timestamp,
    pub header: Blob,
    pub body: Blob,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    pub entity: String,
    pub event_type: EventType,
    /// `None`: the workflow's own.
    pub session: Option<SessionId>,
    pub input: Option<Document>,
    pub is_cancellable: bool,
    /// A digest that replays compare.
    pub arguments: Option<String>,
}

/// The journal omits these, so a new version changes them also for a step that is open.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StepLimits {
    /// Of each try. `None`: the host's default.
    pub timeout: Option<Duration>,
    pub max_attempts: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// `arguments` is a digest.
    Step {
        name: String,
        give_up_after: Option<Duration>,
        is_cancellable: bool,
        arguments: Option<String>,
        limits: StepLimits,
    },
    Sleep(Duration),
    /// `key` has the members that a signal's payload must have.
    Receive {
        event_types: Vec<EventType>,
        timeout: Option<Duration>,
        key: Option<serde_json::Value>,
    },
    Call(Call),
    Scope {
        timeout: Option<Duration>,
    },
}

impl Operation {
    /// How operators see the operation. Journals store this text and replays compare it: do not reword it.
    pub fn name(&self) -> String {
        match self {
            Self::Step { name, .. } => format!("step {name}"),
            Self::Sleep(_) => "sleep".to_owned(),
            Self::Receive { event_types, .. } => {
                let names: Vec<&str> = event_types.iter().map(EventType::as_str).collect();
                format!("receive {}", names.join(" or "))
            }
            Self::Call(call) => format!("call {} at {}", call.event_type, call.entity),
            Self::Scope { .. } => "scope".to_owned(),
        }
    }

    /// A digest of what replays compare besides the name.
    pub(super) fn arguments(&self) -> Option<String> {
        match self {
            Self::Step { arguments, .. } | Self::Call(Call { arguments, .. }) => arguments.clone(),
            Self::Receive { key: Some(key), .. } => {
                let mut key = key.clone();
                key.sort_all_objects();
                Some(Self::digest_arguments(key.to_string().as_bytes()))
            }
            _ => None,
        }
    }

    pub fn digest_arguments(bytes: &[u8]) -> String {
        HEXLOWER.encode(&Digest::of(bytes).0[..12])
    }

    pub(super) fn has_effects(&self) -> bool {
        matches!(self, Self::Step { .. } | Self::Call(_))
    }

    /// After how long a sleep or a receive ends by itself.
    pub(super) fn timeout(&self) -> Option<Duration> {
        match self {
            Self::Sleep(delay) => Some(*delay),
            Self::Receive { timeout, .. } | Self::Scope { timeout } => *timeout,
            Self::Step { .. } | Self::Call(_) => None,
        }
    }

    pub(super) fn is_cancellable(&self) -> bool {
        match self {
            Self::Step { is_cancellable, .. } | Self::Call(Call { is_cancellable, .. }) => *is_cancellable,
            Self::Sleep(_) | Self::Receive { .. } | Self::Scope { .. } => true,
        }
    }
}

/// What a function or a step says about an error that it raises.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ErrorDetails {
    pub data: Option<String>,
    /// The receive whose signal has caused it.
    pub signal: Option<OperationId>,
    /// The operations whose failures it is or wraps.
    pub causes: BTreeSet<OperationId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ending {
    Returned(Option<Document>),
    Discarded(String),
    Cancelled,
    Restarted(Option<Document>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    Open(OperationId, Operation),
    /// The function has dropped the operation.
    Abandon(OperationId),
    /// Follows each opening.
    Join(OperationId, Membership),
    /// The scope's body has ended. `has_failed`: with an error other than a cancellation.
    Close {
        id: OperationId,
        has_failed: bool,
    },
    Cancel(OperationId),
    /// The step or call has an undo. It follows that operation's `Join`.
    DeclareUndo(OperationId),
    /// The scope ends with an error, which can be a cancellation. It precedes the scope's outcome.
    UndoScope(OperationId),
    /// What has succeeded in the scope so far is final.
    DropUndos(OperationId),
    /// The scope's body has opened an operation, in any scope.
    NoteBody(OperationId),
    SetStatus(Option<Document>),
    End(Ending),
}

impl Command {
    /// Whether replays compare it. A function that gives no such command has not acted on its last outcome.
    pub(super) fn is_action(&self) -> bool {
        matches!(self, Self::Open(..) | Self::Abandon(_) | Self::End(_))
    }

    /// The name and the size of its document, if `limits.body` applies to that.
    pub fn limited_body(&self) -> Option<(&'static str, usize)> {
        let (subject, document) = match self {
            Self::Open(_, Operation::Call(call)) => ("the input of a call", &call.input),
            Self::End(Ending::Returned(output)) => ("the workflow's result", output),
            Self::End(Ending::Restarted(input)) => ("the input of the restart", input),
            _ => return None,
        };
        Some((subject, document.as_ref()?.body.0.len()))
    }
}

/// How an operation ended. `M` is the form of a signal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Resolution<M = StoredMessage> {
    Returned(Option<Document>),
    Received(M),
    Elapsed,
    Failed(Problem),
    Cancelled(String),
}

impl Resolution {
    /// The same resolution, with its signal in another form.
    pub fn convert<M, E>(&self, convert: impl FnOnce(&StoredMessage) -> Result<M, E>) -> Result<Resolution<M>, E> {
        Ok(match self {
            Self::Returned(value) => Resolution::Returned(value.clone()),
            Self::Received(signal) => Resolution::Received(convert(signal)?),
            Self::Elapsed => Resolution::Elapsed,
            Self::Failed(failure) => Resolution::Failed(failure.clone()),
            Self::Cancelled(reason) => Resolution::Cancelled(reason.clone()),
        })
    }
}
