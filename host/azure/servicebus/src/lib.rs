//! The transport for Azure Service Bus and compatible brokers. Start at [`ServiceBus`].
//!
//! Each layer uses only those before it:
//!
//! 1. `connection`: the byte stream and one AMQP connection.
//! 2. `links`: send, receive and request links, their tokens, and the pool of connections.
//! 3. `sessions`: locks on sessions and messages, parking, and settlement.
//! 4. `transport`: the [`sprag_transport`] traits, listings and counts.
//!
//! [`administration`] reads and creates entities over HTTP, and [`topology`] decides which ones an endpoint needs.
//! [`connector`] uses the transport to move a queue's messages into an engine.
//!
//! Invariants:
//!
//! - Every call can be cancelled at any point, and then leaves no session held and no message locked.
//! - A response reaches only the caller that made the request.
//! - A lock's expiry is counted on monotonic time, from before the request that took or renewed it.
//! - No error, `Debug` text or log contains a secret.

mod address;
pub mod administration;
#[cfg(feature = "azservicebus")]
pub mod azservicebus;
mod config;
mod connection;
mod connection_string;
pub mod connector;
mod fault;
#[cfg(feature = "azure-identity")]
mod identity;
mod links;
mod message;
mod route;
mod sessions;
mod token;
pub mod topology;
mod transport;

pub use config::{BuildError, Config, ConnectionSource, Connector, EntitySettings, Proxy, Settle};
pub use connection_string::{ConnectionString, Credential, Malformed};
#[cfg(feature = "azure-identity")]
pub use identity::{Identity, IdentityError};
pub use links::client::Counts;
pub use token::{Token, TokenError, TokenSource};
pub use transport::native::ServiceBus;
