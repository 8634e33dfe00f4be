//! An instance's memory and tables, against its handler's limits and the host's budget.

use crate::{
    budget::{BUDGET, Charge},
    config::{Limits, size},
    input::RunSql,
    javascript_stack::{Interpreter, Place},
    run_clock::RunClock,
    waiting,
};

/// The host's memory for an instance, besides the guest's: its stack, tables and page tables.
const INSTANCE_OVERHEAD: usize = 256 << 10;
/// An instance modifies about one in so many pages of its initial memory, and shares the others.
pub(crate) const PAGES_PER_MODIFIED: usize = 16;

/// Charges memory for a guest that is executing. While it waits, others get its SQL connection and its turn.
pub(crate) async fn charge_guest(clock: &RunClock, sql: Option<&dyn RunSql>, bytes: usize) -> Charge {
    let queued = match clock.memory.request(bytes) {
        Ok(charge) => return charge,
        Err(queued) => queued,
    };
    if let Some(sql) = sql {
        sql.suspend();
    }
    waiting::leave_gate();
    let charge = queued.wait().await;
    clock.stopwatch.scope(sprag_clock::queued(waiting::enter_gate())).await;
    charge
}

/// Remembers what the instance was denied. A guest that runs out of memory usually goes on to fail in another way, and
/// the operator must see the cause.
pub(crate) struct Limiter {
    memory: usize,
    /// The part of `memory` that the instance started with.
    snapshot: usize,
    max_memory: usize,
    /// The size of `memory` after instantiation.
    initial: Option<usize>,
    charge: Charge,
    elements: usize,
    max_elements: usize,
    pub(crate) denied: Option<String>,
    /// Set in a JavaScript instance.
    pub(crate) interpreter: Option<Interpreter>,
    /// The code that was first denied memory. The engine unwinds its stack before the run ends.
    pub(crate) denied_at: Option<Place>,
}

impl Limiter {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            memory: 0,
            snapshot: 0,
            max_memory: limits.memory,
            initial: None,
            charge: BUDGET.empty_charge(),
            elements: 0,
            max_elements: limits.tables,
            denied: None,
            interpreter: None,
            denied_at: None,
        }
    }

    /// Counts only the growth beyond this size from now on, so that a handler's libraries take no room from its runs.
    pub(crate) fn exclude_snapshot(&mut self, size: usize) {
        self.snapshot = size;
    }

    /// Lowers the excluded size to that of the instance, which has just been created.
    pub(crate) fn end_instantiation(&mut self) {
        self.initial = Some(self.memory);
        self.snapshot = self.snapshot.min(self.memory);
    }

    /// Forgets the growth of an instance that was restored to this size.
    pub(crate) fn set_memory(&mut self, size: usize) {
        self.memory = size;
        self.charge.shrink_to(self.footprint(size));
    }

    /// The instance's charge, if it [has room](Self::has_room).
    pub(crate) fn keepable_size(&self) -> Option<usize> {
        self.has_room().then_some(self.charge.bytes())
    }

    /// Whether enough is left for another run. An instance that is close to its limit, or was denied more, is not kept.
    pub(crate) fn has_room(&self) -> bool {
        self.denied.is_none() && self.memory.saturating_sub(self.snapshot) <= self.max_memory / 4 * 3
    }

    /// An estimate of the host's memory for the instance, if the guest's has this size.
    fn footprint(&self, memory: usize) -> usize {
        let initial = self.initial.unwrap_or(memory);
        INSTANCE_OVERHEAD + initial / PAGES_PER_MODIFIED + memory.saturating_sub(initial)
    }

    /// The bytes to charge for this growth. `None` if it is denied.
    pub(crate) fn check_growth(&mut self, growth: usize) -> Option<usize> {
        let total = self.memory.saturating_add(growth);
        let counted = total.saturating_sub(self.snapshot);
        let limit = if counted > self.max_memory {
            format!("{} are allowed (limits.memory)", size(self.max_memory))
        } else if self.footprint(total) > BUDGET.max_run() {
            format!("but this host can give one run only {}; give the host more memory", size(BUDGET.max_run()))
        } else {
            return Some(self.footprint(total).saturating_sub(self.charge.bytes()));
        };
        if self.denied.is_none() {
            self.denied_at = self.interpreter.as_ref().and_then(Interpreter::find_place);
        }
        self.denied = Some(format!("{} of memory were requested, {limit}", size(counted)));
        None
    }

    pub(crate) fn grow(&mut self, growth: usize, charge: Charge) {
        self.memory += growth;
        self.charge.merge(charge);
    }

    /// Returns false if the growth is denied.
    pub(crate) fn grow_tables(&mut self, growth: usize) -> bool {
        let total = self.elements.saturating_add(growth);
        if total > self.max_elements {
            self.denied = Some(format!(
                "{total} table elements were requested, {} are allowed (limits.tables)",
                self.max_elements
            ));
            return false;
        }
        self.elements = total;
        true
    }
}
