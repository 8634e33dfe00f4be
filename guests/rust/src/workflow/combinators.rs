//! Deterministic joins and races. They start their futures in order, and then poll only the woken ones.
#![allow(clippy::disallowed_types, reason = "a waker must be `Sync`, and the SDK does not depend on parking_lot")]

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use super::attention::{self, Scope, Waiter};

static NEXT_GROUP_ID: AtomicUsize = AtomicUsize::new(0);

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

/// Like [`join_all`], but returns the first error at once, and abandons the other futures.
pub async fn try_join_all<F, T, E>(futures: impl IntoIterator<Item = F>) -> Result<Vec<T>, E>
where
    F: Future<Output = Result<T, E>>,
{
    let mut group = Group::new(futures);
    let mut outputs = Vec::new();
    while outputs.len() < group.members.len() {
        for (index, output) in group.next_outputs().await {
            outputs.push((index, output?));
        }
    }
    Ok(in_order(outputs))
}

/// Runs the futures concurrently, returns the output of the first that ends, and abandons the others.
///
/// Box futures of different types:
///
/// ```
/// # use std::{pin::Pin, time::Duration};
/// # use sprag_handler::workflow::{Context, Error, race};
/// # async fn wait(w: Context) -> Result<bool, Error> {
/// let branches: [Pin<Box<dyn Future<Output = _>>>; 2] = [
///     Box::pin(async { w.call("shipping", "Ship").await.map(|_| true) }),
///     Box::pin(async { w.sleep(Duration::from_secs(60)).await.map(|()| false) }),
/// ];
/// let is_shipped = race(branches).await?;
/// # Ok(is_shipped)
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
    id: usize,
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
        Self { id: NEXT_GROUP_ID.fetch_add(1, Ordering::Relaxed), members, queue }
    }

    /// Waits until at least one more future has ended. Returns the indexes and outputs, lowest index first.
    async fn next_outputs(&mut self) -> Vec<(usize, F::Output)> {
        poll_fn(|context| {
            let mut outputs = Vec::new();
            let mut woken = self.queue.take_woken(context.waker());
            if attention::record_poll(Waiter::Group(self.id), context.waker()) {
                // A poll passes the group's new attention on to its operations.
                woken.extend(0..self.members.len());
            }
            for index in woken {
                let Some(member) = &mut self.members[index] else { continue };
                let scope = Scope::Member { group: self.id, index };
                let poll = || member.future.as_mut().poll(&mut Context::from_waker(&member.waker));
                if let Poll::Ready(output) = attention::poll_scope(scope, &member.waker, poll) {
                    self.members[index] = None;
                    outputs.push((index, output));
                }
            }
            if outputs.is_empty() { Poll::Pending } else { Poll::Ready(outputs) }
        })
        .await
    }
}

impl<F> Drop for Group<F> {
    fn drop(&mut self) {
        attention::remove(Waiter::Group(self.id));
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
