//! Keeps every running workflow on a version that fits its journal.
//!
//! A workflow's turn moves it to the serving version by itself. For those that are waiting, the `mover` submits a `job`
//! after each `switch`. `usage` tells which old versions are still needed, and `pinned` loads them. A command's
//! `report` says how many workflows will move.

mod job;
pub(crate) mod mover;
pub(crate) mod pinned;
pub(crate) mod report;
pub(crate) mod split;
mod switch;
mod usage;
