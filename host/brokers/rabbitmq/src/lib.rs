//! RabbitMQ as a source and a destination.
//!
//! A [`QueueSource`] lets a connector read one queue. A [`Publisher`] sends outbox rows to exchanges. Each has its own
//! connection, because RabbitMQ stops reading from a publishing connection during a resource alarm.

mod connection;
mod consumer;
mod converter;
mod error;
mod exclusion;
mod frames;
pub mod mapping;
mod options;
mod oversized;
mod probe;
mod publisher;
mod socket;
mod source;
mod starvation;
mod subscription;
pub mod topology;

pub use connection::Broker;
pub use error::Error;
pub use options::{BrokerOptions, DestinationOptions, SourceOptions, Url, UrlSource};
pub use publisher::{Destination, Publisher};
pub use source::{QueueSource, run_connector};
