//! The scopes and open operations of one function, and the rules that say which of them are cancelled.

use std::{collections::BTreeMap, iter};

use serde_json::Value;

use crate::{
    case::{Id, Millis, Operation, Signal},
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
    pub(super) failed_tries: u32,
    /// A step's next try begins no earlier.
    pub(super) not_before: Millis,
    /// It was opened after a deadline or a cancellation that has yet to take effect, so it can only be cancelled.
    pub(super) is_too_late: bool,
    /// When a call's cancellation was passed on.
    pub(super) forwarded_at: Option<Millis>,
    is_cancelled: bool,
    pub(super) is_dropped: bool,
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
        Self { clock, scopes: [(WORKFLOW, Scope::default())].into(), members: Vec::new(), history: Vec::new() }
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
                let is_over = |id: Id| self.scopes[&id].deadline.is_some_and(|deadline| deadline < self.clock);
                let is_too_late = self.cancelling_scopes(membership).any(is_over);
                self.members.push(Member {
                    operation,
                    membership,
                    phase: Phase::Idle,
                    opened_at: self.clock,
                    response: self.history.len(),
                    failed_tries: 0,
                    not_before: self.clock,
                    is_too_late,
                    forwarded_at: None,
                    is_cancelled: false,
                    is_dropped: false,
                });
            }
            Request::OpenScope { id, membership, timeout } => {
                let deadline = timeout.map(|timeout| self.clock + timeout);
                self.scopes.insert(id, Scope { membership: Some(membership), deadline, ..Scope::default() });
            }
            Request::Close { id, .. } => self.scope_mut(id).is_closed = true,
            Request::Cancel(id) => self.member_mut(id).is_cancelled = true,
            Request::Drop(id) => self.member_mut(id).is_dropped = true,
        }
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
        self.is_in_cancelled_scope(member.membership)
            || member.is_cancelled && is_cancellable
            || member.is_dropped && (is_cancellable || !member.is_call())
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
        iter::successors(Some(scope), |id| Some(self.scopes[id].membership?.scope)).any(|id| id == outer)
    }

    /// A scope has timed out only if no outer cancellation applies to it.
    pub(super) fn finish_scope(&mut self, id: Id) -> Reply {
        self.scope_mut(id).is_finished = true;
        let scope = &self.scopes[&id];
        let is_own_timeout = scope.membership.is_some_and(|membership| !self.is_in_cancelled_scope(membership));
        if scope.is_interrupted && is_own_timeout { Reply::Elapsed } else { Reply::Value(Value::Null) }
    }
}
