//! Locks on sessions and messages: taking, renewing, settling and releasing them.

mod failures;
pub(crate) mod held;
pub(crate) mod lock;
pub(crate) mod namespace;
mod parked;
pub(crate) mod plain;
pub(crate) mod settlement;
