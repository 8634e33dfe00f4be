//! Keeps every running workflow on a version that fits its journal.
//!
//! A workflow's turn moves it to the serving version by itself. The `mover` does the same for workflows that are
//! waiting, and purges the versions that none needs any more. Until then `pinned` loads them. A command's `report`
//! says how many will move.

pub(crate) mod mover;
pub(crate) mod pinned;
pub(crate) mod report;
