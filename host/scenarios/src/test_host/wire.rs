//! The protocol between a `TestHost` and the server.
//!
//! The server begins with a [`Greeting`]. The client then sends one [`Request`] at a time. It answers each
//! [`Output::Run`] with a [`Reply`] and each [`Output::Call`] with a [`CallReply`], until a report or an error ends the
//! request. Variants are `{ "tag", "val" }` and fields are in camel case, as in the contract's JavaScript bindings.
//! Bytes are lists of numbers, and times are milliseconds since 1970.

use std::{path::PathBuf, time::Duration};

use serde::{Deserialize, Serialize};
use sprag_core::{
    ids::{EventType, SessionId},
    message::{self, Body, Value},
    outcome::Failure,
    run::End,
    workflow::{self, OperationId, Phase, Problem, Workflow},
};

use super::requests::{Document, FunctionRequest};
use crate::Warnings;

/// A client refuses a server with another number. Raise it with every incompatible change of a released protocol.
pub(super) const PROTOCOL: u32 = 1;

/// The session of the messages that a test delivers without one.
pub(super) const NO_SESSION: &str = "sprag-test-host";
/// The property that has a message's [`Message::number`].
pub(super) const NUMBER: &str = "test-message";

#[derive(Serialize)]
pub(super) struct Greeting {
    pub protocol: u32,
    pub version: &'static str,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Request {
    /// The first request with an id creates that host.
    pub host: u64,
    /// A new host begins as a copy of this one.
    pub copy_of: Option<u64>,
    pub dropped_hosts: Vec<u64>,
    pub now: i64,
    pub handler: Declarations,
    pub options: Options,
    pub action: Action,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Declarations {
    pub event_types: Vec<EventType>,
    /// Each workflow's type, with those of its signals.
    pub workflows: Vec<(EventType, Vec<EventType>)>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Options {
    /// A call to this queue reaches the handler instead of the stub.
    pub endpoint: String,
    /// `None` allows all.
    pub destinations: Option<Vec<String>>,
    pub crash_steps: bool,
    /// `limits.body`
    pub body_limit: usize,
}

#[derive(Deserialize)]
#[serde(tag = "tag", content = "val", rename_all = "kebab-case")]
pub(super) enum Action {
    Deliver(Message),
    /// Processes everything that is due.
    Wake,
    Answer {
        call: usize,
        answer: Answer,
    },
    /// Continues the failed workflows with these numbers.
    Resubmit(Vec<usize>),
    /// Runs a scenario file on the client's handler, as the SDKs' own tests do.
    Scenario {
        file: PathBuf,
        config: PathBuf,
    },
}

#[derive(Serialize)]
#[serde(tag = "tag", content = "val", rename_all = "kebab-case")]
pub(super) enum Output<'a> {
    Run(&'a Run),
    Call(Call),
    Report(Report),
    Error(String),
}

/// One call of `handle`.
#[derive(Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Run {
    pub task: Task,
    pub at: i64,
    /// Its log lines are not shown again.
    pub is_replay: bool,
    /// For `get-progress`. Empty for a workflow's function, which cannot call that.
    pub workflows: Vec<Progress>,
}

#[derive(Clone, Serialize)]
#[serde(tag = "tag", content = "val", rename_all = "kebab-case", rename_all_fields = "camelCase")]
pub(super) enum Task {
    /// Replaces the client's instance.
    Start {
        message: Message,
        seed: String,
    },
    Resume {
        id: OperationId,
        outcome: Outcome,
        error_data: Option<String>,
    },
    /// The client commits the effects if the step returns, unless it `crashes`.
    RunStep {
        id: OperationId,
        key: String,
        name: String,
        attempt: u32,
        workflow: Option<usize>,
        crashes: bool,
        /// For `get-undo`.
        undo: Option<UndoTry>,
    },
    /// A message for a plain handler.
    Handle {
        message: Message,
        attempt: u32,
        delivery_count: u32,
    },
}

#[derive(Clone, Serialize)]
pub(super) struct UndoTry {
    pub value: Option<Document>,
}

#[derive(Clone, Serialize)]
#[serde(tag = "tag", content = "val", rename_all = "kebab-case")]
pub(super) enum Outcome {
    Returned(Option<Document>),
    Received(Message),
    Elapsed,
    Failed(Failure),
    Cancelled(String),
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Reply {
    pub result: RunResult,
    /// `handle` has returned this failure. Otherwise the client has imposed it, as for an exceeded limit.
    pub is_raised: bool,
    /// As passed to `add-request` and `add-note`.
    #[serde(default)]
    pub added_requests: Vec<FunctionRequest>,
    /// As passed to `submit`.
    pub requests: Option<Vec<FunctionRequest>>,
    /// As passed to `set-step-result`.
    pub value: Option<Document>,
    /// As passed to `describe-error`.
    pub error: Option<ErrorDetails>,
    /// As passed to `report-causes`.
    #[serde(default)]
    pub causes: Vec<OperationId>,
    pub effects: Effects,
}

#[derive(Default, Deserialize)]
pub(super) struct ErrorDetails {
    pub data: Option<String>,
    pub signal: Option<OperationId>,
}

/// A scenario compares these with its expectations. A host needs only a callee's reply.
#[derive(Default, Deserialize)]
pub(super) struct Effects {
    /// Each message with its entity.
    pub published: Vec<(String, Message)>,
    pub writes: Vec<(String, Option<Vec<u8>>)>,
    /// The method and URL of each request.
    pub requests: Vec<(String, String)>,
    pub statements: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(tag = "tag", content = "val", rename_all = "kebab-case", rename_all_fields = "camelCase")]
pub(super) enum RunResult {
    #[default]
    Done,
    Discard(String),
    Handoff {
        reason: String,
        external_id: Option<String>,
    },
    Transient {
        text: String,
        retry_after: Option<u64>,
    },
    Failed {
        kind: String,
        text: String,
        retry_after: Option<u64>,
    },
    DeadLetter {
        reason: String,
        text: String,
    },
}

impl From<RunResult> for End {
    fn from(result: RunResult) -> Self {
        match result {
            RunResult::Done => Self::Done,
            RunResult::Discard(reason) => Self::Discard { reason },
            RunResult::Handoff { reason, external_id } => Self::Handoff { reason, external_id, expected_by: None },
            RunResult::Transient { text, retry_after } => {
                Self::Transient { text, retry_after: retry_after.map(Duration::from_millis) }
            }
            RunResult::Failed { kind, text, retry_after } => {
                Self::Failed { failure: Failure { kind, text }, retry_after: retry_after.map(Duration::from_millis) }
            }
            RunResult::DeadLetter { reason, text } => Self::DeadLetter { reason, text },
        }
    }
}

impl From<End> for RunResult {
    fn from(end: End) -> Self {
        let millis = |delay: Duration| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        match end {
            End::Done => Self::Done,
            End::Discard { reason } => Self::Discard(reason),
            End::Handoff { reason, external_id, .. } => Self::Handoff { reason, external_id },
            End::Transient { text, retry_after } => Self::Transient { text, retry_after: retry_after.map(millis) },
            End::Failed { failure: Failure { kind, text }, retry_after } => {
                Self::Failed { kind, text, retry_after: retry_after.map(millis) }
            }
            End::DeadLetter { reason, text } => Self::DeadLetter { reason, text },
        }
    }
}

/// A call to the test's stub. A host numbers its calls from 0.
#[derive(Serialize)]
pub(super) struct Call {
    pub workflow: Option<usize>,
    pub entity: String,
    pub message: Message,
}

#[derive(Deserialize)]
pub(super) struct CallReply {
    /// `None` leaves the call open.
    pub answer: Option<Answer>,
}

#[derive(Deserialize)]
#[serde(tag = "tag", content = "val", rename_all = "kebab-case")]
pub(super) enum Answer {
    Returned(Option<Document>),
    Failed(Problem),
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    /// Of the delivered message itself.
    pub result: RunResult,
    /// Of the first function that has failed or has rejected a signal.
    pub failure: Option<RunResult>,
    /// Whether the worker has run anything.
    pub has_run: bool,
    /// When to send [`Action::Wake`].
    pub wake_at: Option<i64>,
    pub workflows: Vec<Progress>,
    pub cancelled_calls: Vec<usize>,
    pub dead_signals: Vec<DeadSignal>,
    #[serde(skip_serializing_if = "Warnings::is_empty")]
    pub warnings: Warnings,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DeadSignal {
    /// `None` if the workflow has not started.
    pub workflow: Option<usize>,
    pub workflow_type: EventType,
    pub message: Message,
    pub reason: String,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Message {
    /// Of a message that the test has delivered. The client keeps its ids, properties and metadata under this number.
    pub number: Option<i64>,
    pub message_id: Option<String>,
    pub event_type: EventType,
    pub session_id: Option<String>,
    pub content_type: Option<String>,
    pub reply_to: Option<String>,
    pub reply_to_session_id: Option<String>,
    pub body: Vec<u8>,
}

impl Message {
    pub(super) fn new(message: &message::Message, event_type: EventType) -> Self {
        Self {
            number: message.property(NUMBER).and_then(Value::as_i64),
            message_id: message.message_id.as_ref().map(ToString::to_string),
            event_type,
            session_id: message.session_id.as_ref().and_then(shown_session),
            content_type: message.content_type.as_deref().map(str::to_owned),
            reply_to: message.reply_to.as_deref().map(str::to_owned),
            reply_to_session_id: message.reply_to_session_id.as_deref().map(str::to_owned),
            body: if let Body::Data(bytes) = &message.body { bytes.to_vec() } else { Vec::new() },
        }
    }

    pub(super) fn into_engine_message(self, id: String) -> message::Message {
        let mut message = message::Message {
            message_id: Some(id.into()),
            session_id: Some(self.session_id.as_deref().unwrap_or(NO_SESSION).into()),
            subject: Some(self.event_type.as_str().into()),
            content_type: self.content_type.map(Into::into),
            reply_to: self.reply_to.map(Into::into),
            reply_to_session_id: self.reply_to_session_id.map(Into::into),
            body: Body::Data(self.body.into()),
            ..message::Message::default()
        };
        message.set_event_type(self.event_type.as_str());
        if let Some(number) = self.number {
            message.set_property(NUMBER, Value::Long(number));
        }
        message
    }
}

fn shown_session(session: &SessionId) -> Option<String> {
    Some(session.to_string()).filter(|session| session != NO_SESSION)
}

/// The contract's `progress`, and the workflow that it belongs to.
#[derive(Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Progress {
    /// A host numbers its workflows from 0, in the order of their starts.
    number: usize,
    event_type: EventType,
    session_id: Option<String>,
    phase: &'static str,
    status: Option<Document>,
    output: Option<Document>,
    problem: Option<Failure>,
    waiting_for: Vec<String>,
    can_resubmit: bool,
}

impl Progress {
    /// `None` for a workflow that has not started.
    pub(super) fn new(workflow: &Workflow, number: usize) -> Option<Self> {
        let (phase, output, problem) = match (&workflow.phase, &workflow.failure) {
            (Phase::NotStarted, _) => return None,
            (Phase::Running, None) => ("running", None, None),
            (Phase::Running, Some(failure)) | (Phase::Failed(failure), _) => ("failed", None, Some(failure.clone())),
            (Phase::Completed(output), _) => ("completed", output.clone(), None),
            (Phase::Cancelled(reason), _) => {
                ("cancelled", None, Some(Failure::new(workflow::kind::CANCELLED, reason.clone())))
            }
        };
        Some(Self {
            number,
            event_type: workflow.event_type.clone(),
            session_id: shown_session(&workflow.session),
            phase,
            status: workflow.status.clone().map(Into::into),
            output: output.map(Into::into),
            problem,
            waiting_for: workflow.waiting_for(),
            can_resubmit: workflow.is_running() && workflow.failure.is_some(),
        })
    }
}
