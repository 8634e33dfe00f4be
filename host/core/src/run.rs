//! What a handler's run asks for and what it leaves behind, as values.

use std::time::Duration;

use bytes::Bytes;

use crate::{
    ids::{EntityName, MessageId},
    message::Message,
    outcome::Failure,
    reason::ReasonKind,
    sql::TransactionId,
    time::Timestamp,
};

/// How a run ended.
#[derive(Debug, Clone, PartialEq)]
pub enum End {
    Done,
    Discard {
        reason: String,
    },
    Handoff {
        reason: String,
        external_id: Option<String>,
        expected_by: Option<Timestamp>,
    },
    /// Not the event's fault: the delivery comes again. A store's or transport's failure ends here too (P6).
    Transient {
        text: String,
        retry_after: Option<Duration>,
    },
    Failed {
        failure: Failure,
        retry_after: Option<Duration>,
    },
    DeadLetter {
        reason: String,
        text: String,
    },
}

impl End {
    pub fn failed(kind: &str, text: impl Into<String>) -> Self {
        Self::Failed { failure: Failure::new(kind, text), retry_after: None }
    }

    pub fn transient(text: impl Into<String>) -> Self {
        Self::Transient { text: text.into(), retry_after: None }
    }
}

/// All that one run wants to change. Commits with its decision or is dropped (P3).
#[derive(Debug, Clone, Default, PartialEq)]
pub struct UnitOfWork {
    /// In the order in which the handler published them. Each has a message id.
    pub outgoing: Vec<Outgoing>,
    /// The last write of each key.
    pub writes: Vec<StateWrite>,
    /// What the run read; the commit checks that it still holds (P4).
    pub reads: Vec<StateRead>,
    /// The transaction in which the run's SQL was carried out. The write that this unit is part of commits it, or rolls it back where the unit is
    /// dropped.
    pub transaction: Option<TransactionId>,
    /// The last log lines of a run that failed, for its history entry.
    pub log_tail: Option<String>,
    /// The inputs of the run, encoded for replay.
    pub recording: Option<Bytes>,
    /// Set by a workflow's turn. The machine takes it.
    pub workflow: Option<Box<TurnReport>>,
}

/// What a workflow's turn adds to its commit, apart from state and messages.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TurnReport {
    /// What has happened, for the event's history.
    pub notes: Vec<String>,
    /// The notes say that a step has failed and will be tried again, and quote its error.
    pub has_failed_try: bool,
    /// The notes quote the error or the reason with which the workflow has ended.
    pub quotes_ending: bool,
    /// Scheduled messages that no longer count.
    pub superseded_wakes: Vec<MessageId>,
    /// A step's try has failed. The event completes, but keeps its message and recording as a failed one does.
    pub keeps_recording: bool,
    /// Set only by a turn that has failed, and so commits nothing.
    pub failure: Option<TurnFailure>,
}

impl TurnReport {
    /// Of the reason that the notes become.
    pub fn reason_kind(&self) -> Option<ReasonKind> {
        if self.has_failed_try {
            return Some(ReasonKind::FailedTry);
        }
        (!self.quotes_ending).then_some(ReasonKind::Plain)
    }
}

/// The causes of a turn's failure, as far as they are known.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TurnFailure {
    /// The step whose error the function did not catch.
    pub step: Option<String>,
    /// The signal that the error names, or else the last one that the function got.
    pub signal: Option<crate::ids::EventId>,
    /// The error, if the function itself has raised it.
    pub raised: Option<crate::problem::Problem>,
    /// It has raised that error on purpose, and no operation of a compensation has failed.
    pub has_concluded: bool,
    /// The operations whose recorded failures the function has raised, directly or as causes of its error.
    pub causes: Vec<u32>,
    pub confirmation: Option<Confirmation>,
}

/// What an operator accepts by resubmitting a failed workflow. This is a stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Confirmation {
    /// The arguments that differ from the journal's, by their digest.
    Arguments(u64),
    /// The changed values of `env` and `config`, by their digest.
    Settings(u64),
    /// A loop that began before the upgrade does not depend on the order of a set.
    SetOrder,
    /// A loop that ignores its cancellation ends by itself.
    FiniteLoop,
}

impl UnitOfWork {
    pub fn is_empty(&self) -> bool {
        self.outgoing.is_empty() && self.writes.is_empty() && self.reads.is_empty() && self.transaction.is_none()
    }
}

/// A message that leaves if the run succeeds.
#[derive(Debug, Clone, PartialEq)]
pub struct Outgoing {
    pub entity: EntityName,
    /// `scheduled_for` is set for one that is to become visible later.
    pub message: Message,
}

/// A change to the endpoint's key-value state.
#[derive(Debug, Clone, PartialEq)]
pub struct StateWrite {
    pub key: String,
    /// None deletes the key.
    pub value: Option<Bytes>,
    /// The key expires this long after the commit, on the store's clock. `None` removes an earlier expiry.
    pub ttl: Option<Duration>,
}

/// The version of a key-value pair: rises with every write in the store, never used twice. Zero: not there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Version(pub i64);

/// Something a run read from the endpoint's state, as it was.
#[derive(Debug, Clone, PartialEq)]
pub enum StateRead {
    Key {
        key: String,
        version: Version,
    },
    /// A scan: the keys it found, with their versions. It holds when the same scan would find the same.
    Scan {
        prefix: String,
        after: Option<String>,
        limit: u32,
        found: Vec<(String, Version)>,
    },
}
