//! A store in memory, for tests and for `store = "memory"`. It applies [`crate::rules`] to plain maps, and runs each
//! call under one lock.

mod actions;
mod erase;
mod events;
mod inbox;
mod outbox;
mod records;
mod state;
mod tables;

pub use tables::MemoryStore;
