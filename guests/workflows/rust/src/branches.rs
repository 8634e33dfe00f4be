//! The branches that a script starts without awaiting them, and the locks that they share.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, Waker};

use serde_json::Value;
use sprag_handler::workflow::{Error, try_join_all};

use crate::wait::Evaluation;

type Future<'a, T> = Pin<Box<dyn std::future::Future<Output = T> + 'a>>;

/// Lets futures wait for a change of shared state.
#[derive(Default)]
struct Condition(RefCell<Vec<Waker>>);

impl Condition {
    async fn until<T>(&self, mut check: impl FnMut() -> Option<T>) -> T {
        poll_fn(|context| {
            let Some(value) = check() else {
                self.0.borrow_mut().push(context.waker().clone());
                return Poll::Pending;
            };
            Poll::Ready(value)
        })
        .await
    }

    fn notify(&self) {
        self.0.take().into_iter().for_each(Waker::wake);
    }
}

#[derive(Default)]
struct Branch {
    result: RefCell<Option<Result<Value, Error>>>,
    is_handled: Cell<bool>,
    ended: Condition,
}

#[derive(Default)]
pub(crate) struct Branches {
    all: RefCell<Vec<(String, Rc<Branch>)>>,
    running: RefCell<Vec<Future<'static, ()>>>,
    has_script_ended: Cell<bool>,
    changed: Condition,
}

impl Branches {
    /// Evaluates a script beside its branches. The script's end cancels them, as the end of a scope would.
    pub(crate) async fn run_beside(&self, script: Evaluation<'_>) -> Result<Value, Error> {
        let mut result = Ok(Value::Null);
        let script: Future<'_, Result<(), ()>> = Box::pin(async {
            result = script.await;
            self.has_script_ended.set(true);
            self.changed.notify();
            Err(())
        });
        let joined = try_join_all([script, Box::pin(poll_fn(|context| self.poll_running(context).map(Ok)))]).await;
        assert!(joined.is_err(), "the script's end must cancel the branches");
        if matches!(result, Err(Error::Failure(_) | Error::TimedOut)) {
            return result;
        }
        for (_, branch) in self.all.borrow().iter().filter(|(_, branch)| !branch.is_handled.get()) {
            if let Some(Err(error @ (Error::Failure(_) | Error::TimedOut))) = branch.result.take() {
                return Err(error);
            }
        }
        result
    }

    fn poll_running(&self, context: &mut std::task::Context<'_>) -> Poll<()> {
        self.changed.0.replace(vec![context.waker().clone()]);
        let mut running = self.running.take();
        running.retain_mut(|future| future.as_mut().poll(context).is_pending());
        self.running.borrow_mut().splice(..0, running);
        if self.has_script_ended.get() && self.running.borrow().is_empty() { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Polls the branch once, so that it opens its first operation before the next node does.
    pub(crate) async fn spawn(&self, name: &str, evaluation: Evaluation<'static>) {
        let branch = Rc::new(Branch::default());
        self.all.borrow_mut().push((name.to_owned(), Rc::clone(&branch)));
        let mut future = Box::pin(async move {
            branch.result.replace(Some(evaluation.await));
            branch.ended.notify();
        });
        if poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await.is_pending() {
            self.running.borrow_mut().push(future);
            self.changed.notify();
        }
    }

    /// The result of the latest branch of this name. An `await` or a `wait` handles its failure.
    pub(crate) fn result_of(&self, name: &str) -> Result<Evaluation<'static>, Error> {
        let all = self.all.borrow();
        let (_, branch) = all.iter().rfind(|(known, _)| known == name).ok_or(format!("nothing is open as {name}"))?;
        let branch = Rc::clone(branch);
        branch.is_handled.set(true);
        Ok(Box::pin(async move { branch.ended.until(|| branch.result.borrow().clone()).await }))
    }
}

/// Each lock is a queue of tickets, whose first ones hold it.
#[derive(Default)]
pub(crate) struct Locks {
    queues: RefCell<BTreeMap<String, VecDeque<u32>>>,
    last_ticket: Cell<u32>,
    released: Condition,
}

pub(crate) struct Ticket<'a> {
    locks: &'a Locks,
    name: &'a str,
    number: u32,
}

impl Locks {
    pub(crate) async fn acquire<'a>(&'a self, name: &'a str, size: usize) -> Ticket<'a> {
        let number = self.last_ticket.get() + 1;
        self.last_ticket.set(number);
        self.queues.borrow_mut().entry(name.to_owned()).or_default().push_back(number);
        let ticket = Ticket { locks: self, name, number };
        self.released.until(|| self.queues.borrow()[name].iter().take(size).position(|held| *held == number)).await;
        ticket
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if let Some(queue) = self.locks.queues.borrow_mut().get_mut(self.name) {
            queue.retain(|number| *number != self.number);
        }
        self.locks.released.notify();
    }
}
