//! The contract's `request` as JSON, and its conversion to the core's commands.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sprag_core::{
    ids::{EventType, SessionId},
    outcome::Failure,
    workflow::{self, Blob, Call, Command, Membership, OperationId, StepLimits, kind},
};

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Document {
    pub content_type: Option<String>,
    pub body: Vec<u8>,
}

impl From<Document> for workflow::Document {
    fn from(document: Document) -> Self {
        Self { content_type: document.content_type, body: Blob(document.body.into()) }
    }
}

impl From<workflow::Document> for Document {
    fn from(document: workflow::Document) -> Self {
        Self { content_type: document.content_type, body: document.body.0.into() }
    }
}

#[derive(Deserialize)]
#[serde(tag = "tag", content = "val", rename_all = "kebab-case")]
pub(super) enum FunctionRequest {
    Open(Opening),
    OpenScope {
        member: Member,
        timeout: Option<u64>,
    },
    CloseScope {
        id: OperationId,
        failed: bool,
    },
    Cancel(OperationId),
    Drop(OperationId),
    SetStatus(Option<Document>),
    End(Ending),
    /// As passed to `add-note`.
    Note {
        id: OperationId,
        note: Note,
    },
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Note {
    HasUndo,
    ScopeFailed,
    DropUndos,
    BodyHasOpened,
    WaitEnded,
}

impl FunctionRequest {
    /// Only the ledger needs to know that.
    pub(super) fn ends_wait(&self) -> bool {
        matches!(self, Self::Note { note: Note::WaitEnded, .. })
    }
}

#[derive(Deserialize)]
pub(super) struct Opening {
    member: Member,
    operation: Operation,
    arguments: Option<Vec<u8>>,
    key: Option<String>,
    limits: Option<Limits>,
}

#[derive(Clone, Copy, Deserialize)]
pub(super) struct Member {
    id: OperationId,
    scope: OperationId,
    cancellable: bool,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Limits {
    timeout: Option<u64>,
    max_attempts: Option<u32>,
}

#[derive(Deserialize)]
#[serde(tag = "tag", content = "val", rename_all = "kebab-case", rename_all_fields = "camelCase")]
enum Operation {
    Step { name: String, give_up_after: Option<u64> },
    Sleep(u64),
    Receive { event_types: Vec<EventType>, timeout: Option<u64> },
    Call { entity: String, event_type: EventType, session_id: Option<SessionId>, input: Option<Document> },
}

#[derive(Deserialize)]
#[serde(tag = "tag", content = "val", rename_all = "kebab-case")]
pub(super) enum Ending {
    Returned(Option<Document>),
    Discarded(String),
    Cancelled,
    Restarted(Option<Document>),
}

pub(super) fn to_commands(requests: Vec<FunctionRequest>) -> Result<Vec<Command>, Failure> {
    let mut commands = Vec::new();
    for request in requests {
        match request {
            FunctionRequest::Open(opening) => commands.extend(open(opening.member, to_operation(opening)?)),
            FunctionRequest::OpenScope { member, timeout } => {
                commands.extend(open(member, workflow::Operation::Scope { timeout: to_delay(timeout) }));
            }
            FunctionRequest::CloseScope { id, failed } => commands.push(Command::Close { id, has_failed: failed }),
            FunctionRequest::Cancel(id) => commands.push(Command::Cancel(id)),
            FunctionRequest::Drop(id) => commands.push(Command::Abandon(id)),
            FunctionRequest::SetStatus(status) => commands.push(Command::SetStatus(status.map(Into::into))),
            FunctionRequest::End(ending) => commands.push(Command::End(to_ending(ending))),
            FunctionRequest::Note { id, note } => commands.extend(match note {
                Note::HasUndo => Some(Command::DeclareUndo(id)),
                Note::ScopeFailed => Some(Command::UndoScope(id)),
                Note::DropUndos => Some(Command::DropUndos(id)),
                Note::BodyHasOpened => Some(Command::NoteBody(id)),
                Note::WaitEnded => None,
            }),
        }
    }
    Ok(commands)
}

fn open(member: Member, operation: workflow::Operation) -> [Command; 2] {
    let membership = Membership { scope: member.scope, is_shielded: !member.cancellable };
    [Command::Open(member.id, operation), Command::Join(member.id, membership)]
}

fn to_operation(opening: Opening) -> Result<workflow::Operation, Failure> {
    let is_cancellable = opening.member.cancellable;
    let arguments = opening.arguments.as_deref().map(workflow::Operation::digest_arguments);
    Ok(match opening.operation {
        Operation::Step { name, give_up_after } => {
            let Limits { timeout, max_attempts } = opening.limits.unwrap_or_default();
            let limits = StepLimits { timeout: to_delay(timeout), max_attempts };
            workflow::Operation::Step {
                name,
                give_up_after: to_delay(give_up_after),
                is_cancellable,
                arguments,
                limits,
            }
        }
        Operation::Sleep(delay) => workflow::Operation::Sleep(Duration::from_millis(delay)),
        Operation::Receive { event_types, timeout } => {
            let not_json = |error| Failure::new(kind::INVALID, format!("the key of a receive is not JSON: {error}"));
            let key = opening.key.as_deref().map(serde_json::from_str).transpose().map_err(not_json)?;
            workflow::Operation::Receive { event_types, timeout: to_delay(timeout), key }
        }
        Operation::Call { entity, event_type, session_id, input } => {
            let input = input.map(Into::into);
            workflow::Operation::Call(Call {
                entity,
                event_type,
                session: session_id,
                input,
                is_cancellable,
                arguments,
            })
        }
    })
}

fn to_ending(ending: Ending) -> workflow::Ending {
    match ending {
        Ending::Returned(output) => workflow::Ending::Returned(output.map(Into::into)),
        Ending::Discarded(reason) => workflow::Ending::Discarded(reason),
        Ending::Cancelled => workflow::Ending::Cancelled,
        Ending::Restarted(input) => workflow::Ending::Restarted(input.map(Into::into)),
    }
}

fn to_delay(millis: Option<u64>) -> Option<Duration> {
    millis.map(Duration::from_millis)
}
