//! Programs in the node language of `guests/workflows/README.md`, and the messages that their session gets.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The type of a case's main workflow.
pub const SCRIPT: &str = "Script";
/// The type of child workflows.
pub const OTHER: &str = "Other";
pub const ITEM: &str = "Item";
pub const SIGNAL_TYPES: [&str; 3] = ["Go", "Stop", ITEM];
/// Part of the name of each step without a request.
pub const LOCAL_STEP: &str = "note";
/// The member of a signal that keys select by.
pub const GROUP: &str = "group";
/// The kind of a step's failure that lasts, and that a `catch` handles.
pub const DECLINED: &str = "declined";
/// The kind of a step's failure that nothing catches, and that an operator can repair.
pub const BROKEN: &str = "broken";
/// The kind of an undo's failure, which an operator always repairs.
pub const STUCK: &str = "stuck";
/// The kind with which a function fails that breaks a rule.
pub const INVALID: &str = "workflow-invalid";
/// The kinds by which a `catch` selects a cancellation and a scope's timeout.
pub const CANCELLED: &str = "cancelled";
pub const TIMED_OUT: &str = "timed-out";

/// Identifies an operation, a deployment's edit or a signal within a case.
pub type Id = u32;
/// An index into [`Case::programs`].
pub type ProgramId = usize;
pub type Millis = i64;

#[derive(Debug, Clone)]
pub struct Case {
    pub programs: Vec<Program>,
    /// In the session's order, each with the time at which it is to be sent.
    pub messages: Vec<(Millis, Message)>,
    /// The kind of its failure, if it has one.
    pub failure: Option<&'static str>,
    pub remedy: Remedy,
    pub last_id: Id,
}

/// An operator's response to a failed workflow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    None,
    /// Repairs the provider, and retries the main workflow.
    Retry,
    Cancel,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Message {
    /// Starts a [`SCRIPT`].
    Start(ProgramId),
    Signal(Signal),
    Cancel,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Signal {
    pub id: Id,
    pub event_type: &'static str,
    pub group: Option<u32>,
    /// The function refuses any other signal, which must have the same result as never sending it.
    pub is_json: bool,
}

#[derive(Debug, Clone)]
pub struct Program {
    pub body: Node,
    /// The input with which it restarts after its body.
    pub restart: Option<ProgramId>,
}

#[derive(Debug, Clone)]
pub enum Node {
    Run(Operation),
    Await(Id),
    Seq(Vec<Node>),
    All(Vec<Node>),
    Settle(Vec<Node>),
    /// Drops its losers.
    Race(Vec<Node>),
    /// Code that a deployment changes.
    Edit {
        id: Id,
        old: Box<Node>,
        new: Box<Node>,
    },
    /// A sleep or a receive with `cancellable: false`.
    Shielded(Operation),
    Scope {
        id: Id,
        body: Box<Node>,
        timeout: Option<Millis>,
        is_cancellable: bool,
    },
    /// Opens its operations in the scope around the current one.
    Outer(Box<Node>),
    /// Starts a branch, which [`Node::Await`] and [`Node::Wait`] name by this id.
    Spawn(Id, Box<Node>),
    Wait {
        /// Of its timer.
        id: Id,
        branches: Vec<Id>,
        timeout: Option<Millis>,
    },
    Catch {
        body: Box<Node>,
        catch: Box<Node>,
        /// The only kind of error that it catches.
        only: Option<&'static str>,
        rethrows: bool,
    },
    Finally {
        body: Box<Node>,
        cleanup: Box<Node>,
    },
    Locked(Lock, Box<Node>),
    /// Appends to the function's undo list.
    Push(Box<Node>),
    /// Evaluates that list.
    Undo,
    /// Forgets the declared undos that the current scope holds.
    DropUndos,
}

/// A lock, or with a size above 1 a pool. Jobs enter in the order of their arrival.
#[derive(Debug, Clone, Copy)]
pub struct Lock {
    pub id: Id,
    pub size: usize,
    /// How the suite's handlers implement it, which must make no difference.
    pub style: &'static str,
}

#[derive(Debug, Clone)]
pub enum Operation {
    Step(Step),
    Sleep { id: Id, delay: Millis },
    Receive(Receive),
    Call(Call),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Step {
    /// Names the intended effect, so it stays when the step is renamed or moved. It is also the step's result.
    pub id: Id,
    pub name: String,
    /// It takes its id as an argument.
    pub has_arguments: bool,
    /// Each try begins with a request to the provider.
    pub has_request: bool,
    /// Its first try ends with an ordinary error.
    pub is_flaky: bool,
    pub is_cancellable: bool,
    /// The kind with which it fails.
    pub failure: Option<String>,
    /// The step that the host runs to undo it.
    pub undo: Option<Box<Step>>,
}

#[derive(Debug, Clone, Default)]
pub struct Receive {
    pub id: Id,
    pub event_types: Vec<&'static str>,
    pub timeout: Option<Millis>,
    /// The group that it selects.
    pub key: Option<u32>,
}

#[derive(Debug, Clone)]
pub struct Call {
    pub id: Id,
    pub program: ProgramId,
    pub is_cancellable: bool,
    pub undo: Option<Box<Step>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub kind: String,
    pub text: String,
    pub details: Value,
}

impl Case {
    pub fn signals(&self) -> impl Iterator<Item = Signal> {
        self.messages.iter().filter_map(|(_, message)| match message {
            Message::Signal(signal) => Some(*signal),
            _ => None,
        })
    }

    pub fn has_cancellation(&self) -> bool {
        self.remedy == Remedy::Cancel || self.messages.iter().any(|(_, message)| *message == Message::Cancel)
    }
}

impl Signal {
    pub fn body(&self) -> String {
        match self.group {
            _ if !self.is_json => format!("signal {}", self.id),
            Some(group) => json!({ "id": self.id, GROUP: group }).to_string(),
            None => json!({ "id": self.id }).to_string(),
        }
    }
}

impl Node {
    /// The operations of all versions, without those of callees. One that an edit keeps appears twice.
    pub fn operations(&self) -> Vec<&Operation> {
        let parts = match self {
            Self::Run(operation) | Self::Shielded(operation) => return vec![operation],
            Self::Await(_) | Self::Wait { .. } | Self::Undo | Self::DropUndos => Vec::new(),
            Self::Seq(parts) | Self::All(parts) | Self::Settle(parts) | Self::Race(parts) => parts.iter().collect(),
            Self::Edit { old: first, new: second, .. }
            | Self::Catch { body: first, catch: second, .. }
            | Self::Finally { body: first, cleanup: second } => vec![&**first, &**second],
            Self::Scope { body, .. }
            | Self::Outer(body)
            | Self::Spawn(_, body)
            | Self::Locked(_, body)
            | Self::Push(body) => vec![&**body],
        };
        parts.into_iter().flat_map(Self::operations).collect()
    }
}

impl Operation {
    pub fn undo(&self) -> Option<&Step> {
        match self {
            Self::Step(Step { undo, .. }) | Self::Call(Call { undo, .. }) => undo.as_deref(),
            Self::Sleep { .. } | Self::Receive(_) => None,
        }
    }

    pub fn id(&self) -> Id {
        match self {
            Self::Step(step) => step.id,
            Self::Sleep { id, .. } => *id,
            Self::Receive(receive) => receive.id,
            Self::Call(call) => call.id,
        }
    }
}

impl Step {
    pub fn error(&self) -> Option<Failure> {
        let kind = self.failure.clone()?;
        Some(Failure { kind, text: format!("code {}", self.id), details: json!({ "code": self.id }) })
    }
}

impl Call {
    pub fn session(&self) -> String {
        format!("child{}", self.id)
    }
}
