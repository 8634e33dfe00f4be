//! Counts the tasks that wait for something outside the host, such as a response, so that others can run meanwhile.
//!
//! Waits for the processor, the store or a SQL connection do not count: more runs would only lengthen those queues.

use std::{
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, watch};

use crate::execution_gate::{Entered, ExecutionGate};

/// A shorter wait is not worth another instance.
const MIN_WAIT: Duration = Duration::from_millis(10);

tokio::task_local! {
    static TASK: Option<Arc<TrackedTask>>;
}

/// The [tracked](Self::track) tasks that wait, less the [`additional`] ones that do not.
#[derive(Debug, Clone, Default)]
pub struct WaitCount(watch::Sender<Waits>);

#[derive(Debug, Clone, Copy, Default)]
pub struct Waits {
    all: isize,
    in_workflows: isize,
}

impl WaitCount {
    pub fn get(&self) -> usize {
        usize::try_from(self.0.borrow().all).unwrap_or(0)
    }

    /// Those that wait [in a workflow](set_in_workflow).
    pub fn in_workflows(&self) -> usize {
        usize::try_from(self.0.borrow().in_workflows).unwrap_or(0)
    }

    pub fn subscribe(&self) -> watch::Receiver<Waits> {
        self.0.subscribe()
    }

    /// Counts `task` while it is in [`outside`].
    pub fn track<F: Future>(&self, task: F) -> impl Future<Output = F::Output> + use<F> {
        TASK.scope(Some(TrackedTask::new(self.clone(), None)), task)
    }

    fn add(&self, change: isize, is_in_workflow: bool) {
        self.0.send_modify(|waits| {
            waits.all += change;
            waits.in_workflows += if is_in_workflow { change } else { 0 };
        });
    }
}

/// Wraps a task that the current one spawns and then awaits in [`outside`]. Its work offsets that wait.
pub fn additional<F: Future>(task: F) -> impl Future<Output = F::Output> {
    // Boxed, because the wrapper would otherwise have two copies of it.
    let task = Box::pin(task);
    TASK.scope(current().map(|parent| TrackedTask::new(parent.count.clone(), Some(&parent))), async move {
        enter_gate().await;
        task.await
    })
}

/// Says whether the current task's next waits are those of a workflow. [`additional`] tasks inherit it.
pub fn set_in_workflow(is_in_workflow: bool) {
    if let Some(task) = current() {
        task.is_in_workflow.store(is_in_workflow, Relaxed);
    }
}

/// Chooses the gate that the current task and its [`additional`] ones enter from now on.
pub fn set_gate(gate: &Arc<ExecutionGate>) {
    if let Some(task) = current() {
        task.gate.lock().current = Some(Arc::clone(gate));
    }
}

/// Waits until the current task may execute. That lasts until [`leave_gate`] or a wait in [`outside`].
pub async fn enter_gate() {
    let Some(task) = current().filter(|task| task.entered.lock().is_none()) else { return };
    if let Some(shared) = task.gate.lock().stay.upgrade() {
        *task.entered.lock() = Some(shared);
        return;
    }
    while let Some(gate) = task.current_gate() {
        let entered = gate.enter().await;
        if task.current_gate().is_some_and(|current| Arc::ptr_eq(&current, &gate)) {
            *task.entered.lock() = Some(Arc::new(entered));
            return;
        }
    }
}

/// Keeps the gate from closing until the result is dropped, even while the current task waits. Meanwhile the task, its
/// parent and their additional tasks enter without waiting.
pub fn stay_in_gate() -> Option<Arc<Entered>> {
    let task = current()?;
    let entered = task.entered.lock().clone()?;
    task.gate.lock().stay = Arc::downgrade(&entered);
    Some(entered)
}

/// Call this before a wait for another run, which may itself be waiting outside the host.
pub fn leave_gate() {
    if let Some(task) = current() {
        task.release_permits();
    }
}

/// Enters the gate after a wait of any length, so that a fast stream does not keep it from closing.
pub async fn resume() {
    if let Some(task) = current() {
        task.entered.lock().take();
    }
    enter_gate().await;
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

#[derive(Default)]
struct SharedGate {
    current: Option<Arc<ExecutionGate>>,
    /// From [`stay_in_gate`].
    stay: Weak<Entered>,
}

struct TrackedTask {
    count: WaitCount,
    is_additional: bool,
    is_in_workflow: AtomicBool,
    /// Waits can be nested.
    depth: Mutex<usize>,
    permit: Mutex<Weak<SharedPermit>>,
    /// Shared with its parent.
    gate: Arc<Mutex<SharedGate>>,
    entered: Mutex<Option<Arc<Entered>>>,
}

impl TrackedTask {
    fn new(count: WaitCount, parent: Option<&Self>) -> Arc<Self> {
        let is_additional = parent.is_some();
        let gate = parent.map(|parent| Arc::clone(&parent.gate)).unwrap_or_default();
        let is_in_workflow = parent.is_some_and(|parent| parent.is_in_workflow.load(Relaxed));
        if is_additional {
            count.add(-1, is_in_workflow);
        }
        Arc::new(Self {
            count,
            is_additional,
            is_in_workflow: is_in_workflow.into(),
            depth: Mutex::default(),
            permit: Mutex::default(),
            gate,
            entered: Mutex::default(),
        })
    }

    fn current_gate(&self) -> Option<Arc<ExecutionGate>> {
        self.gate.lock().current.clone()
    }

    fn release_permits(&self) {
        self.entered.lock().take();
        if let Some(permit) = self.permit.lock().upgrade() {
            *permit.lock() = None;
        }
    }
}

impl Drop for TrackedTask {
    fn drop(&mut self) {
        if self.is_additional {
            self.count.add(1, *self.is_in_workflow.get_mut());
        }
    }
}

struct Wait(Arc<TrackedTask>);

impl Wait {
    fn begin(task: Arc<TrackedTask>) -> Self {
        task.release_permits();
        let mut depth = task.depth.lock();
        *depth += 1;
        if *depth == 1 {
            task.count.add(1, task.is_in_workflow.load(Relaxed));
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
            self.0.count.add(-1, self.0.is_in_workflow.load(Relaxed));
        }
    }
}
