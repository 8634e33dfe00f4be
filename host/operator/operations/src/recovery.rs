//! Continues workflows whose wake, call or answer has been removed.
//!
//! A workflow's record lists everything that it waits for, so recovery starts there and stores nothing of its own.
//! It is safe to repeat after a crash, and also covers removals that no host sees, such as a Service Bus client's.

pub(crate) mod callees;
pub(crate) mod engine;
mod messages;
pub(crate) mod pass;
pub(crate) mod task;
