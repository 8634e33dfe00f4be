//! The operations of a fake function. Each opens when it is created, and is abandoned if it is dropped unfinished.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::Arc,
    task::{self, Poll},
    time::Duration,
};

use futures_util::future::select;
use parking_lot::Mutex;
use sprag_core::{
    outcome::Failure,
    workflow::{Call, Command, Operation, OperationId, Resolution},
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
}

#[derive(Clone, Default)]
pub(crate) struct Context {
    pub(crate) session: String,
    pub(crate) event_type: String,
    /// Of the start message.
    pub(crate) body: String,
    /// 1 or 2.
    pub(crate) version: u8,
    pub(super) exchange: Arc<Mutex<Exchange>>,
}

impl Context {
    /// A step that is retried until it ends, even during a cancellation.
    pub(crate) fn step(&self, name: &str) -> Pending {
        self.open(Operation::Step { name: name.to_owned(), give_up_after: None, is_cancellable: false })
    }

    /// A step whose retries end with the limit or with a cancellation.
    pub(crate) fn limited_step(&self, name: &str, limit: Duration) -> Pending {
        self.open(Operation::Step { name: name.to_owned(), give_up_after: Some(limit), is_cancellable: true })
    }

    pub(crate) fn sleep(&self, delay: Duration) -> Pending {
        self.open(Operation::Sleep(delay))
    }

    /// Waits for a [`DECISION`].
    pub(crate) fn receive(&self, timeout: Option<Duration>) -> Pending {
        self.open(Operation::Receive { event_types: vec![DECISION.into()], timeout })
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
        }))
    }

    fn open(&self, operation: Operation) -> Pending {
        let mut exchange = self.exchange.lock();
        let id = OperationId::try_from(exchange.operations.len()).expect("a test has few operations");
        exchange.operations.push(operation.clone());
        exchange.commands.push(Command::Open(id, operation));
        Pending { id, exchange: Arc::clone(&self.exchange), is_finished: false }
    }
}

/// An open operation. It never uses its waker, so it works with `join` but not with `FuturesUnordered`.
pub(crate) struct Pending {
    id: OperationId,
    exchange: Arc<Mutex<Exchange>>,
    is_finished: bool,
}

impl Future for Pending {
    type Output = Finished;

    fn poll(mut self: Pin<&mut Self>, _: &mut task::Context<'_>) -> Poll<Finished> {
        let resolution = self.exchange.lock().resolutions.remove(&self.id);
        let Some(resolution) = resolution else { return Poll::Pending };
        self.is_finished = true;
        Poll::Ready(match resolution {
            Resolution::Returned(value) => Ok(value.as_ref().map(text_of)),
            Resolution::Received(body) => Ok(Some(body)),
            Resolution::Elapsed => Ok(None),
            Resolution::Failed(failure) => Err(Raised::Failed(failure)),
            Resolution::Cancelled(_) => Err(Raised::Cancelled),
        })
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        let mut exchange = self.exchange.lock();
        if !self.is_finished && !exchange.resolutions.contains_key(&self.id) {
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
