//! Lets the listeners charge requests to the budget that handlers use.

use sprag_intake::{Budget, Room};
use sprag_runtime::{MemoryBalance, RequestMemory};

struct RuntimeBudget;

impl Budget for RuntimeBudget {
    fn room(&self) -> Room {
        let MemoryBalance { capacity, charged, free, free_without_margin } = RequestMemory::balance();
        Room { capacity, charged, spare: free_without_margin, is_spent: free == 0 }
    }

    fn charge(&self, bytes: usize) {
        RequestMemory::charge(bytes);
    }

    fn release(&self, bytes: usize) {
        RequestMemory::release(bytes);
    }
}

pub(super) fn share_budget() {
    sprag_intake::set_budget(&RuntimeBudget);
}
