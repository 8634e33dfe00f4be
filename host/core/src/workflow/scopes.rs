//! Scopes, and the cancellations that they pass to their operations.
//!
//! The record has only causes: the workflow's cancellation, a timeout, the end of a body, a request of the function.
//! Whether an operation is cancelled follows from the scopes around it, so a cancellation stays in force.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    history::{History, Standing},
    journal::Entry,
    protocol::{Command, Membership, Operation, OperationId, Resolution, WORKFLOW_SCOPE, kind},
    record::{OpenOperation, ScopeWait, Wait, Workflow},
    turn::Turn,
};
use crate::{outcome::Failure, seal::Seal, time::Timestamp};

const HUNG: &str = "the function waits for something that is not a step, a sleep, a receive or a call";
const TIMED_OUT: &str = "its scope has timed out";
const ENDED: &str = "its scope has ended";
const REQUESTED: &str = "the function has cancelled it";

impl OpenOperation {
    pub fn scope(&self) -> Option<&ScopeWait> {
        match &self.wait {
            Wait::Scope(scope) => Some(scope),
            _ => None,
        }
    }

    fn adopt_standing(&mut self, standing: Option<Standing>) {
        let Some(standing) = standing else { return };
        self.membership = standing.membership;
        self.is_cancel_requested = standing.is_cancel_requested;
        match &mut self.wait {
            Wait::Scope(scope) => scope.is_closed = standing.is_closed,
            Wait::Step(step) => {
                step.has_undo = standing.has_undo;
                // An earlier version may have opened it with a limit, and without the undo.
                step.give_up_after.take_if(|_| standing.has_undo);
            }
            _ => {}
        }
    }

    /// Whether it is a step or a call that can still be kept from having an effect.
    fn is_preventable(&self) -> bool {
        match &self.wait {
            Wait::Step(step) => !step.is_under_way(),
            Wait::Call(call) => call.sent.is_none() && call.answered_at.is_none(),
            Wait::Sleep { .. } | Wait::Receive { .. } | Wait::Scope(_) => false,
        }
    }
}

impl Workflow {
    /// The scopes whose cancellation reaches an operation, from the innermost. An id is lower than those of its members.
    fn scopes_around(&self, operation: &OpenOperation) -> impl Iterator<Item = OperationId> {
        let outer = |membership: Membership| (!membership.is_shielded).then_some(membership.scope);
        std::iter::successors(outer(operation.membership), move |id| {
            self.operations.get(id).filter(|_| *id != WORKFLOW_SCOPE).and_then(|scope| outer(scope.membership))
        })
    }

    /// The scopes in which something is open. A nested scope counts by itself only while its outcome is outstanding.
    pub(super) fn occupied_scopes(&self) -> BTreeSet<OperationId> {
        let mut occupied = BTreeSet::new();
        for (id, operation) in self.operations.iter().rev().filter(|(id, _)| **id != WORKFLOW_SCOPE) {
            if operation.scope().is_none_or(|scope| scope.is_closed) || occupied.contains(id) {
                occupied.extend([operation.membership.scope, WORKFLOW_SCOPE]);
            }
        }
        occupied
    }

    pub(super) fn is_shielded(&self, operation: &OpenOperation) -> bool {
        self.scopes_around(operation).last() != Some(WORKFLOW_SCOPE)
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.cancellation.as_ref().is_some_and(|cancellation| cancellation.is_raised)
    }

    /// Why the operation is cancelled. The outermost cause counts.
    pub(super) fn cancellation_of(&self, operation: &OpenOperation) -> Option<&str> {
        let outer = self.scopes_around(operation).filter_map(|id| self.cancellation_of_scope(id)).last();
        // A step that the function has dropped has no code for another try.
        let is_gone = operation.is_abandoned() && matches!(operation.wait, Wait::Step(_));
        let is_requested = operation.is_cancel_requested || operation.is_abandoned();
        outer.or((is_gone || (is_requested && !operation.membership.is_shielded)).then_some(REQUESTED))
    }

    fn cancellation_of_scope(&self, id: OperationId) -> Option<&str> {
        if let Some(cancellation) = self.cancellation.as_ref().filter(|it| id == WORKFLOW_SCOPE && it.is_raised) {
            return Some(&cancellation.reason);
        }
        let Some(operation) = self.operations.get(&id) else { return (id != WORKFLOW_SCOPE).then_some(ENDED) };
        match operation.scope() {
            Some(scope) if scope.has_timed_out => Some(TIMED_OUT),
            Some(scope) if !scope.is_closed => {
                (operation.is_cancel_requested && !operation.membership.is_shielded).then_some(REQUESTED)
            }
            _ => Some(ENDED),
        }
    }

    /// Whether the commands open an operation that is not cancelled after them.
    pub(super) fn opens_live_operation(&self, commands: &[Command]) -> bool {
        let mut joined = BTreeMap::new();
        let mut ended = BTreeSet::new();
        let mut requested = BTreeSet::new();
        for command in commands {
            match command {
                Command::Join(id, membership) => _ = joined.insert(*id, *membership),
                Command::Close { id, .. } | Command::Abandon(id) => _ = ended.insert(*id),
                Command::Cancel(id) => _ = requested.insert(*id),
                _ => {}
            }
        }
        let is_live = |mut id: OperationId| loop {
            if ended.contains(&id) || (!joined.contains_key(&id) && self.cancellation_of_scope(id).is_some()) {
                return false;
            }
            let stored = || self.operations.get(&id).map(|scope| scope.membership);
            match joined.get(&id).copied().or_else(stored).filter(|it| id != WORKFLOW_SCOPE && !it.is_shielded) {
                Some(_) if requested.contains(&id) => return false,
                Some(membership) => id = membership.scope,
                None => return true,
            }
        };
        commands.iter().any(|command| match command {
            Command::Open(_, Operation::Scope { .. }) => false,
            Command::Open(id, _) => is_live(*id),
            _ => false,
        })
    }

    /// Whether a cause that is on the agenda will cancel the operation, which therefore must not begin or end before.
    ///
    /// A wait takes an earlier signal unless the cancellation has come during a step before it. The host's delay in
    /// starting the function does not count.
    pub(super) fn is_overtaken(&self, operation: &OpenOperation) -> bool {
        let is_preventable = operation.is_preventable();
        let since = if is_preventable { self.clock } else { operation.opened_at };
        self.scopes_around(operation).any(|id| match id {
            WORKFLOW_SCOPE => {
                self.pending_cancellation().is_some_and(|it| is_preventable || it.at < since.min(self.last_step_end))
            }
            id => self.scope(id).and_then(|scope| scope.until).is_some_and(|until| until <= since),
        })
    }

    pub(super) fn scope(&self, id: OperationId) -> Option<&ScopeWait> {
        self.operations.get(&id)?.scope()
    }

    /// The outcome of a closed scope in which nothing is open.
    pub(super) fn scope_resolution(&self, id: OperationId) -> Resolution {
        let has_timed_out = self.scope(id).is_some_and(|scope| scope.has_timed_out);
        if has_timed_out && self.cancellation_of(&self.operations[&id]).is_none() {
            Resolution::Elapsed
        } else {
            Resolution::Returned(None)
        }
    }

    /// Whether the function has no part in its end any more, which only waits for its callees.
    pub(super) fn is_concluding(&self) -> bool {
        self.cancellation.as_ref().is_some_and(|cancellation| cancellation.is_concluding)
    }

    /// Takes from the function's commands what the journal does not record, so that a new version can change it.
    pub(super) fn adopt_scopes(&mut self, history: &History) {
        self.adopt_standings(&[], history);
        for (id, operation) in &mut self.operations {
            operation.adopt_standing(history.standing(*id));
        }
    }

    /// The same for the workflow's own scope and these operations.
    pub(super) fn adopt_standings(&mut self, ids: &[OperationId], history: &History) {
        self.has_undos = history.has_undos;
        if history.operation(WORKFLOW_SCOPE).is_none() {
            self.operations.remove(&WORKFLOW_SCOPE);
        } else if !self.operations.contains_key(&WORKFLOW_SCOPE) {
            let scope = Wait::Scope(ScopeWait::default());
            self.operations.insert(WORKFLOW_SCOPE, OpenOperation::new("scope".to_owned(), self.clock, scope));
        }
        for id in ids.iter().chain([&WORKFLOW_SCOPE]) {
            if let Some(operation) = self.operations.get_mut(id) {
                operation.adopt_standing(history.standing(*id));
            }
        }
    }

    pub(super) fn has_cancelled_callee(&self) -> bool {
        self.calls().any(|(id, call)| call.answered_at.is_none() && self.operations[&id].is_cancelled)
    }
}

/// What can be open in a scope.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Member {
    Operation,
    OpenScope,
    ClosedScope,
}

impl Member {
    fn of(operation: &OpenOperation) -> Self {
        match operation.scope() {
            None => Self::Operation,
            Some(scope) if scope.is_closed => Self::ClosedScope,
            Some(_) => Self::OpenScope,
        }
    }
}

impl Turn {
    /// Whether the commands leave a tree of scopes in which something can still happen.
    pub(super) fn check_scopes(&self, commands: &[Command], ending: Option<OperationId>) -> Result<(), Failure> {
        let invalid = |text: String| Err(Failure::new(kind::INVALID, text));
        let stored = &self.workflow.operations;
        // The members that differ from the record's. `None` is one that has ended.
        let mut changed = BTreeMap::from_iter(ending.map(|id| (id, None)));
        for command in commands {
            let member = |id| changed.get(id).copied().unwrap_or_else(|| stored.get(id).map(Member::of));
            let is_scope = |id| member(id).is_some_and(|member| member != Member::Operation);
            let (id, member) = match command {
                Command::Open(id, _) if member(id).is_some() => {
                    return invalid(format!("operation {id} is already open"));
                }
                Command::Open(id, Operation::Scope { .. }) => (id, Some(Member::OpenScope)),
                Command::Open(id, _) => (id, Some(Member::Operation)),
                Command::Join(id, membership) if membership.scope >= *id => {
                    return invalid(format!("operation {id} must have a higher id than its scope"));
                }
                Command::Close { id, .. } if *id == WORKFLOW_SCOPE || is_scope(id) => (id, Some(Member::ClosedScope)),
                Command::Close { id, .. } => return invalid(format!("operation {id} is not an open scope")),
                Command::Abandon(id) if is_scope(id) => {
                    return invalid(format!("scope {id} cannot be dropped; close it"));
                }
                Command::Abandon(id) if !stored.get(id).is_some_and(is_in_flight) => (id, None),
                Command::End(_) => return Ok(()),
                _ => continue,
            };
            changed.insert(*id, member);
        }
        let unchanged = stored.iter().rev().filter(|(id, _)| !changed.contains_key(id)).map(|(_, it)| Member::of(it));
        if changed.values().flatten().copied().chain(unchanged).all(|member| member == Member::OpenScope) {
            return invalid(HUNG.to_owned());
        }
        Ok(())
    }

    /// Lets the workflow's cancellation, or the timeout of another scope, take effect.
    pub(super) fn cancel_scope(&mut self, id: OperationId, at: Timestamp) {
        let workflow = &mut self.workflow;
        let mut reason = "the scope has timed out".to_owned();
        if let Some(cancellation) = workflow.cancellation.as_mut().filter(|_| id == WORKFLOW_SCOPE) {
            cancellation.is_raised = true;
            reason.clone_from(&cancellation.reason);
        } else if let Some(OpenOperation { wait: Wait::Scope(scope), .. }) = workflow.operations.get_mut(&id) {
            scope.has_timed_out = true;
            self.note("a scope has timed out".to_owned());
        }
        let workflow = &mut self.workflow;
        workflow.awaits_input_since = None;
        workflow.clock = workflow.clock.max(at);
        workflow.journal.push(Entry::Cancelled { scope: id, at: workflow.clock, reason });
    }

    /// Passes the cancellations of their scopes on to these calls' callees.
    pub(super) fn cancel_callees(&mut self, calls: &[OperationId], seal: &Seal) {
        self.send_cancellations(|id, _| calls.contains(&id));
        self.dismiss_obstacles(seal);
    }
}

/// Whether it stays open after the function has dropped it.
fn is_in_flight(operation: &OpenOperation) -> bool {
    matches!(operation.wait, Wait::Step(_) | Wait::Call(_)) && !operation.is_preventable()
}
