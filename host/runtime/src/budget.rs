//! The process's memory budget. Instances, responses, compilations and requests are charged before they take memory.
//!
//! A charge is an estimate, so the budget also measures. Whatever is in use beyond the charges reduces it.
//! [`ledger`] decides who gets memory when it is short, and [`run`] is one run's side of that.

mod ledger;
mod run;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use sprag_core::ids::EndpointName;
use sprag_platform::Memory;

use self::ledger::Ledger;
pub(crate) use self::run::{RunKind, RunMemory};
use crate::gauge::IMAGE_BYTES;

/// A measurement is used for as long as the free memory would last at this rate, within these bounds.
const BYTES_PER_MILLISECOND: usize = 4 << 20;
const MIN_VALIDITY: Duration = Duration::from_millis(10);
const MAX_VALIDITY: Duration = Duration::from_millis(200);

pub(crate) static BUDGET: Budget = Budget::new(sprag_platform::measure_memory, sprag_clock::real::instant);

/// The memory of a host, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemorySize {
    pub total: usize,
    /// The most that one run can get.
    pub per_run: usize,
}

/// Replaces the size of the process's memory, which is otherwise detected.
pub fn set_memory_size(size: Option<u64>) {
    BUDGET.configure(size);
}

/// `None` if it is neither set nor detectable.
pub fn memory_size() -> Option<MemorySize> {
    let state = BUDGET.measured();
    state.ledger.size().map(|total| MemorySize { total, per_run: state.max_run() })
}

/// The budget, for the listeners. They decide themselves which request waits.
pub struct RequestMemory;

/// The state of the budget, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct MemoryBalance {
    /// The most that is handed out.
    pub capacity: usize,
    pub charged: usize,
    /// Includes the runs' margin.
    pub free: usize,
    pub free_without_margin: usize,
}

impl RequestMemory {
    pub fn balance() -> MemoryBalance {
        let state = BUDGET.measured();
        let ledger = &state.ledger;
        MemoryBalance {
            capacity: ledger.capacity(),
            charged: ledger.charged(),
            free: ledger.free(),
            free_without_margin: ledger.free_for_all(),
        }
    }

    /// Always succeeds. Runs wait while the budget is overdrawn.
    pub fn charge(bytes: usize) {
        BUDGET.state.lock().ledger.add_charge(bytes);
    }

    pub fn release(bytes: usize) {
        BUDGET.state.lock().ledger.release(bytes);
    }
}

pub(crate) struct Budget {
    measure: fn() -> Option<Memory>,
    now: fn() -> Instant,
    state: Mutex<State>,
}

struct State {
    configured_size: Option<u64>,
    measured_until: Option<Instant>,
    ledger: Ledger,
}

impl State {
    fn max_run(&self) -> usize {
        self.ledger.capacity().saturating_sub(IMAGE_BYTES.get())
    }
}

impl Budget {
    const fn new(measure: fn() -> Option<Memory>, now: fn() -> Instant) -> Self {
        let state = State { configured_size: None, measured_until: None, ledger: Ledger::new() };
        Self { measure, now, state: Mutex::new(state) }
    }

    fn configure(&self, size: Option<u64>) {
        let mut state = self.state.lock();
        state.configured_size = size;
        state.measured_until = None;
    }

    /// Locks the state, and renews an old measurement.
    fn measured(&self) -> MutexGuard<'_, State> {
        let now = (self.now)();
        let mut state = self.state.lock();
        if state.measured_until.is_some_and(|until| now < until) {
            return state;
        }
        let memory = (self.measure)();
        let (size, used) = match state.configured_size {
            Some(size) => (Some(size), memory.map_or(0, |memory| memory.private) + IMAGE_BYTES.get() as u64),
            None => (memory.map(|it| it.total), memory.map_or(0, |it| it.total.saturating_sub(it.available))),
        };
        state.ledger.record_measurement(size.map(|size| size as usize), used as usize);
        let validity = Duration::from_millis((state.ledger.free() / BYTES_PER_MILLISECOND) as u64);
        state.measured_until = Some(now + validity.clamp(MIN_VALIDITY, MAX_VALIDITY));
        state
    }

    /// The most that one run can get.
    pub(crate) fn max_run(&self) -> usize {
        self.measured().max_run()
    }

    /// How many more of the endpoint's runs fit, at the size of its recent ones.
    pub(crate) fn room(&self, endpoint: &EndpointName) -> usize {
        self.measured().ledger.room(endpoint)
    }

    /// Whether to save memory at the cost of processor time. This begins before admission stops. It does not measure,
    /// so an idle host can ask often.
    pub(crate) fn is_short(&self) -> bool {
        self.state.lock().ledger.is_short()
    }

    /// Charges memory that is in use already. Runs wait while the budget is overdrawn.
    pub(crate) fn charge_now(&'static self, bytes: usize) -> Charge {
        self.state.lock().ledger.add_charge(bytes);
        Charge { budget: self, bytes }
    }

    /// Charges memory that the host can do without. `None` if that would take a part of the runs' margin.
    pub(crate) fn try_charge(&'static self, bytes: usize) -> Option<Charge> {
        let ledger = &mut self.measured().ledger;
        (bytes <= ledger.free_for_all()).then(|| {
            ledger.add_charge(bytes);
            Charge { budget: self, bytes }
        })
    }

    /// A charge of nothing.
    pub(crate) fn empty_charge(&'static self) -> Charge {
        Charge { budget: self, bytes: 0 }
    }
}

/// A part of the budget, until it is dropped.
pub(crate) struct Charge {
    budget: &'static Budget,
    bytes: usize,
}

impl Charge {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn merge(&mut self, mut other: Self) {
        self.bytes += std::mem::take(&mut other.bytes);
    }

    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        if bytes < self.bytes {
            self.budget.state.lock().ledger.release(self.bytes - bytes);
            self.bytes = bytes;
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}
