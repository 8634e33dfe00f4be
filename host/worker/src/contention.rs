//! Makes runs that send requests take turns on the data that they share.
//!
//! The commit's validation keeps the data correct, but cannot undo a request that was sent on an outdated value. So a
//! run locks what it has read before it sends a request, if it is expected to change that. If a lock is taken, the run
//! ends there, waits without an instance or a connection, and is repeated. The locks are only advisory.
//!
//! A lock holds on all hosts. While a host is alone, one row in the store covers all its locks (`presence`). Otherwise
//! each lock has a lease (`host_lease`).
//!
//! Start reading at [`RunLocks`].

mod escalations;
mod forecast;
mod host_lease;
mod presence;
mod recent;
mod run_locks;
mod table;

pub(crate) use self::{
    run_locks::{LockingReader, RunLocks},
    table::KeyLocks,
};
