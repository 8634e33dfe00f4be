//! Deterministic joins and races. They start their futures in order, and then poll only the woken ones.
#![allow(clippy::disallowed_types, reason = "a waker must be `Sync`, and the SDK does not depend on parking_lot")]

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use super::executor::current_scheduler;
use super::scheduler::{ErrorRank, Join, Scheduler};

/// Runs the futures concurrently until all have ended, and returns their outputs in the futures' order.
///
/// ```
/// # use sprag_handler::workflow::{Context, Error, join_all};
/// # async fn ship(w: Context, parts: Vec<String>) -> Result<usize, Error> {
/// let replies = join_all(parts.iter().map(|part| w.call("shipping", "Ship").session(part))).await;
/// let failures = replies.iter().filter(|reply| reply.is_err()).count();
/// # Ok(failures)
/// # }
/// ```
pub async fn join_all<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut group = Group::new(futures);
    let mut outputs = Vec::new();
    while outputs.len() < group.members.len() {
        outputs.extend(group.next_outputs().await);
    }
    in_order(outputs)
}

/// Like [`join_all`], but the first error cancels the other futures: their open and later operations return
/// [`Cancelled`](super::Error::Cancelled), except under `cancellable(false)`. The join drops none of them, so
/// each can compensate, and it returns the error when all have ended.
///
/// ```
/// # use sprag_handler::workflow::{Context, Error, try_join_all};
/// # async fn book(w: Context, hotels: Vec<String>) -> Result<(), Error> {
/// try_join_all(hotels.iter().map(async |hotel| {
///     w.call("hotels", "Reserve").session(hotel).await?;
///     let confirmation = w.call("hotels", "Confirm").session(hotel).await;
///     if confirmation.is_err() {
///         w.call("hotels", "Release").session(hotel).cancellable(false).await?;
///     }
///     confirmation
/// }))
/// .await?;
/// # Ok(())
/// # }
/// ```
///
/// If several futures return errors, the last error that each has got from an operation decides which one the join
/// returns: first the failure of an operation with `cancellable(false)`, then any other failure or none, and last a
/// cancellation. Among equals, it returns the earliest. The returned errors' types and values do not matter.
///
/// Outside a workflow there is nothing to cancel, so the join returns at its first error and drops the other futures.
pub async fn try_join_all<F, T, E>(futures: impl IntoIterator<Item = F>) -> Result<Vec<T>, E>
where
    F: Future<Output = Result<T, E>>,
{
    if let Some(scheduler) = current_scheduler() {
        return join_and_cancel(&scheduler, futures).await;
    }
    let mut group = Group::new(futures);
    let mut outputs = Vec::new();
    while outputs.len() < group.members.len() {
        for (index, output) in group.next_outputs().await {
            outputs.push((index, output?));
        }
    }
    Ok(in_order(outputs))
}

async fn join_and_cancel<F, T, E>(scheduler: &Scheduler, futures: impl IntoIterator<Item = F>) -> Result<Vec<T>, E>
where
    F: Future<Output = Result<T, E>>,
{
    let join = scheduler.create_join();
    let mut group = Group::new(futures.into_iter().map(|future| run_branch(scheduler, &join, future)));
    let mut values = Vec::new();
    let mut errors = Vec::new();
    while values.len() + errors.len() < group.members.len() {
        for (index, (result, last_error)) in group.next_outputs().await {
            match result {
                Ok(value) => values.push((index, value)),
                Err(error) => {
                    scheduler.cancel_join(&join);
                    errors.push((error, last_error.unwrap_or(ErrorRank::Failure)));
                }
            }
        }
    }
    match errors.into_iter().min_by_key(|(_, rank)| *rank) {
        Some((error, rank)) => {
            scheduler.replace_last_error(Some(rank));
            Err(error)
        }
        None => Ok(in_order(values)),
    }
}

/// Also returns the rank of the last error that the branch has got from its operations.
async fn run_branch<F: Future>(scheduler: &Scheduler, join: &Rc<Join>, future: F) -> (F::Output, Option<ErrorRank>) {
    let mut future = pin!(future);
    let mut last_error = None;
    let polling = poll_fn(|context| {
        let outer = scheduler.replace_last_error(last_error);
        let poll = scheduler.poll_in(Some(Rc::clone(join)), || future.as_mut().poll(context));
        last_error = scheduler.replace_last_error(outer);
        poll
    });
    (polling.await, last_error)
}

/// Runs the futures concurrently, returns the output of the first that ends, and drops the others.
///
/// A dropped future cannot compensate, and the result of its running step is lost although the step commits. Race only
/// futures that have nothing to undo. For a deadline use [`scope`](super::Context::scope), and to keep the others use
/// [`wait`](super::Context::wait).
///
/// Box futures of different types:
///
/// ```
/// # use std::pin::Pin;
/// # use sprag_handler::workflow::{Context, Error, race};
/// # async fn wait(w: Context) -> Result<bool, Error> {
/// let branches: [Pin<Box<dyn Future<Output = _>>>; 2] = [
///     Box::pin(async { w.receive("Approved").await.map(|_| true) }),
///     Box::pin(async { w.receive("Rejected").await.map(|_| false) }),
/// ];
/// let is_approved = race(branches).await?;
/// # Ok(is_approved)
/// # }
/// ```
///
/// # Panics
///
/// If there are no futures.
pub async fn race<F: Future>(futures: impl IntoIterator<Item = F>) -> F::Output {
    let mut group = Group::new(futures);
    assert!(!group.members.is_empty(), "a race needs at least one future");
    let (_, output) = group.next_outputs().await.swap_remove(0);
    output
}

fn in_order<T>(mut outputs: Vec<(usize, T)>) -> Vec<T> {
    outputs.sort_by_key(|(index, _)| *index);
    outputs.into_iter().map(|(_, output)| output).collect()
}

struct Group<F> {
    /// `None` once the future has ended.
    members: Vec<Option<Member<F>>>,
    queue: Arc<WakeQueue>,
}

struct Member<F> {
    future: Pin<Box<F>>,
    waker: Waker,
}

impl<F: Future> Group<F> {
    fn new(futures: impl IntoIterator<Item = F>) -> Self {
        let queue = Arc::new(WakeQueue::default());
        let mut members = Vec::new();
        for (index, future) in futures.into_iter().enumerate() {
            let waker = Waker::from(Arc::new(MemberWaker { index, queue: Arc::clone(&queue) }));
            waker.wake_by_ref();
            members.push(Some(Member { future: Box::pin(future), waker }));
        }
        Self { members, queue }
    }

    /// Waits until at least one more future has ended. Returns the indexes and outputs, lowest index first.
    async fn next_outputs(&mut self) -> Vec<(usize, F::Output)> {
        poll_fn(|context| {
            let mut outputs = Vec::new();
            let woken = self.queue.take_woken(context.waker());
            for index in woken {
                let Some(member) = &mut self.members[index] else { continue };
                if let Poll::Ready(output) = member.future.as_mut().poll(&mut Context::from_waker(&member.waker)) {
                    self.members[index] = None;
                    outputs.push((index, output));
                }
            }
            if outputs.is_empty() { Poll::Pending } else { Poll::Ready(outputs) }
        })
        .await
    }
}

#[derive(Default)]
struct WakeQueue(Mutex<Wakes>);

#[derive(Default)]
struct Wakes {
    woken: BTreeSet<usize>,
    parent: Option<Waker>,
}

impl WakeQueue {
    fn take_woken(&self, parent: &Waker) -> BTreeSet<usize> {
        let mut wakes = self.lock();
        wakes.parent = Some(parent.clone());
        std::mem::take(&mut wakes.woken)
    }

    fn lock(&self) -> MutexGuard<'_, Wakes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct MemberWaker {
    index: usize,
    queue: Arc<WakeQueue>,
}

impl Wake for MemberWaker {
    fn wake(self: Arc<Self>) {
        let mut wakes = self.queue.lock();
        wakes.woken.insert(self.index);
        let parent = wakes.parent.take();
        drop(wakes);
        if let Some(parent) = parent {
            parent.wake();
        }
    }
}
