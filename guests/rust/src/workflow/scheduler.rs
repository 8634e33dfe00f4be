//! The state that the executor shares with the futures of operations and scopes. It collects their requests to the
//! host, and keeps each outcome until its future is polled. The host decides what a scope cancels.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::{Poll, Waker};

use super::Error;
use super::tries::Tries;
use super::wit::{
    Document, Membership, Note, Operation, OperationRequest, Outcome, Request, ScopeClosing, ScopeRequest, StepLimits,
};
use crate::log;

pub(super) const WORKFLOW_SCOPE: u32 = 0;

/// An operation, as the function has described it.
pub(super) struct Description {
    pub operation: Operation,
    /// A step's arguments or a receive's key.
    pub input: Option<String>,
    pub limits: Option<StepLimits>,
    pub scope: u32,
    pub is_cancellable: bool,
    pub has_undo: bool,
}

/// A `try_join_all`, which cancels the operations of its branches when one of them has failed.
pub(super) struct Join {
    outer: Option<Rc<Join>>,
    has_failed: Cell<bool>,
}

impl Join {
    fn is_cancelling(&self) -> bool {
        self.has_failed.get() || self.outer.as_deref().is_some_and(Self::is_cancelling)
    }
}

#[derive(Default)]
pub(super) struct Scheduler {
    /// It is never borrowed while the function's code runs.
    state: RefCell<State>,
    tries: Tries,
}

#[derive(Default)]
struct State {
    last_id: u32,
    /// The ids above this one are unknown to the host.
    last_submitted_id: u32,
    requests: Vec<Request>,
    /// About scopes. They follow the requests.
    notes: Vec<(u32, Note)>,
    operations: BTreeMap<u32, OpenOperation>,
    scopes: BTreeMap<u32, OpenScope>,
    /// The outcomes that their futures have not taken yet.
    outcomes: BTreeMap<u32, Result<Outcome, Error>>,
    /// The failures among them, also after their futures have been dropped.
    unhandled: BTreeMap<u32, Error>,
    /// The operations and scopes that a `wait` has polled, with its `wait_depth`.
    watched: BTreeMap<u32, u32>,
    /// How many nested `wait`s are being polled.
    wait_depth: u32,
    /// The shielded steps and calls whose futures were dropped, with the scope that gets their late failure.
    dropped_shielded: BTreeMap<u32, u32>,
    /// The innermost join whose branch is being polled.
    join: Option<Rc<Join>>,
    /// The last error that the branch which is being polled has got.
    last_error: Option<ErrorRank>,
}

/// A join returns the error of the branch with the lowest rank.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ErrorRank {
    /// Of an operation or a scope with `cancellable(false)`.
    ShieldedFailure,
    Failure,
    Cancellation,
}

struct OpenOperation {
    member: Membership,
    kind: Kind,
    has_undo: bool,
    waker: Waker,
    /// The join in which it was last polled.
    join: Option<Rc<Join>>,
    is_cancelled: bool,
    /// False from [`Scheduler::wake_new_steps`] until its next poll.
    is_polled: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Step,
    Call,
    Wait,
}

#[derive(Default)]
struct OpenScope {
    has_body_ended: bool,
    /// The first failure of a shielded operation or of a nested scope after the body's end.
    late_failure: Option<Error>,
    waker: Option<Waker>,
}

impl OpenOperation {
    /// Returns the request that cancels this operation, once, if its join has failed.
    fn cancel_with_join(&mut self) -> Option<Request> {
        if self.is_cancelled || !self.member.cancellable || !self.join.as_deref().is_some_and(Join::is_cancelling) {
            return None;
        }
        self.is_cancelled = true;
        Some(Request::Cancel(self.member.id))
    }
}

impl State {
    fn add_member(&mut self, scope: u32, cancellable: bool) -> Membership {
        self.last_id += 1;
        Membership { id: self.last_id, scope, cancellable }
    }

    fn open(&mut self, description: &Description, waker: &Waker) -> u32 {
        let member = self.add_member(description.scope, description.is_cancellable);
        let input = description.input.clone();
        let (kind, arguments, key) = match description.operation {
            Operation::Step(_) => (Kind::Step, input.map(String::into_bytes), None),
            Operation::Call(_) => (Kind::Call, input.map(String::into_bytes), None),
            Operation::Sleep(_) | Operation::Receive(_) => (Kind::Wait, None, input),
        };
        let operation = description.operation.clone();
        let limits = description.limits;
        self.requests.push(Request::Open(OperationRequest { member, operation, arguments, key, limits }));
        let waker = waker.clone();
        let has_undo = description.has_undo;
        let open = OpenOperation { member, kind, has_undo, waker, join: None, is_cancelled: false, is_polled: true };
        self.operations.insert(member.id, open);
        member.id
    }

    /// Returns whether the scope will fail with this error.
    fn record_late_failure(&mut self, id: u32, error: &Error) -> bool {
        let Some(scope) = self.scopes.get_mut(&id) else { return false };
        if !scope.has_body_ended || scope.late_failure.is_some() {
            return false;
        }
        scope.late_failure = Some(error.clone());
        self.notes.push((id, Note::ScopeFailed));
        true
    }

    /// Reports a failure of shielded work whose future has been dropped.
    fn report_dropped_failure(&mut self, scope: u32, error: &Error) {
        if !self.record_late_failure(scope, error) {
            log::warn(format_args!("a shielded operation has failed, and its future was dropped: {error}"));
        }
    }

    fn note_pending(&mut self, id: u32) {
        if self.wait_depth > 0 {
            let depth = self.watched.entry(id).or_default();
            *depth = self.wait_depth.max(*depth);
        }
    }

    fn take_outcome(&mut self, id: u32) -> Option<Result<Outcome, Error>> {
        let outcome = self.outcomes.remove(&id)?;
        self.unhandled.remove(&id);
        self.watched.remove(&id);
        Some(outcome)
    }

    /// A `wait` handles the failures of its futures, but not one that their own code drops while it polls them.
    fn discard_outcome(&mut self, id: u32) {
        self.outcomes.remove(&id);
        let has_lost_wait = self.watched.remove(&id).is_some_and(|depth| depth > self.wait_depth);
        if !has_lost_wait {
            return;
        }
        if let Some(error) = self.unhandled.remove(&id) {
            log::warn(format_args!("a future has failed after its wait had ended: {error}"));
        }
    }
}

/// For the futures of operations.
impl Scheduler {
    pub(super) fn tries(&self) -> &Tries {
        &self.tries
    }

    /// Returns the operation's outcome, or opens the operation and sets `id` unless it is open.
    pub(super) fn poll(
        &self,
        id: &mut Option<u32>,
        description: &Description,
        waker: &Waker,
    ) -> Poll<Result<Outcome, Error>> {
        let state = &mut *self.state.borrow_mut();
        if let Some(outcome) = id.and_then(|id| state.take_outcome(id)) {
            match outcome {
                Err(Error::Cancelled(_)) => state.last_error = Some(ErrorRank::Cancellation),
                Err(_) if description.is_cancellable => state.last_error = Some(ErrorRank::Failure),
                Err(_) => state.last_error = Some(ErrorRank::ShieldedFailure),
                Ok(_) => {}
            }
            return Poll::Ready(outcome);
        }
        let open_id = match *id {
            Some(known) if state.operations.contains_key(&known) => known,
            _ => *id.insert(state.open(description, waker)),
        };
        let open = state.operations.get_mut(&open_id).expect("the operation was found or opened above");
        open.waker.clone_from(waker);
        open.join.clone_from(&state.join);
        open.is_polled = true;
        state.requests.extend(open.cancel_with_join());
        state.note_pending(open_id);
        Poll::Pending
    }

    /// Forgets an operation whose future has been dropped.
    pub(super) fn abandon(&self, id: u32) {
        let state = &mut *self.state.borrow_mut();
        state.discard_outcome(id);
        let Some(open) = state.operations.remove(&id) else { return };
        if id <= state.last_submitted_id {
            if open.kind != Kind::Wait && !open.member.cancellable {
                state.dropped_shielded.insert(id, open.member.scope);
            }
            state.requests.push(Request::Drop(id));
        }
    }

    pub(super) fn add_note(&self, id: u32, note: Note) {
        self.state.borrow_mut().notes.push((id, note));
    }

    pub(super) fn set_status(&self, status: Option<Document>) {
        self.state.borrow_mut().requests.push(Request::SetStatus(status));
    }
}

/// For the futures of scopes.
impl Scheduler {
    pub(super) fn open_scope(&self, outer: u32, cancellable: bool, timeout: Option<u64>) -> Membership {
        let mut state = self.state.borrow_mut();
        let member = state.add_member(outer, cancellable);
        state.scopes.insert(member.id, OpenScope::default());
        state.requests.push(Request::OpenScope(ScopeRequest { member, timeout }));
        member
    }

    pub(super) fn last_id(&self) -> u32 {
        self.state.borrow().last_id
    }

    pub(super) fn end_body(&self, id: u32) {
        self.state.borrow_mut().scopes.entry(id).or_default().has_body_ended = true;
    }

    pub(super) fn close_scope(&self, id: u32, failed: bool) {
        self.end_body(id);
        self.state.borrow_mut().requests.push(Request::CloseScope(ScopeClosing { id, failed }));
    }

    /// Waits until nothing in a closed scope is open. Returns whether its own timeout has cancelled it, or its late
    /// failure.
    pub(super) fn poll_scope(&self, id: u32, waker: &Waker) -> Poll<Result<bool, Error>> {
        let mut state = self.state.borrow_mut();
        let Some(outcome) = state.take_outcome(id) else {
            state.scopes.entry(id).or_default().waker = Some(waker.clone());
            state.note_pending(id);
            return Poll::Pending;
        };
        Poll::Ready(outcome.map(|outcome| matches!(outcome, Outcome::Elapsed)))
    }

    /// Reports the failure with which a scope has ended to the scope and the join around it.
    pub(super) fn record_scope_failure(&self, member: Membership, error: &Error) {
        let mut state = self.state.borrow_mut();
        let rank = if member.cancellable { ErrorRank::Failure } else { ErrorRank::ShieldedFailure };
        state.last_error = Some(state.last_error.map_or(rank, |last| last.min(rank)));
        state.record_late_failure(member.scope, error);
    }

    /// Forgets a scope whose future has been dropped. The scope around it takes over its late failures.
    pub(super) fn abandon_scope(&self, member: Membership) {
        let mut state = self.state.borrow_mut();
        let id = member.id;
        if let Some(error) = state.scopes.get_mut(&id).and_then(|scope| scope.late_failure.take()) {
            state.unhandled.insert(id, error);
        }
        state.discard_outcome(id);
        let Some(scope) = state.scopes.remove(&id) else { return };
        for owner in state.dropped_shielded.values_mut().filter(|owner| **owner == id) {
            *owner = member.scope;
        }
        if !scope.has_body_ended {
            // Dropping a future cancels it.
            state.notes.push((id, Note::ScopeFailed));
            state.requests.push(Request::CloseScope(ScopeClosing { id, failed: false }));
        }
    }
}

/// For `try_join_all`.
impl Scheduler {
    pub(super) fn create_join(&self) -> Rc<Join> {
        Rc::new(Join { outer: self.state.borrow().join.clone(), has_failed: Cell::new(false) })
    }

    /// Calls `poll`. The operations that it polls belong to `join`.
    pub(super) fn poll_in<T>(&self, join: Option<Rc<Join>>, poll: impl FnOnce() -> T) -> T {
        let outer = std::mem::replace(&mut self.state.borrow_mut().join, join);
        let output = poll();
        self.state.borrow_mut().join = outer;
        output
    }

    /// Cancels the join's open operations, and those that it opens later.
    pub(super) fn cancel_join(&self, join: &Join) {
        if !join.has_failed.replace(true) {
            let state = &mut *self.state.borrow_mut();
            state.requests.extend(state.operations.values_mut().filter_map(OpenOperation::cancel_with_join));
        }
    }

    pub(super) fn replace_last_error(&self, rank: Option<ErrorRank>) -> Option<ErrorRank> {
        std::mem::replace(&mut self.state.borrow_mut().last_error, rank)
    }
}

/// For `wait`.
impl Scheduler {
    /// Calls `poll`. If an operation that it leaves pending fails and is never polled again, that is only logged.
    pub(super) fn poll_watched<T>(&self, poll: impl FnOnce() -> T) -> T {
        self.state.borrow_mut().wait_depth += 1;
        let output = poll();
        self.state.borrow_mut().wait_depth -= 1;
        output
    }
}

/// For the executor.
impl Scheduler {
    /// Keeps an outcome for its future, and wakes that. Of a dropped future, only a shielded failure counts.
    pub(super) fn deliver(&self, id: u32, mut outcome: Result<Outcome, Error>) {
        let mut state = self.state.borrow_mut();
        let mut is_handled = false;
        let waker = if let Some(open) = state.operations.remove(&id) {
            if let Err(error @ Error::Failure(_)) = &outcome {
                is_handled = !open.member.cancellable && state.record_late_failure(open.member.scope, error);
            }
            Some(open.waker)
        } else if let Some(scope) = state.scopes.remove(&id) {
            outcome = scope.late_failure.map_or(outcome, Err);
            scope.waker
        } else {
            if let (Some(scope), Err(error @ Error::Failure(_))) = (state.dropped_shielded.remove(&id), &outcome) {
                state.report_dropped_failure(scope, error);
            }
            return;
        };
        if let (Err(error @ Error::Failure(_)), false) = (&outcome, is_handled) {
            state.unhandled.insert(id, error.clone());
        }
        state.outcomes.insert(id, outcome);
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    pub(super) fn is_operation(&self, id: u32) -> bool {
        self.state.borrow().operations.contains_key(&id)
    }

    pub(super) fn wake(&self, id: u32) {
        let waker = self.state.borrow().operations.get(&id).map(|open| open.waker.clone());
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Wakes the steps, and the calls with an undo, that the next response would open. Returns whether there are any.
    /// That response leaves out those that are not polled again.
    pub(super) fn wake_new_steps(&self) -> bool {
        let mut state = self.state.borrow_mut();
        let first = state.last_submitted_id + 1;
        let mut wakers = Vec::new();
        for (_, open) in
            state.operations.range_mut(first..).filter(|(_, open)| open.kind == Kind::Step || open.has_undo)
        {
            open.is_polled = false;
            wakers.push(open.waker.clone());
        }
        drop(state);
        wakers.iter().for_each(Waker::wake_by_ref);
        !wakers.is_empty()
    }

    pub(super) fn request_count(&self) -> usize {
        self.state.borrow().requests.len()
    }

    /// Returns the next response. The host never learns of an operation that was dropped before its first response.
    pub(super) fn take_requests(&self) -> Vec<Request> {
        let state = &mut *self.state.borrow_mut();
        let mut requests = std::mem::take(&mut state.requests);
        requests.retain(|request| match request {
            Request::Open(OperationRequest { member: Membership { id, .. }, .. }) | Request::Cancel(id) => {
                if state.operations.get(id).is_some_and(|open| !open.is_polled) {
                    state.operations.remove(id);
                }
                state.operations.contains_key(id)
            }
            _ => true,
        });
        state.last_submitted_id = state.last_id;
        requests
    }

    pub(super) fn has_undo(&self, id: u32) -> bool {
        self.state.borrow().operations.get(&id).is_some_and(|open| open.has_undo)
    }

    pub(super) fn take_notes(&self) -> Vec<(u32, Note)> {
        std::mem::take(&mut self.state.borrow_mut().notes)
    }

    /// The oldest failure that the function has not looked at.
    pub(super) fn unhandled_failure(&self) -> Option<Error> {
        self.state.borrow().unhandled.values().next().cloned()
    }
}
