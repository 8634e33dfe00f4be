//! Runs a service handler's jobs on its workers, which are processes of the application that connect to a host.
//!
//! Each host has one [`Hub`] per service handler. The server passes it a connection's frames, and the delivery loop
//! calls [`Hub::run`]. Start reading at `records`, then `run`. `docs/internals/protocol.md` has the rules.
//!
//! *Invariant:* a job is sent only after the store says which worker holds it, and the store refuses a holder or a
//! `hello` from a connection that is not the worker's latest.

mod connection;
mod erasure;
mod frames;
mod holders;
mod hub;
mod leases;
mod listing;
mod maintenance;
mod markers;
mod peer;
mod records;
mod retention;
mod roster;
mod run;

pub use connection::{Connection, Frames};
pub use erasure::erase_sessions;
pub use frames::{Cause, Close, FrameLimits, Hello, HostFrame, JobResult, PROTOCOL, WorkerFrame};
pub use hub::{Hub, HubConfig, LEASE};
pub use listing::{WorkerInfo, list_workers};
pub use markers::MarkersNotErased;
pub use retention::{ServiceEndpoints, find_keep_since};
pub use roster::{Room, Stall};
pub use run::{Job, Outcome, Receipt};
