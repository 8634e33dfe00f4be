//! The facts that a program does not decide: when things happen, and which version of its code runs.

use std::collections::{BTreeMap, BTreeSet};

use crate::case::{Case, Id, Millis, ProgramId};

/// Something happens at an unknown time between these two, inclusive.
#[derive(Debug, Clone, Copy)]
pub struct Window {
    pub earliest: Millis,
    pub latest: Millis,
}

#[derive(Debug, Clone, Default)]
pub struct Timing {
    /// Steps and the host take no time, as in `sprag test`. Otherwise they can take any time.
    pub is_instant: bool,
    /// When each of the case's messages became durable.
    pub messages: Vec<Window>,
    /// What the function's clock showed when it opened each operation. Timers count from there.
    pub clocks: BTreeMap<Id, Millis>,
    /// The real time by which each operation was open. The function's clock can be behind it.
    pub opened_by: BTreeMap<Id, Millis>,
    /// The real time by which each program had restarted.
    pub restarted_by: BTreeMap<ProgramId, Millis>,
    /// The edits in the versions on which the functions have ended.
    pub edits: BTreeSet<Id>,
    /// Repeated crashes have failed a workflow, and a cancellation has come before an operator's retry.
    pub is_cancelled_after_crashes: bool,
}

impl Window {
    pub fn at(time: Millis) -> Self {
        Self { earliest: time, latest: time }
    }
}

impl Timing {
    pub fn instant(case: &Case) -> Self {
        let messages = case.messages.iter().map(|(time, _)| Window::at(*time)).collect();
        Self { is_instant: true, messages, ..Self::default() }
    }

    /// When the host finishes work that is due at this time.
    pub(crate) fn after(&self, due: Millis) -> Window {
        Window { earliest: due, latest: if self.is_instant { due } else { Millis::MAX } }
    }
}
