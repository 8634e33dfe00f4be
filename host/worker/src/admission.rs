//! Decides how much work an endpoint takes from its engine.
//!
//! These limits protect the host. The configured rate and concurrency limits, which protect other services, are in
//! `limits`.

pub(crate) mod budget;
pub mod capacity;
pub(crate) mod pacer;
pub(crate) mod slots;
pub(crate) mod source_status;
pub(crate) mod workers;
