//! Counts the tasks that wait for something outside the host, such as a response, so that others can run meanwhile.
//!
//! Waits for the processor, the store or a SQL connection do not count: more runs would only lengthen those queues.

use std::{
    pin::pin,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, watch};

/// A shorter wait is not worth another instance.
const MIN_WAIT: Duration = Duration::from_millis(10);

tokio::task_local! {
    static TASK: Option<Arc<TrackedTask>>;
}

/// The [tracked](Self::track) tasks that wait, less the [`additional`] ones that do not.
#[derive(Debug, Clone, Default)]
pub struct WaitCount(watch::Sender<isize>);

impl WaitCount {
    pub fn get(&self) -> usize {
        usize::try_from(*self.0.borrow()).unwrap_or(0)
    }

    pub fn subscribe(&self) -> watch::Receiver<isize> {
        self.0.subscribe()
    }

    /// Counts `task` while it is in [`outside`].
    pub fn track<F: Future>(&self, task: F) -> impl Future<Output = F::Output> + use<F> {
        TASK.scope(Some(TrackedTask::new(self.clone(), false)), task)
    }

    fn add(&self, change: isize) {
        self.0.send_modify(|count| *count += change);
    }
}

/// Wraps a task that the current one spawns and then awaits in [`outside`]. Its work offsets that wait.
pub fn additional<F: Future>(task: F) -> impl Future<Output = F::Output> {
    TASK.scope(current().map(|parent| TrackedTask::new(parent.count.clone(), true)), task)
}

/// Counts the current task as waiting until `event` completes. Does nothing in a task that is not tracked.
pub async fn outside<F: Future>(event: F) -> F::Output {
    let mut event = pin!(event);
    let Some(task) = current() else { return event.await };
    if let Ok(output) = tokio::time::timeout(MIN_WAIT, &mut event).await {
        return output;
    }
    let _wait = Wait::begin(task);
    event.await
}

type SharedPermit = Mutex<Option<OwnedSemaphorePermit>>;

/// Holds a permit until it is dropped, or until the task that created it waits in [`outside`].
pub struct PermitUntilWait {
    _permit: Arc<SharedPermit>,
}

impl PermitUntilWait {
    pub fn new(permit: OwnedSemaphorePermit) -> Self {
        let permit = Arc::new(Mutex::new(Some(permit)));
        if let Some(task) = current() {
            *task.permit.lock() = Arc::downgrade(&permit);
        }
        Self { _permit: permit }
    }
}

fn current() -> Option<Arc<TrackedTask>> {
    TASK.try_with(Clone::clone).unwrap_or_default()
}

struct TrackedTask {
    count: WaitCount,
    is_additional: bool,
    /// Waits can be nested.
    depth: Mutex<usize>,
    permit: Mutex<Weak<SharedPermit>>,
}

impl TrackedTask {
    fn new(count: WaitCount, is_additional: bool) -> Arc<Self> {
        if is_additional {
            count.add(-1);
        }
        Arc::new(Self { count, is_additional, depth: Mutex::default(), permit: Mutex::default() })
    }
}

impl Drop for TrackedTask {
    fn drop(&mut self) {
        if self.is_additional {
            self.count.add(1);
        }
    }
}

struct Wait(Arc<TrackedTask>);

impl Wait {
    fn begin(task: Arc<TrackedTask>) -> Self {
        if let Some(permit) = task.permit.lock().upgrade() {
            *permit.lock() = None;
        }
        let mut depth = task.depth.lock();
        *depth += 1;
        if *depth == 1 {
            task.count.add(1);
        }
        drop(depth);
        Self(task)
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        let mut depth = self.0.depth.lock();
        *depth -= 1;
        if *depth == 0 {
            self.0.count.add(-1);
        }
    }
}
