//! One case of the model, in its own session and those of its children.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use sprag_model::{
    case::{Call, Case, Id, ProgramId},
    facts::Facts,
    function::Join,
    timing::Timing,
};

pub(super) struct Session {
    pub(super) id: String,
    pub(super) case: Case,
    pub(super) join: Join,
    /// All messages are scheduled at the start, so that some become due while no host runs.
    pub(super) schedules_messages: bool,
    pub(super) replays_after_steps: bool,
    /// A child's request ends its host until the wake fails as `host-ended`.
    pub(super) has_fatal_child: bool,
    /// After this many requests, the other version is deployed and the requesting host crashes.
    pub(super) interrupted_request: Option<usize>,
    pub(super) record: Mutex<Record>,
}

/// What the world outside the hosts remembers. A restore does not undo it.
#[derive(Clone, Default)]
pub(super) struct Record {
    pub(super) provider: Provider,
    pub(super) timing: Timing,
    pub(super) facts: Facts,
    /// The edits in the last instance of each program that has failed. Its status lacks those on its error's way out.
    pub(super) edits_at_failure: BTreeMap<ProgramId, BTreeSet<Id>>,
    /// The operator has tried to cancel the main workflow with `force`.
    pub(super) is_forced: bool,
    /// The restored workflow may take another path, on which it does not intend these effects.
    pub(super) effects_before_restore: BTreeSet<Id>,
    sent_before_backup: usize,
    was_forced_before_backup: bool,
    pub(super) fatal_requests: u32,
}

/// Acts once for each idempotency key.
#[derive(Clone, Default)]
pub(super) struct Provider {
    /// The step and the key of every request.
    pub(super) requests: Vec<(Id, String)>,
    /// The step for which it has acted, by key.
    actions: BTreeMap<String, Id>,
    /// The steps that have failed finally.
    pub(super) refusals: BTreeSet<Id>,
    pub(super) is_repaired: bool,
    pub(super) are_undos_repaired: bool,
}

impl Record {
    pub(super) fn note_backup(&mut self) {
        self.sent_before_backup = self.timing.messages.len();
        self.was_forced_before_backup = self.is_forced;
    }

    /// Forgets the messages that the backup lacks. Returns how many had been sent in all.
    pub(super) fn note_restore(&mut self) -> usize {
        let sent = self.timing.messages.len();
        self.timing.messages.truncate(self.sent_before_backup);
        self.effects_before_restore = self.provider.effects();
        self.facts = Facts::default();
        self.is_forced = self.was_forced_before_backup;
        sent
    }
}

impl Provider {
    pub(super) fn request(&mut self, step: Id, key: &str) {
        self.requests.push((step, key.to_owned()));
        self.actions.entry(key.to_owned()).or_insert(step);
    }

    pub(super) fn effects(&self) -> BTreeSet<Id> {
        self.actions.values().copied().collect()
    }
}

impl Session {
    pub(super) fn child_id(&self, call: &Call) -> String {
        format!("{}-{}", self.id, call.session())
    }

    pub(super) fn includes(&self, id: &str) -> bool {
        id.split('-').next() == Some(self.id.as_str())
    }

    /// A step's state key, and the body of its message.
    pub(super) fn label(&self, step: Id) -> String {
        format!("{}/{step}", self.id)
    }
}

pub(super) fn is_child(id: &str) -> bool {
    id.contains('-')
}
