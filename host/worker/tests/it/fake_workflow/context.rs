//! The operations of a fake function. Each opens when it is created, and is cancelled if it is dropped unfinished.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::poll_fn,
    ops::Deref,
    pin::Pin,
    sync::Arc,
    task::{self, Poll},
    time::Duration,
};

use futures_util::future::select;
use parking_lot::Mutex;
use sprag_core::{
    outcome::Failure,
    time::Timestamp,
    workflow::{
        Call, Command, Membership, Operation, OperationId, Resolution, Setting, Settings, StepLimits, WORKFLOW_SCOPE,
    },
};

use super::{DECISION, document, text_of};
use crate::world::SOURCE;

/// What an operation raises, or a function fails with.
#[derive(Debug)]
pub(crate) enum Raised {
    Failed(Thrown),
    Cancelled,
    /// The function refuses a signal without naming it.
    DeadLetter(String),
    /// The function refuses the signal that this receive has taken.
    InvalidSignal(OperationId),
}

/// A failure, with the operations that have caused it.
#[derive(Debug)]
pub(crate) struct Thrown {
    pub(crate) failure: Failure,
    pub(crate) causes: BTreeSet<OperationId>,
}

impl From<Failure> for Thrown {
    fn from(failure: Failure) -> Self {
        Self { failure, causes: BTreeSet::new() }
    }
}

impl Deref for Thrown {
    type Target = Failure;

    fn deref(&self) -> &Failure {
        &self.failure
    }
}

/// `None` after a sleep, a timeout, or a call without a reply.
type Finished = Result<Option<String>, Raised>;

/// What a function and its instance pass to each other.
#[derive(Clone, Default)]
pub(super) struct Exchange {
    /// Since the function last got an outcome.
    pub(super) commands: Vec<Command>,
    /// Includes the scopes. The ids begin with 1.
    pub(super) operations: BTreeMap<OperationId, Operation>,
    pub(super) resolutions: BTreeMap<OperationId, Resolution<String>>,
    /// The operations whose [`Pending`] has neither got an outcome nor been dropped.
    pub(super) open: BTreeSet<OperationId>,
    /// The host may still be waiting for a step or a call that the function has dropped.
    has_dropped_work: bool,
    pub(super) clock: Timestamp,
    pub(super) is_replay: bool,
    has_read_setting: bool,
    captures: BTreeMap<OperationId, String>,
}

impl Exchange {
    pub(super) fn last_id(&self) -> OperationId {
        self.operations.last_key_value().map_or(WORKFLOW_SCOPE, |(id, _)| *id)
    }
}

#[derive(Clone, Default)]
pub(crate) struct Context {
    pub(crate) session: String,
    pub(crate) event_type: String,
    /// Of the start message.
    pub(crate) body: String,
    /// 1 or 2.
    pub(crate) version: u8,
    pub(crate) setting: Option<u8>,
    /// The scope in which it opens operations.
    pub(super) scope: OperationId,
    pub(super) exchange: Arc<Mutex<Exchange>>,
}

impl Context {
    pub(crate) fn step(&self, name: &str) -> Pending {
        self.open(step(name, None, None, StepLimits::default()))
    }

    /// A step that a cancellation does not reach.
    pub(crate) fn shielded_step(&self, name: &str) -> Pending {
        self.open_with_shield(step(name, None, None, StepLimits::default()), true)
    }

    /// Its undo is the step `undo NAME`.
    pub(crate) fn undoable_step(&self, name: &str) -> Pending {
        self.declare_undo(self.step(name))
    }

    /// Its undo is the step `undo call`.
    pub(crate) fn undoable_call(&self, event_type: &str, session: &str) -> Pending {
        self.declare_undo(self.call(event_type, session, ""))
    }

    fn declare_undo(&self, operation: Pending) -> Pending {
        self.submit(Command::DeclareUndo(operation.id));
        operation
    }

    pub(crate) fn step_with(&self, name: &str, arguments: &str) -> Pending {
        self.open(step(name, Some(arguments), None, StepLimits::default()))
    }

    /// A step whose retries end after a time or a number of tries.
    pub(crate) fn limited_step(
        &self,
        name: &str,
        give_up_after: Option<Duration>,
        max_attempts: Option<u32>,
    ) -> Pending {
        self.open(step(name, None, give_up_after, StepLimits { timeout: None, max_attempts }))
    }

    pub(crate) fn sleep(&self, delay: Duration) -> Pending {
        self.open(Operation::Sleep(delay))
    }

    /// Waits for a [`DECISION`].
    pub(crate) fn receive(&self, timeout: Option<Duration>) -> Pending {
        self.open(Operation::Receive { event_types: vec![DECISION.into()], timeout, key: None })
    }

    /// The same, but a cancellation does not reach it.
    pub(crate) fn shielded_receive(&self) -> Pending {
        self.open_with_shield(Operation::Receive { event_types: vec![DECISION.into()], timeout: None, key: None }, true)
    }

    /// Calls the workflow's own endpoint.
    pub(crate) fn call(&self, event_type: &str, session: &str, body: &str) -> Pending {
        self.open_call(event_type, session, body, false)
    }

    /// A call that a cancellation does not reach.
    pub(crate) fn shielded_call(&self, event_type: &str, session: &str) -> Pending {
        self.open_call(event_type, session, "", true)
    }

    pub(crate) fn open_call(&self, event_type: &str, session: &str, body: &str, is_shielded: bool) -> Pending {
        let call = Call {
            entity: SOURCE.to_owned(),
            event_type: event_type.into(),
            session: Some(session.into()),
            input: Some(document(body)),
            is_cancellable: true,
            arguments: None,
        };
        self.open_with_shield(Operation::Call(call), is_shielded)
    }

    /// Runs `body` in a new scope, and returns once nothing in that scope is open.
    pub(crate) async fn scope<T, F>(&self, body: impl FnOnce(Self) -> F) -> Result<T, Raised>
    where
        F: Future<Output = Result<T, Raised>>,
    {
        let membership = Membership { scope: self.scope, is_shielded: false };
        let scope = self.open_member(Operation::Scope { timeout: None }, membership);
        let result = body(Self { scope, ..self.clone() }).await;
        if result.is_err() {
            self.submit(Command::UndoScope(scope));
        }
        self.close(scope, result).await
    }

    /// Follows the function's body. Like the SDKs, it closes the workflow's scope only if something may be open.
    pub(super) async fn finish<T>(&self, result: Result<T, Raised>) -> Result<T, Raised> {
        let has_open_work = {
            let exchange = self.exchange.lock();
            exchange.has_dropped_work || !exchange.open.is_empty()
        };
        if has_open_work { self.close(WORKFLOW_SCOPE, result).await } else { result }
    }

    async fn close<T>(&self, id: OperationId, result: Result<T, Raised>) -> Result<T, Raised> {
        self.submit(Command::Close { id, has_failed: !matches!(result, Ok(_) | Err(Raised::Cancelled)) });
        poll_fn(|_| self.exchange.lock().resolutions.remove(&id).map_or(Poll::Pending, Poll::Ready)).await;
        result
    }

    /// Lets the step's tries read `value`, as a closure would. The host does not see the value.
    pub(crate) fn set_captured(&self, step: OperationId, value: String) {
        self.exchange.lock().captures.insert(step, value);
    }

    pub(crate) fn captured(&self, step: OperationId) -> String {
        self.exchange.lock().captures[&step].clone()
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.exchange.lock().clock
    }

    pub(crate) fn is_replay(&self) -> bool {
        self.exchange.lock().is_replay
    }

    /// A list in the environment, which the settings 3 and 103 reorder. From 100 on, it is a secret.
    pub(crate) fn regions(&self) -> [&'static str; 2] {
        self.exchange.lock().has_read_setting = true;
        if matches!(self.setting, Some(3 | 103)) { ["us", "eu"] } else { ["eu", "us"] }
    }

    pub(super) fn settings(&self) -> Settings {
        let name = "REGIONS".to_owned();
        let variables = BTreeMap::from_iter(self.setting.map(|value| (name.clone(), value.to_string())));
        let secrets = BTreeSet::from_iter((self.setting >= Some(100)).then(|| name.clone()));
        let mut settings = Settings::new(&variables, &secrets, &BTreeMap::new());
        if self.exchange.lock().has_read_setting {
            settings.note_read(Setting::Variable(name));
        }
        settings
    }

    pub(crate) fn set_status(&self, status: &str) {
        self.exchange.lock().commands.push(Command::SetStatus(Some(document(status))));
    }

    pub(crate) fn open(&self, operation: Operation) -> Pending {
        self.open_with_shield(operation, false)
    }

    fn open_with_shield(&self, mut operation: Operation, is_shielded: bool) -> Pending {
        if let Operation::Step { is_cancellable, .. } | Operation::Call(Call { is_cancellable, .. }) = &mut operation {
            *is_cancellable = !is_shielded;
        }
        let id = self.open_member(operation, Membership { scope: self.scope, is_shielded });
        self.exchange.lock().open.insert(id);
        Pending { id, exchange: Arc::clone(&self.exchange) }
    }

    /// Opens an operation or a scope without a future. Its outcome comes from [`Self::next_outcome`].
    pub(crate) fn open_member(&self, operation: Operation, membership: Membership) -> OperationId {
        let mut exchange = self.exchange.lock();
        let id = exchange.last_id() + 1;
        exchange.operations.insert(id, operation.clone());
        exchange.commands.extend([Command::Open(id, operation), Command::Join(id, membership)]);
        id
    }

    pub(crate) fn submit(&self, command: Command) {
        self.exchange.lock().commands.push(command);
    }

    pub(crate) async fn next_outcome(&self) -> (OperationId, Resolution<String>) {
        poll_fn(|_| self.exchange.lock().resolutions.pop_first().map_or(Poll::Pending, Poll::Ready)).await
    }
}

fn step(name: &str, arguments: Option<&str>, give_up_after: Option<Duration>, limits: StepLimits) -> Operation {
    let arguments = arguments.map(|arguments| Operation::digest_arguments(arguments.as_bytes()));
    Operation::Step { name: name.to_owned(), give_up_after, is_cancellable: true, arguments, limits }
}

/// An open operation. It never uses its waker, so it works with `join` but not with `FuturesUnordered`.
pub(crate) struct Pending {
    id: OperationId,
    exchange: Arc<Mutex<Exchange>>,
}

impl Future for Pending {
    type Output = Finished;

    fn poll(self: Pin<&mut Self>, _: &mut task::Context<'_>) -> Poll<Finished> {
        let mut exchange = self.exchange.lock();
        let Some(resolution) = exchange.resolutions.remove(&self.id) else { return Poll::Pending };
        Poll::Ready(match resolution {
            Resolution::Returned(value) => Ok(value.as_ref().map(text_of)),
            Resolution::Received(body) => Ok(Some(body)),
            Resolution::Elapsed => Ok(None),
            Resolution::Failed(problem) => {
                Err(Raised::Failed(Thrown { failure: problem.into(), causes: [self.id].into() }))
            }
            Resolution::Cancelled(_) => Err(Raised::Cancelled),
        })
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        let mut exchange = self.exchange.lock();
        if exchange.open.remove(&self.id) {
            exchange.has_dropped_work |=
                matches!(exchange.operations[&self.id], Operation::Step { .. } | Operation::Call(_));
            exchange.commands.push(Command::Abandon(self.id));
        }
    }
}

/// Ends as the first of two operations does, and drops the other.
pub(crate) async fn race(one: Pending, other: Pending) -> Finished {
    let (finished, loser) = select(one, other).await.factor_first();
    drop(loser);
    finished
}
