//! The simulation's own record of what the functions, the applications and the operator did.

use std::collections::{BTreeMap, BTreeSet};

use sprag_api::call::Request;
use sprag_core::time::Timestamp;

use super::plan::TryResult;
use crate::fake_workflow::Seen;

#[derive(Clone, Default)]
pub(super) struct Record {
    pub(super) tries: Vec<Try>,
    pub(super) views: Vec<View>,
    /// By order: when an application began to send its decision.
    pub(super) decisions_sent: BTreeMap<String, Timestamp>,
    /// By order: when the broker first acknowledged its decision.
    pub(super) decisions_accepted: BTreeMap<String, Timestamp>,
    /// By order: what its caller needs to read the answer.
    pub(super) calls: BTreeMap<String, Option<Request>>,
    /// The sessions in which the operator has requested a skip.
    pub(super) skipped: BTreeSet<String>,
    /// Found while the workflows were running.
    pub(super) violations: Vec<String>,
}

/// One try of a step, or one run of the plain handler.
#[derive(Clone, Default)]
pub(super) struct Try {
    pub(super) session: String,
    pub(super) step: String,
    /// Among the tries of its step, from 1.
    pub(super) number: usize,
    /// The step's idempotency key. `None` for the plain handler.
    pub(super) key: Option<String>,
    /// For the plain handler, the version that has called it.
    pub(super) version: u8,
    pub(super) serving: u8,
    pub(super) seen: Vec<Seen>,
    /// It began before the start or the step before it had committed.
    pub(super) is_ahead: bool,
    /// It began when another try of its step had committed.
    pub(super) follows_commit: bool,
    /// `None` if its host crashed first.
    pub(super) result: Option<TryResult>,
}

impl Try {
    /// Its state key, the body of its message, and its result.
    pub(super) fn label(&self) -> String {
        format!("{}{}", self.label_prefix(), self.number)
    }

    pub(super) fn label_prefix(&self) -> String {
        format!("{}/{}/", self.session, self.step)
    }

    pub(super) fn is_of(&self, session: &str, step: &str) -> bool {
        self.session == session && self.step == step
    }
}

/// All that an instance had seen when it got an outcome.
#[derive(Clone)]
pub(super) struct View {
    pub(super) session: String,
    pub(super) version: u8,
    pub(super) seen: Vec<Seen>,
    pub(super) is_replay: bool,
}
