//! What one instance of a function has done and seen. A replay builds it, so the record does not have to store it.

use std::collections::BTreeMap;

use super::{
    arguments::{ArgumentCheck, Difference},
    cancelled_rounds::CancelledRounds,
    journal::{Details, Entry, Journal, Mismatch},
    protocol::{Command, Membership, Operation, OperationId, Resolution, StoredMessage, WORKFLOW_SCOPE, undo_id},
    record::{Wait, Workflow},
};
use crate::{
    identity::derived,
    ids::{EventId, MessageId},
    time::Timestamp,
};

#[derive(Debug, Clone, Default)]
pub struct History {
    pub(super) start: Option<StoredMessage>,
    pub arguments: ArgumentCheck,
    pub(super) cancelled_rounds: CancelledRounds,
    /// The time that the function sees.
    clock: Timestamp,
    open: BTreeMap<OperationId, Opened>,
    /// How many steps and calls of each name the function has opened.
    counts: BTreeMap<String, u32>,
    /// Of the operations that have not finished. A receive whose signal is retracted keeps its time.
    deadlines: BTreeMap<OperationId, Timestamp>,
    /// Of the steps and calls that have not finished: the name, and which of its occurrences this is.
    identities: BTreeMap<OperationId, String>,
    /// The ids of the operations that have been opened, in the order of the timeline.
    pub(super) opening_order: Vec<OperationId>,
    pub(super) failures: Vec<RecordedFailure>,
    pub(super) signals: Vec<ReceivedSignal>,
    /// The operation that finished last.
    last: Option<(OperationId, Operation)>,
    /// The function has got a signal, and has not acted since.
    pub(super) holds_signal: bool,
    has_cancellation: bool,
    /// An operation has been cancelled since then, so the function may be compensating.
    has_received_cancellation: bool,
    /// How many outcomes the function has got.
    outcomes: u64,
    pub(super) has_failed_since_cancellation: bool,
    /// One of those failures is a shielded operation's, which may be part of the function's compensation.
    pub(super) has_failed_under_shield: bool,
    /// An operation that the function has opened after receiving its cancellation has failed.
    pub(super) has_failed_compensation: bool,
    /// The function has declared an undo.
    pub(super) has_undos: bool,
}

#[derive(Debug, Clone)]
struct Opened {
    operation: Operation,
    standing: Standing,
    /// How many outcomes preceded its opening.
    after_outcomes: u64,
    follows_cancellation: bool,
}

/// What the function has said about an operation, besides opening it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Standing {
    pub(super) membership: Membership,
    pub(super) is_cancel_requested: bool,
    pub(super) is_closed: bool,
    pub(super) has_undo: bool,
    /// Something has been opened in this scope.
    pub(super) has_members: bool,
    /// This scope's body has opened something, possibly in another scope.
    pub(super) has_body_opened: bool,
}

#[derive(Debug, Clone)]
pub(super) struct RecordedFailure {
    /// In the journal, from 1.
    pub(super) position: u64,
    pub(super) id: OperationId,
    pub(super) name: String,
    /// It is the failure of a called workflow.
    pub(super) has_begun: bool,
    /// For a call, the one whose key its repeat keeps.
    pub(super) first_call: Option<MessageId>,
    pub(super) is_cancellable: bool,
    /// It may have caused a later outcome, by ending a scope or cancelling an operation. It cannot be retracted then.
    pub(super) has_consequences: bool,
}

impl RecordedFailure {
    /// Whether a resubmission may reopen the operation, provided that the journal fits without this failure.
    pub(super) fn is_retractable(&self) -> bool {
        !self.has_begun && !self.has_consequences
    }
}

#[derive(Debug, Clone)]
pub(super) struct ReceivedSignal {
    /// In the journal, from 1.
    pub(super) position: u64,
    pub(super) id: OperationId,
    pub(super) event_id: EventId,
}

impl History {
    /// Adds an entry of the journal that is not retracted.
    pub fn note_entry(&mut self, position: u64, entry: &Entry) {
        if let Entry::Started { message, at } = entry {
            self.clock = *at;
            self.start = Some(message.clone());
        }
        self.has_cancellation |= matches!(entry, Entry::Cancelled { scope: WORKFLOW_SCOPE, .. });
        if let Entry::Opened { id, arguments, .. } = entry
            && let Some(opened) = self.open.get(id)
        {
            let previous = self.last.as_ref().map(|(_, operation)| operation);
            self.arguments.compare(*id, &opened.operation, arguments.as_deref(), previous);
        }
        let Entry::Finished { id, resolution, details, at } = entry else { return };
        self.outcomes += 1;
        self.clock = *at;
        let id = *id;
        self.identities.remove(&id);
        self.deadlines.remove(&id);
        let opened = self.open.remove(&id);
        if let Some(opened) = &opened {
            self.cancelled_rounds.note(&opened.operation, resolution, opened.after_outcomes, self.outcomes);
            let has_failed = matches!(resolution, Resolution::Failed(_));
            self.has_failed_compensation |= has_failed && opened.follows_cancellation;
            self.has_failed_under_shield |= has_failed && self.has_cancellation && self.is_shielded(opened);
        }
        self.last = opened.map(|opened| (id, opened.operation));
        self.note_consequences(id, resolution);
        match resolution {
            Resolution::Received(signal) => {
                self.holds_signal = true;
                self.signals.push(ReceivedSignal { position, id, event_id: signal.event_id.clone() });
            }
            Resolution::Failed(error) => {
                self.has_failed_since_cancellation |= self.has_cancellation;
                let call = if let Some(Details::Call(call)) = details { Some(call) } else { None };
                let name = self.last.as_ref().map_or_else(|| "call".to_owned(), |(_, operation)| operation.name());
                let is_cancellable = self.last.as_ref().is_some_and(|(_, operation)| operation.is_cancellable());
                self.failures.push(RecordedFailure {
                    position,
                    id,
                    name,
                    has_begun: call.is_some_and(|call| call.has_begun),
                    first_call: call.and_then(|call| call.first_call_after(&error.kind)),
                    is_cancellable,
                    has_consequences: false,
                });
            }
            Resolution::Cancelled(_) => self.has_received_cancellation |= self.has_cancellation,
            Resolution::Returned(_) | Resolution::Elapsed => {}
        }
    }

    pub(super) fn note_last_entry(&mut self, journal: &Journal) {
        if let Some(entry) = journal.tail.last() {
            self.note_entry(journal.entries, entry);
        }
    }

    fn note_consequences(&mut self, id: OperationId, resolution: &Resolution) {
        let first = match (resolution, &self.last) {
            (Resolution::Cancelled(_), _) => WORKFLOW_SCOPE,
            (_, Some((_, Operation::Scope { .. }))) => id,
            _ => return,
        };
        for failure in &mut self.failures {
            failure.has_consequences |= failure.id > first;
        }
    }

    /// Adds a response of the function that the journal records.
    pub fn note_commands(&mut self, commands: &[Command]) {
        for command in commands {
            self.holds_signal &= !command.is_action();
            match command {
                Command::Open(id, operation) => {
                    self.opening_order.push(*id);
                    self.identify(*id, operation);
                    self.arguments.note_opened(*id, operation);
                    if let Some(timeout) = operation.timeout() {
                        self.deadlines.entry(*id).or_insert(self.clock.after(timeout));
                    }
                    self.note_opening(*id, operation.clone());
                }
                Command::Join(id, membership) => {
                    self.open.entry(*id).and_modify(|open| open.standing.membership = *membership);
                    self.open.entry(membership.scope).and_modify(|scope| scope.standing.has_members = true);
                }
                Command::DeclareUndo(id) => {
                    self.has_undos = true;
                    self.open.entry(*id).and_modify(|open| open.standing.has_undo = true);
                    self.identify_undo(*id);
                }
                Command::NoteBody(id) => _ = self.open.entry(*id).and_modify(|it| it.standing.has_body_opened = true),
                Command::Close { id, .. } => {
                    if *id == WORKFLOW_SCOPE {
                        self.note_opening(*id, Operation::Scope { timeout: None });
                    }
                    self.open.entry(*id).and_modify(|open| open.standing.is_closed = true);
                }
                Command::Cancel(id) => _ = self.open.entry(*id).and_modify(|it| it.standing.is_cancel_requested = true),
                Command::Abandon(id) => _ = self.open.remove(id),
                Command::UndoScope(_) | Command::DropUndos(_) | Command::SetStatus(_) | Command::End(_) => {}
            }
        }
    }

    fn note_opening(&mut self, id: OperationId, operation: Operation) {
        let opened = Opened {
            operation,
            standing: Standing::default(),
            after_outcomes: self.outcomes,
            follows_cancellation: self.has_received_cancellation,
        };
        self.open.insert(id, opened);
    }

    /// Whether the operation or a scope around it keeps the workflow's cancellation away.
    fn is_shielded(&self, opened: &Opened) -> bool {
        let Membership { scope, is_shielded } = opened.standing.membership;
        let enclosing = self.open.get(&scope).filter(|_| scope != WORKFLOW_SCOPE);
        is_shielded || !opened.operation.is_cancellable() || enclosing.is_some_and(|scope| self.is_shielded(scope))
    }

    /// Whether the function has opened this operation after receiving the workflow's cancellation.
    pub(super) fn follows_cancellation(&self, id: OperationId) -> bool {
        self.open.get(&id).is_some_and(|opened| opened.follows_cancellation)
    }

    /// Whether the function has got no outcome since it opened this operation.
    pub fn has_just_opened(&self, id: OperationId) -> bool {
        self.open.get(&id).is_some_and(|opened| opened.after_outcomes == self.outcomes)
    }

    pub(super) fn standing(&self, id: OperationId) -> Option<Standing> {
        self.open.get(&id).map(|opened| opened.standing)
    }

    /// An operation that is opened again keeps its identity.
    fn identify(&mut self, id: OperationId, operation: &Operation) {
        if !operation.has_effects() || self.identities.contains_key(&id) {
            return;
        }
        let name = counted_name(operation);
        let count = self.counts.entry(name.clone()).or_default();
        *count += 1;
        self.identities.insert(id, format!("{name}\n{count}"));
    }

    /// An undo's identity follows from its operation's. A count of undos would depend on where the workflow is
    /// cancelled, so after a restore one key could stand for the undos of two operations.
    fn identify_undo(&mut self, id: OperationId) {
        if let Some(identity) = self.identities.get(&id) {
            self.identities.insert(undo_id(id), format!("undo\n{identity}"));
        }
    }

    /// `None` unless the function has the operation open.
    pub fn operation(&self, id: OperationId) -> Option<&Operation> {
        self.open.get(&id).map(|opened| &opened.operation)
    }

    pub(super) fn deadline(&self, id: OperationId) -> Option<Timestamp> {
        self.deadlines.get(&id).copied()
    }

    /// The first operation whose arguments differ from the journal's, unless an operator has accepted these arguments.
    pub fn argument_mismatch(&self, workflow: &Workflow) -> Option<Mismatch> {
        self.unaccepted_difference(workflow).map(|difference| difference.first.clone())
    }

    pub(super) fn unaccepted_difference(&self, workflow: &Workflow) -> Option<&Difference> {
        self.arguments.difference.as_ref().filter(|difference| Some(difference.digest) != workflow.accepted_arguments)
    }

    /// Whether the function has its open operations in the same scopes and states as the stored workflow.
    pub fn waits_like(&self, workflow: &Workflow) -> bool {
        self.open.iter().all(|(id, Opened { standing, .. })| {
            workflow.operations.get(id).is_some_and(|stored| {
                stored.membership == standing.membership
                    && stored.is_cancel_requested == standing.is_cancel_requested
                    && matches!(&stored.wait, Wait::Scope(scope) if scope.is_closed) == standing.is_closed
            })
        })
    }

    /// The idempotency key of an open step.
    pub fn step_key(&self, workflow: &Workflow, id: OperationId) -> String {
        self.derive("step", workflow, id)[..32].to_owned()
    }

    /// Stands for the source id in the ids of the messages that a step publishes. Unlike the key, it is never shown.
    pub(super) fn step_seed(&self, workflow: &Workflow, id: OperationId) -> String {
        self.derive("publish", workflow, id)
    }

    /// Determines a call's id, and thereby the keys of a workflow that it starts.
    pub(super) fn call_token(&self, workflow: &Workflow, id: OperationId) -> String {
        self.derive("token", workflow, id)[..24].to_owned()
    }

    /// Providers and inboxes remember these values: do not change how they are derived.
    fn derive(&self, purpose: &str, workflow: &Workflow, id: OperationId) -> String {
        // Keys by position count from 0, and ids from 1.
        let position = id.saturating_sub(1).to_string();
        let identity = self.identities.get(&id).filter(|_| workflow.has_named_keys).unwrap_or(&position);
        derived(&[purpose, &workflow.secret, identity]).to_string()
    }
}

/// Calls to different sessions are counted apart. Keys derive from this text.
fn counted_name(operation: &Operation) -> String {
    let Operation::Call(call) = operation else { return operation.name() };
    format!("{}\n{}", operation.name(), call.session.as_ref().map_or("", |session| session.as_str()))
}
