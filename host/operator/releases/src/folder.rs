//! A host's handlers folder, whose files the runtime's watcher loads.

pub(crate) mod control;
pub(crate) mod memory;
pub(crate) mod notices;
pub(crate) mod recorder;
pub(crate) mod roster;
pub(crate) mod states;
