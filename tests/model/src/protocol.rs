//! The requests of a function and the replies of its host. Operations and scopes have the ids of their nodes.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::case::{Id, Millis, Operation};

/// The outermost scope.
pub const WORKFLOW: Id = 0;

#[derive(Debug, Clone, Copy)]
pub struct Membership {
    pub scope: Id,
    pub is_cancellable: bool,
}

#[derive(Debug, Clone)]
pub enum Request {
    Open(Operation, Membership),
    OpenScope {
        id: Id,
        membership: Membership,
        timeout: Option<Millis>,
    },
    Close {
        id: Id,
        has_failed: bool,
    },
    Cancel(Id),
    Drop(Id),
    /// The inner scope will end with an error.
    UndoScope(Id),
    DropUndos(Id),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// A result, a signal's body, or null for a scope that has not timed out.
    Value(Value),
    Elapsed,
    /// With the failure's kind.
    Failed(String),
    Cancelled,
}

impl Reply {
    pub fn is_error(&self) -> bool {
        matches!(self, Self::Failed(_) | Self::Cancelled)
    }
}
