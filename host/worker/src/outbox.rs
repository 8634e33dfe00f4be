//! Prepares published messages for a commit, and describes where they go.
//!
//! A message for another broker is committed as an outbox row. `relay` then sends each session's rows in order.

pub mod delayed;
mod host;
pub(crate) mod kafka_key;
pub(crate) mod outgoing;
pub(crate) mod reply_scope;
pub(crate) mod requesters;
pub(crate) mod sink;

pub use self::host::{HOST, HostOutbox, sender_of};
