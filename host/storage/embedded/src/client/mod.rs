//! The broker's interface for network clients, independent of any protocol. It adds what a worker does not need:
//! several messages in flight per session, deferral, receive-and-delete, and Service Bus's distinctions between errors.
//!
//! Start at [`Engine::source`](crate::Engine::source) and [`Engine::target`](crate::Engine::target).
//!
//! A future that is dropped while it waits has locked nothing. A write that has been queued happens even if its future
//! is dropped, so dropping a `receive` in [`Mode::Delete`] can lose the messages that it has found.

mod error;
mod message;
mod source;
mod target;

pub use error::Error;
pub use message::{ClientMessage, Lock, MessageState, Mode};
pub use source::{ClientSession, Sessions, Source};
pub use target::Target;

pub use crate::messages::{Modified, Settle};
