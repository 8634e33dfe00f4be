//! A host's handlers folder, whose files the runtime's watcher loads.
//!
//! `recorder` turns the files into versions, and `notices` explains each file that is not served.

pub(crate) mod control;
pub(crate) mod memory;
pub(crate) mod notices;
pub(crate) mod recorder;
pub(crate) mod roster;
pub(crate) mod states;
