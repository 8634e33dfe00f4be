//! Keeps a blocked session and its parked messages consistent.
//!
//! After a failure, a session's later messages are deferred: they are parked, and drained in order once the failure is
//! resolved. `sprag_core::machine` decides when to block, park and drain, and the engine moves the messages. These
//! modules restore that process when a session's state or a control message is lost, overwritten or out of date.

pub(crate) mod overtaken;
pub(crate) mod parking_hints;
pub(crate) mod recount;
pub(crate) mod repair;
pub(crate) mod resend;
