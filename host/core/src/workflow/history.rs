//! What one instance of a function has done and seen. A replay builds it, so the record does not have to store it.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    arguments::{ArgumentCheck, Difference},
    journal::{Details, Entry, Journal, Mismatch},
    protocol::{Attention, Command, Membership, Operation, OperationId, Resolution, StoredMessage, WORKFLOW_SCOPE},
    record::{Wait, Workflow},
    settings::Settings,
};
use crate::{identity::derived, ids::EventId, problem::Problem, time::Timestamp};

#[derive(Debug, Clone, Default)]
pub struct History {
    pub(super) start: Option<StoredMessage>,
    /// Of the instance's variables.
    pub settings: Settings,
    pub arguments: ArgumentCheck,
    /// The time that the function sees.
    clock: Timestamp,
    open: BTreeMap<OperationId, Opened>,
    /// How many steps and calls of each name the function has opened.
    counts: BTreeMap<String, Occurrences>,
    /// Of the sleeps and receives that have not finished. One that is opened again keeps its time.
    deadlines: BTreeMap<OperationId, Timestamp>,
    /// The names and arguments of the steps and calls that were not cancellable, and have succeeded.
    protected: BTreeSet<(String, Option<String>)>,
    /// The same up to the cancellation, including earlier rounds of loops.
    protected_before_cancellation: BTreeSet<(String, Option<String>)>,
    /// As in the workflow's record.
    pub(super) reordered_until: Option<OperationId>,
    /// A step or a call may have acted on a member of a hash map, and a replay cannot tell on which.
    pub has_unverified_member: bool,
    /// Of the steps and calls that have not finished: the name, and which of its occurrences this is.
    identities: BTreeMap<OperationId, String>,
    pub(super) failures: Vec<RecordedFailure>,
    pub(super) signals: Vec<ReceivedSignal>,
    /// The operation that finished last.
    pub(super) last: Option<(OperationId, Operation)>,
    /// The function has got a signal, and has not acted since.
    pub(super) holds_signal: bool,
    /// The last outcome is a failure.
    follows_failure: bool,
    has_cancellation: bool,
    has_scopes: bool,
    /// How many outcomes the function has got.
    outcomes: u64,
    /// An operation that may be part of its compensation has failed.
    pub(super) has_failed_since_cancellation: bool,
}

#[derive(Debug, Clone)]
struct Opened {
    operation: Operation,
    attention: Attention,
    /// The function has stopped waiting for it in response to a failure.
    is_deferred: bool,
    standing: Standing,
    /// How many outcomes preceded its opening.
    after_outcomes: u64,
}

/// What a function of edition 2027 has said about an operation, besides opening it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Standing {
    pub(super) membership: Membership,
    pub(super) is_cancel_requested: bool,
    pub(super) is_closed: bool,
}

#[derive(Debug, Clone)]
struct Occurrences {
    count: u32,
    first: OperationId,
}

#[derive(Debug, Clone)]
pub(super) struct RecordedFailure {
    /// In the journal, from 1.
    pub(super) position: u64,
    pub(super) id: OperationId,
    pub(super) name: String,
    pub(super) error: Problem,
    /// It is the failure of a called workflow.
    pub(super) has_begun: bool,
    pub(super) is_cancellable: bool,
    /// It may have caused a later outcome, by ending a scope or cancelling an operation. It cannot be retracted then.
    pub(super) has_consequences: bool,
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
        self.last = self.open.remove(&id).map(|opened| (id, opened.operation));
        self.follows_failure = matches!(resolution, Resolution::Failed(_));
        if self.has_scopes {
            self.note_consequences(id, resolution);
        }
        match resolution {
            Resolution::Received(signal) => {
                self.holds_signal = true;
                self.signals.push(ReceivedSignal { position, id, event_id: signal.event_id.clone() });
            }
            Resolution::Failed(error) => {
                self.has_failed_since_cancellation |= self.has_cancellation;
                // In release 0.4.0, only the text shows that the callee's wake has failed.
                let has_begun =
                    matches!(details, Some(Details::Call(call)) if call.has_begun || error.text.contains("(event wf-"));
                let name = self.last.as_ref().map_or_else(|| "call".to_owned(), |(_, operation)| operation.name());
                let is_cancellable = self.last.as_ref().is_some_and(|(_, operation)| operation.is_cancellable());
                self.failures.push(RecordedFailure {
                    position,
                    id,
                    name,
                    error: error.beginning(),
                    has_begun,
                    is_cancellable,
                    has_consequences: false,
                });
            }
            Resolution::Cancelled(_) => self.has_cancellation |= !self.has_scopes,
            Resolution::Returned(_) => {
                if let Some((_, operation)) = self.last.as_ref().filter(|(_, operation)| !operation.is_cancellable()) {
                    let identity = (counted_name(operation), operation.arguments());
                    if !self.has_cancellation {
                        self.protected_before_cancellation.insert(identity.clone());
                    }
                    self.protected.insert(identity);
                }
            }
            Resolution::Elapsed => {}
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
        // This includes the next job of a pool, which the failure has given a slot.
        let defers_steps = self.follows_failure && commands.iter().any(|command| self.stops_awaiting_step(command));
        for command in commands {
            self.holds_signal &= !command.is_action();
            match command {
                Command::Open(id, operation) => {
                    self.identify(*id, operation);
                    self.arguments.note_opened(*id, operation);
                    if let Some(timeout) = operation.timeout() {
                        self.deadlines.entry(*id).or_insert(self.clock.after(timeout));
                    }
                    self.note_opening(*id, operation.clone());
                }
                Command::Join(id, membership) => {
                    self.has_scopes = true;
                    self.open.entry(*id).and_modify(|open| open.standing.membership = *membership);
                }
                Command::Close { id, .. } => {
                    if *id == WORKFLOW_SCOPE {
                        self.note_opening(*id, Operation::Scope { timeout: None });
                    }
                    self.open.entry(*id).and_modify(|open| open.standing.is_closed = true);
                }
                Command::Cancel(id) => _ = self.open.entry(*id).and_modify(|it| it.standing.is_cancel_requested = true),
                Command::Abandon(id) => _ = self.open.remove(id),
                Command::Attend(id, attention) => {
                    let Some(open) = self.open.get_mut(id) else { continue };
                    open.is_deferred |=
                        defers_steps && open.attention == Attention::Awaited && open.operation.is_cancellable();
                    open.is_deferred &= *attention != Attention::Awaited;
                    open.attention = *attention;
                }
                Command::SetStatus(_) | Command::End(_) => {}
            }
        }
    }

    fn note_opening(&mut self, id: OperationId, operation: Operation) {
        let opened = Opened {
            operation,
            attention: Attention::Awaited,
            is_deferred: false,
            standing: Standing::default(),
            after_outcomes: self.outcomes,
        };
        self.open.insert(id, opened);
    }

    /// Whether the function has opened an operation by the rules of edition 2027.
    pub fn has_scopes(&self) -> bool {
        self.has_scopes
    }

    /// Whether the function has got no outcome since it opened this operation.
    pub fn has_just_opened(&self, id: OperationId) -> bool {
        self.open.get(&id).is_some_and(|opened| opened.after_outcomes == self.outcomes)
    }

    pub(super) fn standing(&self, id: OperationId) -> Option<Standing> {
        self.open.get(&id).map(|opened| opened.standing)
    }

    fn stops_awaiting_step(&self, command: &Command) -> bool {
        let Command::Attend(id, Attention::Idle | Attention::Background) = command else { return false };
        self.open
            .get(id)
            .is_some_and(|it| it.attention == Attention::Awaited && matches!(it.operation, Operation::Step { .. }))
    }

    /// An operation that is opened again keeps its identity.
    fn identify(&mut self, id: OperationId, operation: &Operation) {
        if !operation.has_effects() || self.identities.contains_key(&id) {
            return;
        }
        let name = counted_name(operation);
        let occurrences = self.counts.entry(name.clone()).or_insert(Occurrences { count: 0, first: id });
        occurrences.count += 1;
        if occurrences.count > 1 && operation.is_cancellable() {
            // The next round of a loop needs its own compensation.
            self.protected.clear();
        }
        self.identities.insert(id, format!("{name}\n{}", occurrences.count));
    }

    /// Whether the response to a cancellation repeats an operation that is not cancellable, and had succeeded before.
    pub(super) fn is_repeated_compensation(&self, operation: &Operation) -> bool {
        self.has_cancellation
            && self.protected_before_cancellation.contains(&(counted_name(operation), operation.arguments()))
    }

    pub(super) fn has_completed_protected(&self, operation: &Operation) -> bool {
        self.protected.contains(&(counted_name(operation), operation.arguments()))
    }

    /// Notes an entry of the journal that the function has repeated while it may have had a hash map.
    pub fn note_beside_hash_map(&mut self, entry: &Entry) {
        let Entry::Opened { id, arguments, .. } = entry else { return };
        let is_compared = arguments.is_some() && self.operation(*id).and_then(Operation::arguments).is_some();
        self.has_unverified_member |= self.identities.contains_key(id) && !is_compared;
    }

    /// This replay may have had another order of sets than the version that wrote the journal.
    pub fn note_other_hash_order(&mut self) {
        self.reordered_until = self.counts.values().map(|occurrences| occurrences.first).max();
    }

    /// The name of a new operation that repeats that of an operation up to `last`.
    pub(super) fn first_repeated(&self, commands: &[Command], last: OperationId) -> Option<String> {
        commands.iter().find_map(|command| {
            let Command::Open(id, operation) = command else { return None };
            let first = self.counts.get(&counted_name(operation))?.first;
            (first <= last && first != *id).then(|| operation.name())
        })
    }

    /// `None` unless the function has the operation open.
    pub fn operation(&self, id: OperationId) -> Option<&Operation> {
        self.open.get(&id).map(|opened| &opened.operation)
    }

    pub(super) fn deadline(&self, id: OperationId) -> Option<Timestamp> {
        self.deadlines.get(&id).copied()
    }

    pub(super) fn attention(&self, id: OperationId) -> Attention {
        self.open.get(&id).map(|opened| opened.attention).unwrap_or_default()
    }

    pub(super) fn is_deferred(&self, id: OperationId) -> bool {
        self.open.get(&id).is_some_and(|opened| opened.is_deferred)
    }

    /// Whether two steps or calls have the same name, so that a replay could confuse them.
    pub fn has_repeated_names(&self) -> bool {
        let names = self.counts.keys().map(|name| name.lines().next());
        self.counts.values().any(|it| it.count > 1) || names.clone().zip(names.skip(1)).any(|(one, next)| one == next)
    }

    /// The first operation whose arguments differ from the journal's, unless an operator has accepted these arguments.
    pub fn argument_mismatch(&self, workflow: &Workflow) -> Option<Mismatch> {
        self.unaccepted_difference(workflow).map(|difference| difference.first.clone())
    }

    pub(super) fn unaccepted_difference(&self, workflow: &Workflow) -> Option<&Difference> {
        self.arguments.difference.as_ref().filter(|difference| Some(difference.digest) != workflow.accepted_arguments)
    }

    /// Whether the function waits for its open operations as the stored workflow does.
    pub fn waits_like(&self, workflow: &Workflow) -> bool {
        if self.has_scopes {
            return self.open.iter().all(|(id, Opened { standing, .. })| {
                workflow.operations.get(id).is_some_and(|stored| {
                    stored.membership == standing.membership
                        && stored.is_cancel_requested == standing.is_cancel_requested
                        && matches!(&stored.wait, Wait::Scope(scope) if scope.is_closed) == standing.is_closed
                })
            });
        }
        let is_idle = |attention| attention > Attention::Background;
        workflow
            .operations
            .iter()
            .all(|(id, it)| it.is_abandoned() || !is_idle(it.attention) || is_idle(self.attention(*id)))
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
        let position = id.to_string();
        let identity = self.identities.get(&id).filter(|_| workflow.has_named_keys).unwrap_or(&position);
        derived(&[purpose, &workflow.secret, identity]).to_string()
    }
}

/// Calls to different sessions are counted apart. Keys derive from this text.
fn counted_name(operation: &Operation) -> String {
    let Operation::Call(call) = operation else { return operation.name() };
    format!("{}\n{}", operation.name(), call.session.as_ref().map_or("", |session| session.as_str()))
}
