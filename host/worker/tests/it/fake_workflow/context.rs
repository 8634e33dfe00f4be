//! The operations of a fake function. Each opens when it is created, and is abandoned if it is dropped unfinished.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::poll_fn,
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
    workflow::{Call, Command, ErrorDetails, Membership, Operation, OperationId, Resolution, Settings},
};

use super::{DECISION, document, text_of};
use crate::world::SOURCE;

/// What an operation raises, or a function fails with.
#[derive(Debug)]
pub(crate) enum Raised {
    Failed(Failure),
    Cancelled,
    /// The function refuses a signal.
    DeadLetter(String),
}

/// `None` after a sleep, a timeout, or a call without a reply.
type Finished = Result<Option<String>, Raised>;

/// What a function and its instance pass to each other.
#[derive(Default)]
pub(super) struct Exchange {
    /// Since the function last got an outcome.
    pub(super) commands: Vec<Command>,
    /// An operation's id is its index.
    pub(super) operations: Vec<Operation>,
    pub(super) resolutions: BTreeMap<OperationId, Resolution<String>>,
    /// Neither finished nor abandoned.
    pub(super) open: BTreeSet<OperationId>,
    /// The operations that the last poll has reached.
    pub(super) awaited: BTreeSet<OperationId>,
    pub(super) clock: Timestamp,
    pub(super) is_replay: bool,
    pub(super) error_details: ErrorDetails,
    error_data: Option<String>,
    captures: BTreeMap<OperationId, String>,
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
    pub(super) exchange: Arc<Mutex<Exchange>>,
}

impl Context {
    /// A step that is retried until it ends, even during a cancellation.
    pub(crate) fn step(&self, name: &str) -> Pending {
        self.open(Operation::Step {
            limits: Default::default(),
            name: name.to_owned(),
            give_up_after: None,
            is_cancellable: false,
            arguments: None,
        })
    }

    pub(crate) fn step_with(&self, name: &str, arguments: &str) -> Pending {
        self.open(Operation::Step {
            limits: Default::default(),
            name: name.to_owned(),
            give_up_after: None,
            is_cancellable: true,
            arguments: Some(Operation::digest_arguments(arguments.as_bytes())),
        })
    }

    /// Makes the operation that `open` opens a member of the workflow's scope, as edition 2027 requires.
    pub(crate) fn in_workflow_scope(&self, open: impl FnOnce(&Self) -> Pending) -> Pending {
        if self.exchange.lock().operations.is_empty() {
            // That scope has the first id.
            self.exchange.lock().operations.push(Operation::Scope { timeout: None });
        }
        let pending = open(self);
        self.exchange.lock().commands.push(Command::Join(pending.id, Default::default()));
        pending
    }

    /// A step whose retries end with the limit or with a cancellation.
    pub(crate) fn limited_step(&self, name: &str, limit: Duration) -> Pending {
        self.open(Operation::Step {
            limits: Default::default(),
            name: name.to_owned(),
            give_up_after: Some(limit),
            is_cancellable: true,
            arguments: None,
        })
    }

    pub(crate) fn sleep(&self, delay: Duration) -> Pending {
        self.open(Operation::Sleep(delay))
    }

    /// Waits for a [`DECISION`].
    pub(crate) fn receive(&self, timeout: Option<Duration>) -> Pending {
        self.open(Operation::Receive { event_types: vec![DECISION.into()], timeout, key: None })
    }

    /// Calls the workflow's own endpoint.
    pub(crate) fn call(&self, event_type: &str, session: &str, body: &str) -> Pending {
        self.open_call(event_type, session, body, true)
    }

    /// A call that a cancellation does not reach.
    pub(crate) fn protected_call(&self, event_type: &str, session: &str) -> Pending {
        self.open_call(event_type, session, "", false)
    }

    pub(crate) fn open_call(&self, event_type: &str, session: &str, body: &str, is_cancellable: bool) -> Pending {
        self.open(Operation::Call(Call {
            entity: SOURCE.to_owned(),
            event_type: event_type.into(),
            session: Some(session.into()),
            input: Some(document(body)),
            is_cancellable,
            arguments: None,
        }))
    }

    /// Opens a step whose tries can read `value`, as a closure would. The host does not see the value.
    pub(crate) fn open_capturing(&self, step: Operation, value: String) -> Pending {
        let pending = self.open(step);
        self.set_captured(pending.id, value);
        pending
    }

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

    /// A list in the environment, which the settings 3 and 103 reorder.
    pub(crate) fn regions(&self) -> [&'static str; 2] {
        if matches!(self.setting, Some(3 | 103)) { ["us", "eu"] } else { ["eu", "us"] }
    }

    /// The setting is the value of a variable. From 100 on, it comes from a reference.
    pub(super) fn settings(&self) -> Settings {
        let Some(value) = self.setting else { return Settings::default() };
        let references = (value >= 100).then(|| "SETTING".to_owned());
        Settings::new(&[("SETTING".to_owned(), value.to_string())].into(), &references.into_iter().collect())
    }

    pub(crate) fn set_status(&self, status: &str) {
        self.exchange.lock().commands.push(Command::SetStatus(Some(document(status))));
    }

    /// The data of the failure that an operation has raised last.
    pub(crate) fn error_data(&self) -> Option<String> {
        self.exchange.lock().error_data.clone()
    }

    /// Adds to the error that the function is about to return.
    pub(crate) fn describe_error(&self, details: ErrorDetails) {
        self.exchange.lock().error_details = details;
    }

    pub(crate) fn open(&self, operation: Operation) -> Pending {
        Pending { id: self.add_operation(operation), exchange: Arc::clone(&self.exchange) }
    }

    /// Opens an operation or a scope of edition 2027. Its outcome comes from [`Self::next_outcome`].
    pub(crate) fn open_member(&self, operation: Operation, membership: Membership) -> OperationId {
        let id = self.add_operation(operation);
        self.submit(Command::Join(id, membership));
        id
    }

    pub(crate) fn submit(&self, command: Command) {
        self.exchange.lock().commands.push(command);
    }

    pub(crate) async fn next_outcome(&self) -> (OperationId, Resolution<String>) {
        poll_fn(|_| self.exchange.lock().resolutions.pop_first().map_or(Poll::Pending, Poll::Ready)).await
    }

    fn add_operation(&self, operation: Operation) -> OperationId {
        let mut exchange = self.exchange.lock();
        let id = OperationId::try_from(exchange.operations.len()).expect("a test has few operations");
        exchange.operations.push(operation.clone());
        exchange.open.insert(id);
        exchange.commands.push(Command::Open(id, operation));
        id
    }
}

/// An open operation. It never uses its waker, so it works with `join` but not with `FuturesUnordered`.
pub(crate) struct Pending {
    pub(crate) id: OperationId,
    exchange: Arc<Mutex<Exchange>>,
}

impl Future for Pending {
    type Output = Finished;

    fn poll(self: Pin<&mut Self>, _: &mut task::Context<'_>) -> Poll<Finished> {
        let mut exchange = self.exchange.lock();
        exchange.awaited.insert(self.id);
        let Some(resolution) = exchange.resolutions.remove(&self.id) else { return Poll::Pending };
        Poll::Ready(match resolution {
            Resolution::Returned(value) => Ok(value.as_ref().map(text_of)),
            Resolution::Received(body) => Ok(Some(body)),
            Resolution::Elapsed => Ok(None),
            Resolution::Failed(problem) => {
                exchange.error_data.clone_from(&problem.data);
                Err(Raised::Failed(problem.into()))
            }
            Resolution::Cancelled(_) => Err(Raised::Cancelled),
        })
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        let mut exchange = self.exchange.lock();
        if exchange.open.remove(&self.id) {
            exchange.commands.push(Command::Abandon(self.id));
        }
    }
}

/// Ends as the first of two operations does, and abandons the other.
pub(crate) async fn race(one: Pending, other: Pending) -> Finished {
    let (finished, loser) = select(one, other).await.factor_first();
    drop(loser);
    finished
}
