//! The implementations of [`crate::lifecycle::Part`]: how each part of a host starts, reports its health and stops.

pub(crate) mod announcement;
mod engine;
pub(crate) mod listeners;
pub(crate) mod observers;
pub(crate) mod processing;
pub(crate) mod replication;
pub(crate) mod supervision;
