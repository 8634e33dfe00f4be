//! The workflow's function and its SDK: async code that evaluates a node. The reference and the simulation both run it.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    future::poll_fn,
    mem::take,
    sync::Arc,
    task::{self, Poll, Waker},
};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, join_all, select_all, try_join_all},
};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::{
    case::{CANCELLED, Id, Lock, Millis, Node, Operation, TIMED_OUT},
    protocol::{Membership, Reply, Request, WORKFLOW},
};

/// What a join does with its other branches when one fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Join {
    /// `Promise.all` and `asyncio.gather`.
    Continues,
    /// `try_join!` of the futures crate.
    Drops,
    /// `asyncio.TaskGroup`, which cancels their open operations and waits for them.
    Cancels,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Error {
    Cancelled,
    TimedOut,
    /// With the failure's kind.
    Failed(String),
}

impl Error {
    pub fn kind(&self) -> &str {
        match self {
            Self::Cancelled => CANCELLED,
            Self::TimedOut => TIMED_OUT,
            Self::Failed(kind) => kind,
        }
    }
}

pub type Ending = Result<Value, Error>;
type TaskId = usize;
const MAIN_TASK: TaskId = 0;

pub struct Function<'a> {
    state: Arc<Mutex<State<'a>>>,
    tasks: Vec<BoxFuture<'a, ()>>,
}

#[derive(Default)]
struct State<'a> {
    requests: Vec<Request>,
    replies: BTreeMap<Id, Reply>,
    /// Operations and scopes that have no reply and were not dropped.
    open: BTreeMap<Id, Member>,
    has_dropped_work: bool,
    /// The scopes whose bodies have ended, each with its first late failure.
    closed: BTreeMap<Id, Option<Error>>,
    /// The inner scopes that will return their body's value unless a late failure comes.
    returning: BTreeSet<Id>,
    task_count: usize,
    new_tasks: Vec<BoxFuture<'a, ()>>,
    /// In the order in which they have ended.
    ended_tasks: Vec<(TaskId, Ending)>,
    branches: BTreeMap<Id, TaskId>,
    /// For each lock, the tickets of its holders and then of its waiters.
    locks: BTreeMap<Id, Vec<usize>>,
    ticket_count: usize,
    undo_list: Vec<&'a Node>,
    /// A task may be able to continue.
    has_progressed: bool,
}

struct Member {
    membership: Membership,
    /// The task that has opened it, and that task's ancestors. Empty for a scope.
    tasks: Vec<TaskId>,
}

/// The `w` of a scope, within one task.
#[derive(Clone)]
struct Context<'a> {
    state: Arc<Mutex<State<'a>>>,
    join: Join,
    has_edit: Arc<dyn Fn(Id) -> bool + Send + Sync + 'a>,
    /// From the outermost to the current one.
    scopes: Vec<Id>,
    tasks: Vec<TaskId>,
}

impl<'a> Function<'a> {
    /// Runs until the function cannot continue. `has_edit` tells whether this version of the code has an edit.
    pub fn start(body: &'a Node, join: Join, has_edit: impl Fn(Id) -> bool + Send + Sync + 'a) -> Self {
        let state = Arc::default();
        let has_edit = Arc::new(has_edit);
        let context = Context { state: Arc::clone(&state), join, has_edit, scopes: vec![WORKFLOW], tasks: Vec::new() };
        context.spawn(move |context| context.run_workflow(body).boxed());
        let mut function = Self { state, tasks: Vec::new() };
        function.run_until_idle();
        function
    }

    /// Returns false for an operation that the function has dropped.
    pub fn resume(&mut self, id: Id, reply: Reply) -> bool {
        let mut state = self.state.lock();
        let Some(member) = state.open.remove(&id) else { return false };
        if let Reply::Failed(kind) = &reply
            && !member.membership.is_cancellable
        {
            state.note_failure(member.membership.scope, kind);
        }
        state.replies.insert(id, reply);
        drop(state);
        self.run_until_idle();
        true
    }

    pub fn take_requests(&mut self) -> Vec<Request> {
        take(&mut self.state.lock().requests)
    }

    pub fn ending(&self) -> Option<Ending> {
        self.state.lock().first_ending(&[MAIN_TASK], |_| true)
    }

    fn run_until_idle(&mut self) {
        loop {
            self.tasks.append(&mut self.state.lock().new_tasks);
            self.tasks.retain_mut(|task| poll_once(task).is_pending());
            if !take(&mut self.state.lock().has_progressed) {
                return;
            }
        }
    }
}

fn poll_once(task: &mut BoxFuture<'_, ()>) -> Poll<()> {
    task.as_mut().poll(&mut task::Context::from_waker(Waker::noop()))
}

impl State<'_> {
    /// A shielded operation or a nested scope that fails after its scope's body has ended fails that scope.
    fn note_failure(&mut self, scope: Id, kind: &str) {
        if let Some(late_failure) = self.closed.get_mut(&scope) {
            late_failure.get_or_insert(Error::Failed(kind.to_owned()));
        }
        if self.returning.remove(&scope) {
            self.requests.push(Request::UndoScope(scope));
        }
    }

    fn close(&mut self, id: Id, has_failed: bool) {
        if let Entry::Vacant(entry) = self.closed.entry(id) {
            entry.insert(None);
            self.requests.push(Request::Close { id, has_failed });
        }
    }

    fn first_ending(&self, tasks: &[TaskId], accepts: fn(&Ending) -> bool) -> Option<Ending> {
        let (_, ending) = self.ended_tasks.iter().find(|(task, ending)| tasks.contains(task) && accepts(ending))?;
        Some(ending.clone())
    }

    fn all_endings(&self, tasks: &[TaskId]) -> Option<Ending> {
        let endings: Option<Vec<Ending>> = tasks.iter().map(|task| self.first_ending(&[*task], |_| true)).collect();
        Some(endings?.into_iter().collect())
    }
}

/// Runs its closure when the code that holds it ends or is dropped.
struct Deferred<F: FnMut()>(F);

impl<F: FnMut()> Drop for Deferred<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

impl<'a> Context<'a> {
    fn evaluate(&self, node: &'a Node) -> BoxFuture<'a, Ending> {
        self.clone().evaluate_node(node).boxed()
    }

    async fn evaluate_node(mut self, node: &'a Node) -> Ending {
        match node {
            Node::Run(operation) => self.run_operation(operation.clone(), is_cancellable(operation)).await,
            Node::Shielded(operation) => self.run_operation(operation.clone(), false).await,
            Node::Seq(nodes) => {
                let mut values = Vec::new();
                for node in nodes {
                    values.push(self.evaluate(node).await?);
                }
                Ok(Value::Array(values))
            }
            Node::All(parts) => self.join(parts).await,
            Node::Settle(parts) => join_all(parts.iter().map(|part| self.evaluate(part))).await.into_iter().collect(),
            Node::Race(parts) => select_all(parts.iter().map(|part| self.evaluate(part))).await.0,
            Node::Scope { id, body, timeout, is_cancellable } => {
                self.run_scope(*id, body, *timeout, *is_cancellable).await
            }
            Node::Outer(body) => {
                self.scopes.pop();
                self.evaluate(body).await
            }
            Node::Spawn(id, body) => {
                let task = self.spawn(move |context| context.evaluate(body));
                self.state.lock().branches.insert(*id, task);
                Ok(Value::Null)
            }
            Node::Await(id) => self.first_of(&[*id]).await,
            Node::Wait { branches, timeout: None, .. } => self.first_of(branches).await,
            Node::Wait { id, branches, timeout: Some(delay) } => {
                let timer = self.run_operation(Operation::Sleep { id: *id, delay: *delay }, true);
                select_all([self.first_of(branches).boxed(), timer.boxed()]).await.0
            }
            Node::Catch { body, catch, only, rethrows } => match self.evaluate(body).await {
                Err(error) if only.is_none_or(|kind| kind == error.kind()) => {
                    let value = json!({ "error": error.kind(), "then": self.evaluate(catch).await? });
                    if *rethrows { Err(error) } else { Ok(value) }
                }
                ending => ending,
            },
            Node::Finally { body, cleanup } => {
                let ending = self.evaluate(body).await;
                self.evaluate(cleanup).await?;
                ending
            }
            Node::Locked(lock, body) => self.run_locked(*lock, body).await,
            Node::Push(node) => {
                self.state.lock().undo_list.push(node);
                Ok(Value::Null)
            }
            Node::Undo => {
                let mut values = Vec::new();
                while let Some(node) = self.pop_undo() {
                    values.push(self.evaluate(node).await?);
                }
                Ok(Value::Array(values))
            }
            Node::DropUndos => {
                self.state.lock().requests.push(Request::DropUndos(self.membership(true).scope));
                Ok(Value::Null)
            }
            Node::Edit { id, old, new } => self.evaluate(if (self.has_edit)(*id) { new } else { old }).await,
        }
    }

    fn pop_undo(&self) -> Option<&'a Node> {
        self.state.lock().undo_list.pop()
    }

    async fn until<T>(&self, find: impl Fn(&mut State<'a>) -> Option<T>) -> T {
        poll_fn(|_| find(&mut self.state.lock()).map_or(Poll::Pending, Poll::Ready)).await
    }

    fn membership(&self, is_cancellable: bool) -> Membership {
        Membership { scope: *self.scopes.last().expect("`outer` is used within a scope"), is_cancellable }
    }

    /// The task runs up to its first operation at once, as an async function in JavaScript does.
    fn spawn(&self, code: impl FnOnce(Self) -> BoxFuture<'a, Ending>) -> TaskId {
        let id = self.state.lock().task_count;
        self.state.lock().task_count += 1;
        let evaluation = code(Self { tasks: [&self.tasks[..], &[id]].concat(), ..self.clone() });
        let state = Arc::clone(&self.state);
        let mut task = evaluation
            .map(move |ending| {
                let mut state = state.lock();
                state.ended_tasks.push((id, ending));
                state.has_progressed = true;
            })
            .boxed();
        if poll_once(&mut task).is_pending() {
            let mut state = self.state.lock();
            state.new_tasks.push(task);
            state.has_progressed = true;
        }
        id
    }

    async fn first_of(&self, branches: &[Id]) -> Ending {
        let tasks = Vec::from_iter(branches.iter().map(|id| self.state.lock().branches[id]));
        self.until(|state| state.first_ending(&tasks, |_| true)).await
    }

    async fn join(&self, parts: &'a [Node]) -> Ending {
        if self.join == Join::Drops {
            return try_join_all(parts.iter().map(|part| self.evaluate(part))).await.map(Value::Array);
        }
        let tasks = Vec::from_iter(parts.iter().map(|part| self.spawn(move |context| context.evaluate(part))));
        let ending = self.until(|state| state.first_ending(&tasks, Result::is_err).or(state.all_endings(&tasks))).await;
        if ending.is_err() && self.join == Join::Cancels {
            self.cancel_tasks(&tasks);
            self.until(|state| state.all_endings(&tasks).map(drop)).await;
        }
        ending
    }

    fn cancel_tasks(&self, tasks: &[TaskId]) {
        let State { open, requests, .. } = &mut *self.state.lock();
        let members = open.iter().filter(|(_, member)| member.tasks.iter().any(|task| tasks.contains(task)));
        requests.extend(members.map(|(id, _)| Request::Cancel(*id)));
    }

    fn open(&self, id: Id, member: Member, request: Request) {
        let mut state = self.state.lock();
        state.open.insert(id, member);
        state.requests.push(request);
    }

    async fn run_operation(&self, operation: Operation, is_cancellable: bool) -> Ending {
        let id = operation.id();
        let is_work = matches!(operation, Operation::Step(_) | Operation::Call(_));
        let membership = self.membership(is_cancellable);
        self.open(id, Member { membership, tasks: self.tasks.clone() }, Request::Open(operation, membership));
        let _drop_if_open = Deferred(|| {
            let mut state = self.state.lock();
            if state.open.remove(&id).is_some() {
                state.has_dropped_work |= is_work;
                state.requests.push(Request::Drop(id));
            }
        });
        match self.until(|state| state.replies.remove(&id)).await {
            Reply::Value(value) => Ok(value),
            Reply::Elapsed => Ok(Value::Null),
            Reply::Failed(kind) => Err(Error::Failed(kind)),
            Reply::Cancelled => Err(Error::Cancelled),
        }
    }

    async fn run_workflow(self, body: &'a Node) -> Ending {
        let ending = self.evaluate(body).await;
        if self.state.lock().open.is_empty() && !self.state.lock().has_dropped_work {
            return ending;
        }
        self.state.lock().open.insert(WORKFLOW, Member { membership: self.membership(true), tasks: Vec::new() });
        self.close_scope(WORKFLOW, ending).await
    }

    async fn run_scope(&self, id: Id, body: &'a Node, timeout: Option<Millis>, is_cancellable: bool) -> Ending {
        let membership = self.membership(is_cancellable);
        self.open(id, Member { membership, tasks: Vec::new() }, Request::OpenScope { id, membership, timeout });
        let _close_if_dropped = Deferred(|| {
            let mut state = self.state.lock();
            // Dropping a scope cancels its body, unless that has ended.
            if !state.closed.contains_key(&id) {
                state.requests.push(Request::UndoScope(id));
            }
            state.close(id, false);
            state.returning.remove(&id);
        });
        let inner = Self { scopes: [&self.scopes[..], &[id]].concat(), ..self.clone() };
        let ending = inner.evaluate(body).await;
        match ending {
            Ok(_) => _ = self.state.lock().returning.insert(id),
            Err(_) => self.state.lock().requests.push(Request::UndoScope(id)),
        }
        let ending = self.close_scope(id, ending).await;
        if let Err(Error::Failed(kind)) = &ending {
            self.state.lock().note_failure(membership.scope, kind);
        }
        ending
    }

    async fn close_scope(&self, id: Id, ending: Ending) -> Ending {
        self.state.lock().close(id, matches!(ending, Err(Error::Failed(_) | Error::TimedOut)));
        let reply = self.until(|state| state.replies.remove(&id)).await;
        let late_failure = self.state.lock().closed[&id].clone();
        match (late_failure, ending) {
            (Some(failure), _) => Err(failure),
            (None, Err(Error::Cancelled)) if reply == Reply::Elapsed => Err(Error::TimedOut),
            (None, ending) => ending,
        }
    }

    async fn run_locked(&self, lock: Lock, body: &'a Node) -> Ending {
        let ticket = self.state.lock().ticket_count;
        self.state.lock().ticket_count += 1;
        self.state.lock().locks.entry(lock.id).or_default().push(ticket);
        let _release = Deferred(|| {
            let mut state = self.state.lock();
            state.locks.entry(lock.id).or_default().retain(|other| *other != ticket);
            state.has_progressed = true;
        });
        self.until(|state| state.locks[&lock.id].iter().take(lock.size).find(|it| **it == ticket).copied()).await;
        self.evaluate(body).await
    }
}

fn is_cancellable(operation: &Operation) -> bool {
    match operation {
        Operation::Step(step) => step.is_cancellable,
        Operation::Call(call) => call.is_cancellable,
        Operation::Sleep { .. } | Operation::Receive(_) => true,
    }
}
