//! The time limits of a run, or of one section of a workflow. No limit counts a wait in the host's own queues.
//!
//! A handler's run has `limits.time` for everything. A step's try has its timeout for everything, and `limits.time` for
//! work: computing, state and SQL. Response data renews that allowance, so a try can process a long stream. Other waits
//! refill it only by their own length, so a short sleep does not save a busy loop.
//!
//! Time without a CPU is free during a run's first time slices, so an overloaded host fails no short run. After that it
//! counts, or many busy loops would prolong each other.
//!
//! Deadlines only move later. A timer therefore needs no notification: it checks again when it fires.

use std::{
    future::poll_fn,
    mem::take,
    pin::Pin,
    sync::Arc,
    task::{Context, Wake, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use sprag_clock::{Pause, Stopwatch};
use sprag_core::ids::EndpointName;

use crate::budget::{RunKind, RunMemory};

const DEFAULT_STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// The shortest timer while the clock is stopped.
const PAUSED_CHECK: Duration = Duration::from_millis(50);
/// A guest yields this often. A slice that lasts longer was preempted by the operating system.
const TIME_SLICE: Duration = Duration::from_millis(10);
const PROTECTED_SLICES: u32 = 6;

/// Points in time are readings of `stopwatch`.
pub(crate) struct RunClock {
    pub(crate) stopwatch: Stopwatch,
    pub(crate) memory: RunMemory,
    /// `limits.time`.
    limit: Duration,
    kind: Kind,
    activity: Mutex<Activity>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Run,
    Step { timeout: Option<Duration> },
}

#[derive(Default)]
struct Activity {
    /// When the allowance for work ends, as of the last wait that has ended.
    work_deadline: Duration,
    /// Set while a try waits for a response or a timer.
    waiting_since: Option<Duration>,
    /// The guest is suspended only to let other tasks run.
    has_yielded: bool,
    /// How many more slices can end with a yield before time without a CPU counts.
    protected_slices: u32,
    /// Set while the guest is being polled: the end of the part that has been accounted for.
    slice_start: Option<Duration>,
    /// The task that drives the guest.
    task: Option<Waker>,
    /// Set from a wake-up or a yield until the next poll.
    cpu_wait: Option<Pause>,
    /// Set during a call to the store: when its response is overdue.
    store_due: Option<Duration>,
    /// The run has lost time to a late response or an outage.
    was_store_late: bool,
}

impl RunClock {
    pub(crate) fn start(limit: Duration) -> Arc<Self> {
        Self::new(limit, Kind::Run)
    }

    /// For a run on a thread of its own, where a long slice can also be file I/O.
    pub(crate) fn start_blocking(limit: Duration) -> Arc<Self> {
        let clock = Self::start(limit);
        clock.activity.lock().protected_slices = 0;
        clock
    }

    /// `timeout` is the step's own.
    pub(crate) fn start_step(limit: Duration, timeout: Option<Duration>) -> Arc<Self> {
        Self::new(limit, Kind::Step { timeout })
    }

    fn new(limit: Duration, kind: Kind) -> Arc<Self> {
        let activity =
            Mutex::new(Activity { work_deadline: limit, protected_slices: PROTECTED_SLICES, ..Activity::default() });
        let stopwatch = Stopwatch::start();
        Arc::new(Self { memory: RunMemory::new(stopwatch.clone()), stopwatch, limit, kind, activity })
    }

    fn total(&self) -> Duration {
        match self.kind {
            Kind::Run => self.limit,
            Kind::Step { timeout } => timeout.unwrap_or(DEFAULT_STEP_TIMEOUT.max(self.limit)),
        }
    }

    fn work_deadline(&self, activity: &Activity) -> Duration {
        let Some(since) = activity.waiting_since else { return activity.work_deadline };
        let now = self.stopwatch.elapsed();
        let allowance = activity.work_deadline.saturating_sub(since).saturating_add(now.saturating_sub(since));
        now.saturating_add(allowance.min(self.limit))
    }

    fn deadline(&self) -> Duration {
        self.work_deadline(&self.activity.lock()).min(self.total())
    }

    /// The length of a timer for this point in time. Zero once it has passed.
    fn until(&self, deadline: Duration) -> Duration {
        let left = deadline.saturating_sub(self.stopwatch.elapsed());
        if !left.is_zero() && self.stopwatch.is_paused() { left.max(PAUSED_CHECK) } else { left }
    }

    /// How long the run can still last, including its waits.
    pub(crate) fn remaining(&self) -> Duration {
        self.account_for_slice(&mut self.activity.lock());
        self.total().saturating_sub(self.stopwatch.elapsed())
    }

    /// How long the run can still work without a wait.
    pub(crate) fn remaining_work(&self) -> Duration {
        self.account_for_slice(&mut self.activity.lock());
        self.deadline().saturating_sub(self.stopwatch.elapsed())
    }

    /// Requests fail a little before the run ends, so that the handler can return a result. A step's own timeout ends
    /// the try instead, which no library can catch.
    pub(crate) fn remaining_for_requests(&self) -> Duration {
        self.account_for_slice(&mut self.activity.lock());
        match self.kind {
            Kind::Step { timeout: Some(_) } => self.total().max(PAUSED_CHECK),
            Kind::Step { timeout: None } | Kind::Run => self.until(self.total() - self.limit / 10),
        }
    }

    /// Returns once the run has been out of time for `grace`.
    pub(crate) async fn wait_until_over(&self, grace: Duration) {
        loop {
            let left = self.until(self.deadline().saturating_add(grace));
            if left.is_zero() {
                return;
            }
            tokio::time::sleep(left).await;
        }
    }

    /// Drives a call of the guest within the host's memory budget. `None` if its time runs out, or it is evicted.
    pub(crate) async fn drive_in_budget<F: Future>(
        self: &Arc<Self>,
        endpoint: &EndpointName,
        kind: RunKind<'_>,
        call: Pin<&mut F>,
    ) -> Option<F::Output> {
        let _active = self.memory.begin(endpoint, kind);
        let driven = async {
            self.memory.prepay().await;
            self.drive(call).await
        };
        tokio::select! {
            biased;
            () = self.memory.until_evicted() => None,
            output = driven => output,
        }
    }

    /// Drives a call of the guest. `None` if its time runs out.
    pub(crate) async fn drive<F: Future>(self: &Arc<Self>, mut call: Pin<&mut F>) -> Option<F::Output> {
        self.stopwatch.scope(sprag_clock::queued(crate::waiting::enter_gate())).await;
        let waker = Waker::from(Arc::clone(self));
        let measured = poll_fn(|context| {
            self.begin_slice(context.waker());
            let polled = call.as_mut().poll(&mut Context::from_waker(&waker));
            self.end_slice();
            polled
        });
        let output = tokio::select! {
            biased;
            output = measured => Some(output),
            () = self.wait_until_over(Duration::ZERO) => None,
        };
        // An idle instance keeps its clock, and must not keep the task's memory too.
        self.activity.lock().task = None;
        output
    }

    fn begin_slice(&self, task: &Waker) {
        let mut activity = self.activity.lock();
        // The first slice includes the preparation of the instance.
        activity.slice_start = Some(if activity.task.is_some() { self.stopwatch.elapsed() } else { Duration::ZERO });
        activity.task = Some(task.clone());
        activity.cpu_wait = None;
        activity.work_deadline = self.work_deadline(&activity);
        activity.waiting_since = None;
    }

    fn account_for_slice(&self, activity: &mut Activity) {
        let Some(start) = activity.slice_start.filter(|_| activity.protected_slices > 0) else { return };
        let length = self.stopwatch.elapsed().saturating_sub(start);
        let computed = length.min(TIME_SLICE);
        self.stopwatch.discount(length - computed);
        activity.slice_start = Some(start + computed);
    }

    fn end_slice(&self) {
        let mut activity = self.activity.lock();
        self.account_for_slice(&mut activity);
        activity.slice_start = None;
        if take(&mut activity.has_yielded) {
            activity.protected_slices = activity.protected_slices.saturating_sub(1);
            self.begin_cpu_wait(&mut activity);
        } else if self.kind != Kind::Run && activity.store_due.is_none() {
            activity.waiting_since = Some(self.stopwatch.elapsed());
        }
    }

    fn begin_cpu_wait(&self, activity: &mut Activity) {
        if activity.protected_slices > 0 {
            activity.cpu_wait.get_or_insert_with(|| self.stopwatch.pause());
        }
    }

    /// The guest has read a part of a response.
    pub(crate) fn note_response(&self) {
        if self.kind != Kind::Run {
            let mut activity = self.activity.lock();
            activity.work_deadline = self.stopwatch.elapsed().saturating_add(self.limit);
            activity.was_store_late = false;
        }
    }

    /// Lets other tasks run while the guest computes.
    pub(crate) fn yield_cpu(&self) -> impl Future<Output = ()> + use<> {
        self.activity.lock().has_yielded = true;
        tokio::task::yield_now()
    }

    /// Awaits a store that has `time` to respond. Also returns whether it was late by a tenth of `limits.time`.
    pub(crate) async fn call_store<F: Future>(&self, time: Duration, call: F) -> (F::Output, bool) {
        self.account_for_slice(&mut self.activity.lock());
        let due = self.stopwatch.elapsed() + time + self.limit / 10;
        self.activity.lock().store_due = Some(due);
        let output = self.stopwatch.scope(call).await;
        let is_late = self.stopwatch.elapsed() >= due;
        let mut activity = self.activity.lock();
        activity.store_due = None;
        activity.was_store_late |= is_late;
        (output, is_late)
    }

    /// The run loses time to an outage of the store.
    pub(crate) fn note_outage(&self) {
        self.activity.lock().was_store_late = true;
    }

    /// Whether the store has caused the timeout. An earlier delay does not excuse a try that was waiting.
    pub(crate) fn is_store_at_fault(&self) -> bool {
        let activity = self.activity.lock();
        let is_overdue = activity.store_due.is_some_and(|due| self.stopwatch.elapsed() >= due);
        is_overdue || activity.was_store_late && activity.waiting_since.is_none()
    }

    /// Why the run was stopped.
    pub(crate) fn describe_timeout(&self) -> String {
        match self.kind {
            Kind::Run => format!("the run took longer than {}", self.describe_limit()),
            Kind::Step { .. } if self.deadline() < self.total() => {
                format!("the step was busy for longer than {:?} (limits.time)", self.limit)
            }
            Kind::Step { .. } => format!("the try took longer than {}", self.describe_limit()),
        }
    }

    /// The total time, with the setting that decides it.
    pub(crate) fn describe_limit(&self) -> String {
        let setting = match self.kind {
            Kind::Step { timeout: Some(_) } => "the step's `timeout`",
            Kind::Step { timeout: None } if self.limit < DEFAULT_STEP_TIMEOUT => "the default of a step's `timeout`",
            Kind::Step { timeout: None } | Kind::Run => "limits.time",
        };
        format!("{:?} ({setting})", self.total())
    }
}

/// Stops the clock while the guest's task is in the executor's queue.
impl Wake for RunClock {
    fn wake(self: Arc<Self>) {
        let mut activity = self.activity.lock();
        let Some(task) = activity.task.clone() else { return };
        if activity.slice_start.is_none() {
            self.begin_cpu_wait(&mut activity);
        }
        drop(activity);
        task.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, pin::pin};

    use sprag_clock::queued;
    use tokio::time::{Instant, sleep};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    /// Alternates between work and waiting. Returns the seconds until the timeout, and its text.
    async fn time_out(clock: &Arc<RunClock>, work: u64, wait: u64) -> (u64, String) {
        let started = Instant::now();
        let guest = async {
            loop {
                clock.call_store(Duration::from_secs(work), sleep(Duration::from_secs(work))).await;
                sleep(Duration::from_secs(wait)).await;
            }
        };
        clock.drive(pin!(guest)).await;
        (started.elapsed().as_secs(), clock.describe_timeout())
    }

    #[tokio::test(start_paused = true)]
    async fn a_step_may_wait_for_long_but_not_work_for_long() {
        let default = "the try took longer than 300s (the default of a step's `timeout`)";
        let busy = "the step was busy for longer than 60s (limits.time)";
        for (timeout, work, wait, seconds, text) in [
            (None, 1, 1_000, 300, default),
            (None, 20, 25, 300, default),
            (None, 1_000, 1, 60, busy),
            (None, 40, 1, 62, busy),
            (Some(30), 1_000, 1, 30, "the try took longer than 30s (the step's `timeout`)"),
            (Some(900), 1, 1_000, 900, "the try took longer than 900s (the step's `timeout`)"),
        ] {
            let clock = RunClock::start_step(LIMIT, timeout.map(Duration::from_secs));
            assert_eq!(time_out(&clock, work, wait).await, (seconds, text.to_owned()), "{work} s, {wait} s");
        }
        assert_eq!(time_out(&RunClock::start_step(LIMIT * 10, None), 1, 1_000).await.0, 600);
        assert_eq!(time_out(&RunClock::start(LIMIT), 1, 1_000).await.0, 60);
    }

    #[tokio::test(start_paused = true)]
    async fn response_data_renews_the_time_for_work_only_in_a_step() {
        for (kind, expected) in [(Kind::Run, None), (Kind::Step { timeout: None }, Some(()))] {
            let clock = RunClock::new(LIMIT, kind);
            let guest = async {
                for _ in 0..8 {
                    clock.call_store(LIMIT, sleep(LIMIT / 2)).await;
                    clock.note_response();
                }
            };
            assert_eq!(clock.drive(pin!(guest)).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn time_without_a_cpu_is_free_during_the_first_slices() {
        let clock = RunClock::start(TIME_SLICE * 100);
        for slice in 1..=PROTECTED_SLICES {
            clock.begin_slice(Waker::noop());
            sleep(LIMIT).await;
            assert_eq!(clock.remaining_work(), TIME_SLICE * (100 - slice));
            drop(clock.yield_cpu());
            clock.end_slice();
            sleep(LIMIT).await;
        }
        assert!(clock.remaining_work().is_zero());
    }

    #[tokio::test(start_paused = true)]
    async fn a_run_that_is_ready_does_not_pay_for_the_executors_queue() {
        let clock = RunClock::start(LIMIT);
        let guest = pin!(async {
            sleep(LIMIT / 4).await;
            sleep(LIMIT / 4).await;
        });
        let mut driven = pin!(clock.drive(guest));
        assert!(driven.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        sleep(LIMIT * 2).await;
        assert_eq!(driven.await, Some(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_queue_costs_no_time_and_hides_no_outage() {
        for kind in [Kind::Run, Kind::Step { timeout: None }] {
            let started = Instant::now();
            let clock = RunClock::new(LIMIT, kind);
            let guest = async {
                assert_eq!(clock.call_store(Duration::ZERO, queued(sleep(LIMIT * 100))).await, ((), false));
                assert!(!clock.is_store_at_fault());
                clock.call_store(Duration::ZERO, pending::<()>()).await
            };
            assert_eq!(clock.drive(pin!(guest)).await, None);
            assert!(started.elapsed() > LIMIT * 100 + LIMIT / 2);
            assert!(clock.is_store_at_fault());
        }
    }
}
