//! Commands for the single writer, which is in `engine/group_commit.rs`.
//!
//! A command is a closure over the open transaction, [`Tx`]. It may refuse only before its first write, so that it
//! cannot affect the other commands of its group. A queued command runs even if its caller has been cancelled.

mod between;
mod counters;
mod queue;
mod tx;

pub(crate) use between::BetweenGroups;
pub(crate) use counters::Local;
pub(crate) use queue::{LatePin, Queue, Queued};
pub(crate) use tx::{Effects, Tx};
