//! A store in memory, for tests and for `store = "memory"`. It applies [`crate::rules`] to plain maps, and runs each
//! call under one lock.

mod actions;
mod components;
mod erase;
mod events;
mod inbox;
mod outbox;
mod records;
mod state;
mod tables;
mod workflows;

pub use tables::MemoryStore;
