//! Decides how many claims an endpoint may hold.
//!
//! Without a number for `concurrency`, a claim that waits outside the host can add a slot. Memory limits every endpoint.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::{ids::EndpointName, run::End};
use sprag_runtime::{Headroom, waiting::WaitCount};
use tokio::time::Instant;

/// Only a shortage of memory takes an endpoint below this many slots, or below its `concurrency` if that is less.
const GUARANTEED: usize = 64;
/// The most claims and additional steps of an endpoint at which only workflows add slots.
const MAX_STEPS: usize = 1_024;
/// An endpoint adds at most this many times the remaining headroom. Another endpoint therefore finds room at once, and
/// busy endpoints converge to equal shares as their runs end.
const SHARE_FACTOR: usize = 16;
/// The weight of a run in the moving average of failures, and the average above which the provider may be overloaded.
const RUN_WEIGHT: f64 = 1.0 / 128.0;
const OVERLOAD_RATE: f64 = 1.0 / 8.0;
/// How long the limit for an overloaded provider outlasts its last decrease.
const OVERLOAD_MEMORY: Duration = Duration::from_secs(60);
/// A claim that takes longer has found no work.
const IDLE_AFTER: Duration = Duration::from_millis(250);

/// Lets an endpoint exceed its `concurrency` by the claims that wait outside the host.
#[derive(Clone, Copy)]
pub struct Growth {
    /// As with `concurrency = "auto"`. Otherwise only workflows add slots, up to a fixed number of steps.
    pub includes_handlers: bool,
    /// The most claims that its source allows.
    pub max: usize,
    /// [`Headroom::measure`], except in tests.
    pub headroom: fn(&EndpointName) -> Headroom,
}

/// The reason why an endpoint has fewer slots than its settings allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Constraint {
    Memory,
    Files,
    Mappings,
    Broker,
    Failures,
}

impl Constraint {
    pub const ALL: [Self; 5] = [Self::Memory, Self::Files, Self::Mappings, Self::Broker, Self::Failures];

    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Files => "files",
            Self::Mappings => "mappings",
            Self::Broker => "broker",
            Self::Failures => "failures",
        }
    }

    /// The cause, and what an operator can do.
    pub fn explanation(self) -> &'static str {
        match self {
            Self::Memory => "the host's memory budget is spent, so messages wait in their queue; add memory or hosts",
            Self::Files => "the endpoint has used its share of the host's open files; raise `ulimit -Hn`",
            Self::Mappings => "the host is short of memory mappings; raise `vm.max_map_count` or add hosts",
            Self::Broker => "the endpoint holds the default maximum of locks on its broker; set `concurrency`",
            Self::Failures => "many runs fail, so a provider may be overloaded; set `concurrency` or `rate` to suit it",
        }
    }
}

/// An endpoint's use of its slots, for metrics and health checks.
#[derive(Debug, Default)]
pub struct Load {
    pub claims: AtomicUsize,
    pub waiting: WaitCount,
    /// At a service's endpoint, the claims that this host's workers have room for.
    pub worker_slots: AtomicUsize,
    /// The steps that run beside another of their workflow.
    additional_steps: AtomicUsize,
    /// Since when it has asked its engine for work in vain.
    idle_since: Mutex<Option<Instant>>,
    /// Set while all slots are in use because of it.
    pub constraint: Mutex<Option<Constraint>>,
}

impl Load {
    /// Whether it has free slots, and none of its waiting messages can take one.
    pub fn lacks_work(&self) -> bool {
        self.idle_since.lock().is_some_and(|since| since.elapsed() >= IDLE_AFTER)
    }

    pub(crate) fn set_idle(&self, is_idle: bool) {
        let mut since = self.idle_since.lock();
        *since = is_idle.then(|| since.unwrap_or_else(Instant::now));
    }

    /// The slots that waiting claims add to `concurrency`, if the host has room.
    pub fn added_slots(&self, concurrency: usize, growth: Option<Growth>) -> usize {
        match growth {
            None => 0,
            Some(growth) if growth.includes_handlers => self.waiting.get(),
            Some(_) => {
                let room = MAX_STEPS.saturating_sub(concurrency + self.additional_steps.load(Relaxed));
                self.waiting.in_workflows().min(room)
            }
        }
    }

    /// `None` if the endpoint has its full number of steps.
    pub(crate) fn try_add_step(self: &Arc<Self>, growth: Option<Growth>) -> Option<CountedStep> {
        let steps = self.additional_steps.fetch_add(1, Relaxed) + self.claims.load(Relaxed);
        let counted = CountedStep(Arc::clone(self));
        (steps < MAX_STEPS || growth.is_none_or(|growth| growth.includes_handlers)).then_some(counted)
    }
}

/// Counts an additional step until it is dropped.
pub(crate) struct CountedStep(Arc<Load>);

impl Drop for CountedStep {
    fn drop(&mut self) {
        self.0.additional_steps.fetch_sub(1, Relaxed);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limit {
    pub(crate) slots: usize,
    pub(crate) constraint: Option<Constraint>,
}

pub(crate) struct Capacity {
    concurrency: usize,
    growth: Option<Growth>,
    pub(crate) load: Arc<Load>,
    /// Of all the host's endpoints.
    host_loads: Arc<[Arc<Load>]>,
    overload: Mutex<Overload>,
}

#[derive(Default)]
struct Overload {
    failure_rate: f64,
    /// The most slots, and the time of their last decrease.
    ceiling: Option<(usize, Instant)>,
}

impl Overload {
    fn ceiling(&mut self) -> Option<usize> {
        self.ceiling.take_if(|(_, lowered_at)| lowered_at.elapsed() >= OVERLOAD_MEMORY);
        self.ceiling.map(|(slots, _)| slots)
    }
}

/// Counts a claim until it is dropped.
pub(crate) struct CountedClaim(Arc<Load>);

impl Drop for CountedClaim {
    fn drop(&mut self) {
        self.0.claims.fetch_sub(1, Relaxed);
    }
}

impl Capacity {
    pub(crate) fn new(concurrency: usize, growth: Option<Growth>, load: Arc<Load>, host: Arc<[Arc<Load>]>) -> Self {
        Self { concurrency, growth, load, host_loads: host, overload: Mutex::default() }
    }

    pub(crate) fn count_claim(&self) -> CountedClaim {
        self.load.claims.fetch_add(1, Relaxed);
        CountedClaim(Arc::clone(&self.load))
    }

    /// `held` is the number of slots in use.
    pub(crate) fn limit(&self, endpoint: &EndpointName, held: usize) -> Limit {
        let mut limit =
            Limit { slots: self.concurrency + self.load.added_slots(self.concurrency, self.growth), constraint: None };
        let mut restrict = |constraint, slots: usize| {
            let floor = if constraint == Constraint::Memory { 1 } else { self.concurrency.min(GUARANTEED) };
            if slots.max(floor) < limit.slots {
                limit = Limit { slots: slots.max(floor), constraint: Some(constraint) };
            }
        };
        let measure = self.growth.map_or(Headroom::measure as _, |growth| growth.headroom);
        let Headroom { memory, files, mappings } = measure(endpoint);
        let mut rooms = vec![(Constraint::Memory, memory)];
        if let Some(growth) = self.growth {
            // A run can open several connections and instances.
            rooms.extend([(Constraint::Files, files / 2), (Constraint::Mappings, mappings / 2)]);
            restrict(Constraint::Broker, growth.max);
            restrict(Constraint::Failures, self.overload.lock().ceiling().unwrap_or(usize::MAX));
        } else {
            // Thousands of claims can arrive before their instances exist, and other endpoints see the same room.
            let claims = self.host_loads.iter().map(|load| load.claims.load(Relaxed)).sum();
            let room = Headroom::max_instances().saturating_sub(claims).min(mappings);
            restrict(Constraint::Mappings, held + room.div_ceil(self.host_loads.len()));
        }
        for (constraint, room) in rooms {
            // Runs that do not wait yet may still take their part of the room.
            restrict(constraint, room.saturating_add(self.load.waiting.get()));
            if self.host_loads.len() > 1 {
                restrict(constraint, room.saturating_mul(SHARE_FACTOR));
            }
        }
        limit
    }

    /// An overloaded provider responds later, which would admit even more runs. Frequent failures therefore decrease
    /// the slots multiplicatively, and each success adds one.
    pub(crate) fn record(&self, end: &End, is_external: bool) {
        if self.growth.is_none() {
            return;
        }
        // A message that is rejected before any request says nothing against the provider.
        let has_failed = matches!(end, End::Transient { .. }) || is_external && matches!(end, End::Failed { .. });
        let mut overload = self.overload.lock();
        overload.failure_rate += (f64::from(has_failed) - overload.failure_rate) * RUN_WEIGHT;
        let claims = self.load.claims.load(Relaxed);
        if !has_failed {
            overload.ceiling.iter_mut().for_each(|(slots, _)| *slots += 1);
        } else if overload.failure_rate > OVERLOAD_RATE && claims >= self.concurrency {
            let slots = overload.ceiling().unwrap_or(claims).min(claims);
            overload.ceiling = Some((self.concurrency.max(slots - slots.div_ceil(16)), Instant::now()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::pending};

    use sprag_runtime::waiting::outside;
    use tokio::task::JoinSet;

    use super::*;

    thread_local!(static FREE: Cell<usize> = const { Cell::new(2_000) });

    /// Starts runs that wait without end, until the endpoint is full.
    async fn fill(capacity: &Capacity, runs: &mut JoinSet<()>) {
        while capacity.limit(&"orders".into(), runs.len()).slots > runs.len() {
            FREE.set(FREE.get() - 1);
            runs.spawn(capacity.load.waiting.track(outside(pending())));
            capacity.load.waiting.subscribe().changed().await.expect("the count exists");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_endpoint_leaves_room_for_another() {
        let headroom = |_: &EndpointName| Headroom { memory: FREE.get(), files: 9_999, mappings: 9_999 };
        let growth = Growth { includes_handlers: true, max: usize::MAX, headroom };
        let loads: Arc<[Arc<Load>]> = Arc::new([Arc::default(), Arc::default()]);
        let mut runs = [JoinSet::new(), JoinSet::new()];
        for (load, runs) in loads.iter().zip(&mut runs) {
            fill(&Capacity::new(GUARANTEED, Some(growth), Arc::clone(load), Arc::clone(&loads)), runs).await;
        }
        assert!(runs[0].len() > 1_500 && runs[1].len() > GUARANTEED, "{:?}", runs.map(|runs| runs.len()));
    }
}
