//! The scopes and open operations of one function, and the rules that say which of them are cancelled or undone.

use std::{collections::BTreeMap, iter};

use serde_json::Value;

use crate::{
    case::{Id, Millis, Operation, Signal, Step},
    protocol::{Membership, Reply, Request, WORKFLOW},
};

#[derive(Clone)]
pub(super) struct Workflow {
    pub(super) clock: Millis,
    pub(super) scopes: BTreeMap<Id, Scope>,
    /// In the order of opening.
    pub(super) members: Vec<Member>,
    /// The replies that the function has got.
    pub(super) history: Vec<(Id, Reply)>,
    /// The undos of the successful operations in the order of their outcomes, each with its operation's scope.
    undos: Vec<(Id, Step)>,
    /// The function has opened an operation with an undo.
    pub(super) declares_undos: bool,
    /// How many of the observed commits are known to have happened.
    pub(super) known_commits: usize,
}

#[derive(Clone, Default)]
pub(super) struct Scope {
    /// `None` for the workflow.
    membership: Option<Membership>,
    pub(super) deadline: Option<Millis>,
    /// Its timeout has taken effect, or for the workflow its cancellation.
    pub(super) is_interrupted: bool,
    /// Its body has ended.
    pub(super) is_closed: bool,
    /// It ends with an error, so it runs its undos first.
    is_undoing: bool,
    /// Decided before its first undo, so a later cancellation does not change it.
    outcome: Option<Reply>,
    is_finished: bool,
}

/// An open operation.
#[derive(Clone)]
pub(super) struct Member {
    pub(super) operation: Operation,
    membership: Membership,
    pub(super) phase: Phase,
    pub(super) opened_at: Millis,
    /// The length of the history at its opening.
    pub(super) response: usize,
    /// The workflow's `known_commits` at its opening. Its own commit must follow those.
    pub(super) earlier_commits: usize,
    pub(super) failed_tries: u32,
    /// A step's last try has neither returned nor failed finally, so it may have had its effect.
    pub(super) is_in_doubt: bool,
    /// A step's next try begins no earlier.
    pub(super) not_before: Millis,
    /// It was opened after a deadline or a cancellation that has yet to take effect, so it can only be cancelled.
    pub(super) is_too_late: bool,
    /// When a call's cancellation was passed on.
    pub(super) forwarded_at: Option<Millis>,
    is_cancelled: bool,
    pub(super) is_dropped: bool,
    /// The host has opened it to undo another operation. The function does not know it.
    pub(super) is_undo: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Phase {
    /// A sleep, a receive, a step without a try, or a call that is unsent.
    Idle,
    /// The try may have begun, or the call been sent, since this time. A run decides that only once it matters.
    Ready(Millis),
    Running(Millis),
    /// The error waits for the running tries.
    Held(Reply),
    /// Its failure would have left the function, so the workflow waits for an operator or a cancellation.
    Suspended,
}

impl Member {
    pub(super) fn id(&self) -> Id {
        self.operation.id()
    }

    pub(super) fn is_step(&self) -> bool {
        matches!(self.operation, Operation::Step(_))
    }

    pub(super) fn is_call(&self) -> bool {
        matches!(self.operation, Operation::Call(_))
    }

    /// A step with an undo reaches its outcome once it has been tried.
    pub(super) fn must_finish(&self) -> bool {
        self.is_in_doubt && self.operation.undo().is_some()
    }

    pub(super) fn timer(&self) -> Option<Millis> {
        match &self.operation {
            Operation::Sleep { delay, .. } => Some(self.opened_at + delay),
            Operation::Receive(receive) => Some(self.opened_at + receive.timeout?),
            Operation::Step(_) | Operation::Call(_) => None,
        }
    }

    pub(super) fn matches(&self, signal: Signal) -> bool {
        let Operation::Receive(receive) = &self.operation else { return false };
        signal.is_json
            && receive.event_types.contains(&signal.event_type)
            && (receive.key.is_none() || receive.key == signal.group)
    }
}

impl Workflow {
    pub(super) fn new(clock: Millis) -> Self {
        let scopes = [(WORKFLOW, Scope::default())].into();
        Self {
            clock,
            scopes,
            members: Vec::new(),
            history: Vec::new(),
            undos: Vec::new(),
            declares_undos: false,
            known_commits: 0,
        }
    }

    pub(super) fn scope_mut(&mut self, id: Id) -> &mut Scope {
        self.scopes.get_mut(&id).expect("the function has opened the scope")
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.scopes[&WORKFLOW].is_interrupted
    }

    /// A suspended workflow continues, so a shielded step that it has failed on is tried again.
    pub(super) fn cancel(&mut self) {
        self.scope_mut(WORKFLOW).is_interrupted = true;
        for index in 0..self.members.len() {
            let member = &self.members[index];
            if member.phase == Phase::Suspended && member.is_step() && !self.is_doomed(member) {
                self.members[index].phase = Phase::Idle;
            }
        }
    }

    /// Whether a callee may still be ending after its cancellation. A failure is final then.
    pub(super) fn has_cancelled_callee(&self) -> bool {
        self.members.iter().any(|member| member.forwarded_at.is_some() && matches!(member.phase, Phase::Running(_)))
    }

    pub(super) fn apply(&mut self, request: Request) {
        match request {
            Request::Open(operation, membership) => {
                self.declares_undos |= operation.undo().is_some();
                self.members.push(self.new_member(operation, membership));
            }
            Request::OpenScope { id, membership, timeout } => {
                let deadline = timeout.map(|timeout| self.clock + timeout);
                self.scopes.insert(id, Scope { membership: Some(membership), deadline, ..Scope::default() });
            }
            Request::Close { id, .. } => self.scope_mut(id).is_closed = true,
            Request::Cancel(id) => self.member_mut(id).is_cancelled = true,
            Request::Drop(id) => self.member_mut(id).is_dropped = true,
            Request::UndoScope(id) => self.scope_mut(id).is_undoing = true,
            Request::DropUndos(id) => {
                let kept = self.undos.iter().filter(|(scope, _)| self.holder(*scope) != id);
                self.undos = kept.cloned().collect();
            }
        }
    }

    fn new_member(&self, operation: Operation, membership: Membership) -> Member {
        let is_over = |id: Id| self.scopes[&id].deadline.is_some_and(|deadline| deadline < self.clock);
        Member {
            operation,
            membership,
            phase: Phase::Idle,
            opened_at: self.clock,
            response: self.history.len(),
            earlier_commits: self.known_commits,
            failed_tries: 0,
            is_in_doubt: false,
            not_before: self.clock,
            is_too_late: self.cancelling_scopes(membership).any(is_over),
            forwarded_at: None,
            is_cancelled: false,
            is_dropped: false,
            is_undo: false,
        }
    }

    /// The scope that holds the undos of this scope's operations. One that has ended has passed them outwards.
    fn holder(&self, scope: Id) -> Id {
        self.scopes_from(scope).find(|id| !self.scopes[id].is_finished).unwrap_or(WORKFLOW)
    }

    /// Follows the result of an operation, whether or not the function gets it.
    pub(super) fn note_result(&mut self, member: &Member) {
        self.undos.extend(member.operation.undo().map(|undo| (member.membership.scope, undo.clone())));
    }

    pub(super) fn has_undos(&self) -> bool {
        !self.undos.is_empty()
    }

    /// Opens the latest undo of an empty scope that ends with an error. Returns false if it has none to run.
    pub(super) fn open_next_undo(&mut self, id: Id) -> bool {
        let latest = self.undos.iter().rposition(|(scope, _)| self.is_within(*scope, id));
        let Some(index) = latest.filter(|_| self.scopes[&id].is_undoing) else { return false };
        self.decide_outcome(id);
        let (_, undo) = self.undos.remove(index);
        let member = self.new_member(Operation::Step(undo), Membership { scope: id, is_cancellable: false });
        self.members.push(Member { is_undo: true, ..member });
        true
    }

    /// Leaves only the undos to run, after the open operations. The function gets no further reply.
    pub(super) fn conclude(&mut self) {
        self.members.retain(|member| member.is_undo || member.phase != Phase::Suspended);
        for member in &mut self.members {
            member.is_dropped = !member.is_undo;
        }
        for scope in self.scopes.values_mut() {
            scope.is_finished = true;
        }
        let outermost = self.scope_mut(WORKFLOW);
        *outermost = Scope { is_closed: true, is_undoing: true, is_finished: false, ..outermost.clone() };
    }

    fn member_mut(&mut self, id: Id) -> &mut Member {
        self.members.iter_mut().find(|member| member.id() == id).expect("the operation is open")
    }

    /// The scopes whose cancellation reaches a member: the enclosing ones, up to the first shield.
    fn cancelling_scopes(&self, membership: Membership) -> impl Iterator<Item = Id> {
        let unless_shielded = |membership: Membership| membership.is_cancellable.then_some(membership.scope);
        iter::successors(unless_shielded(membership), move |id| unless_shielded(self.scopes[id].membership?))
    }

    fn is_in_cancelled_scope(&self, membership: Membership) -> bool {
        self.cancelling_scopes(membership).any(|id| self.scopes[&id].is_interrupted || self.scopes[&id].is_closed)
    }

    pub(super) fn is_shielded(&self, member: &Member) -> bool {
        self.cancelling_scopes(member.membership).all(|id| id != WORKFLOW)
    }

    /// Whether it may begin nothing further.
    pub(super) fn is_doomed(&self, member: &Member) -> bool {
        let is_cancellable = member.membership.is_cancellable;
        let is_cancelled = self.is_in_cancelled_scope(member.membership)
            || member.is_cancelled && is_cancellable
            || member.is_dropped && (is_cancellable || !member.is_call());
        is_cancelled && !member.must_finish()
    }

    /// The error that it raises once no try is running.
    pub(super) fn error(&self, member: &Member) -> Option<Reply> {
        match &member.phase {
            Phase::Idle if self.is_doomed(member) => Some(Reply::Cancelled),
            Phase::Held(_) if member.is_call() && self.is_doomed(member) => Some(Reply::Cancelled),
            Phase::Held(error) => Some(error.clone()),
            _ => None,
        }
    }

    /// Whether an error is pending, so that no try may begin.
    pub(super) fn is_paused(&self) -> bool {
        self.members.iter().any(|member| member.phase == Phase::Suspended || self.error(member).is_some())
    }

    pub(super) fn has_running_try(&self) -> bool {
        self.members.iter().any(|member| member.is_step() && matches!(member.phase, Phase::Running(_)))
    }

    /// The closed scopes in which nothing is open.
    pub(super) fn empty_scopes(&self) -> impl Iterator<Item = Id> {
        let closing = || self.scopes.iter().filter(|(_, scope)| scope.is_closed && !scope.is_finished);
        closing().map(|(id, _)| *id).filter(move |id| {
            let scopes = closing().filter_map(|(_, scope)| scope.membership);
            let mut open = self.members.iter().map(|member| member.membership).chain(scopes);
            !open.any(|membership| self.is_within(membership.scope, *id))
        })
    }

    fn is_within(&self, scope: Id, outer: Id) -> bool {
        self.scopes_from(scope).any(|id| id == outer)
    }

    /// The scope and those around it, from the innermost.
    fn scopes_from(&self, scope: Id) -> impl Iterator<Item = Id> {
        iter::successors(Some(scope), |id| Some(self.scopes[id].membership?.scope))
    }

    /// A scope has timed out only if no outer cancellation applies to it.
    pub(super) fn finish_scope(&mut self, id: Id) -> Reply {
        self.scope_mut(id).is_finished = true;
        self.decide_outcome(id)
    }

    fn decide_outcome(&mut self, id: Id) -> Reply {
        let scope = &self.scopes[&id];
        let is_own_timeout = scope.membership.is_some_and(|membership| !self.is_in_cancelled_scope(membership));
        let outcome = if scope.is_interrupted && is_own_timeout { Reply::Elapsed } else { Reply::Value(Value::Null) };
        self.scope_mut(id).outcome.get_or_insert(outcome).clone()
    }
}
