//! Moves a remote broker's messages into a queue of an engine.
//!
//! A [`Connector`] holds the lease, stores messages before it acknowledges them, pauses at the backlog limit and
//! reports its health. Each broker's crate implements [`BrokerSource`] for its protocol. Start at `broker.rs`.

mod broker;
mod connector;
mod error;
mod headers;
mod intake;
mod lease;
mod queue;
mod shutdown;
mod status;
#[cfg(test)]
mod tests;
mod unreadable;
mod watermark;

pub use broker::{BrokerConnection, BrokerProbe, BrokerSource, BrokerSubscription, SourceBatch};
pub use connector::{Connector, ConnectorOptions, RECONNECT};
pub use headers::{REPLY_SESSION_HEADER, is_reserved_header, redirects_reply};
pub use sprag_core::unreadable::check_size;
pub use status::ConnectorStatus;
pub use unreadable::{TOO_LARGE, placeholder, push_in_order};
