//! The memory budget that requests share with handlers.

/// The host implements this with its runtime's budget.
pub trait Budget: Sync {
    fn room(&self) -> Room;

    /// Always succeeds, and may overdraw the budget.
    fn charge(&self, bytes: usize);

    fn release(&self, bytes: usize);
}

/// The state of a budget, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Room {
    /// The most that the budget can hand out.
    pub capacity: usize,
    /// The sum of all charges.
    pub charged: usize,
    /// What is free without the margin that keeps handlers moving.
    pub spare: usize,
    /// Nothing is free, even in that margin.
    pub is_spent: bool,
}

/// The budget of a process that has set none.
pub(crate) struct Unlimited;

impl Budget for Unlimited {
    fn room(&self) -> Room {
        Room { capacity: usize::MAX, charged: 0, spare: usize::MAX, is_spent: false }
    }

    fn charge(&self, _: usize) {}

    fn release(&self, _: usize) {}
}
