//! Converts between AMQP 0-9-1 messages and Sprag's.

#[cfg(test)]
mod capture_tests;
mod error;
mod inbound;
mod outbound;
mod routing_key;
#[cfg(test)]
mod tests;
mod values;

pub use error::MappingError;
pub use inbound::inbound;
pub use outbound::{Outbound, outbound};
pub use routing_key::RoutingKey;

/// Starts the names of properties that describe a delivery. They are neither taken from headers nor published.
const PREFIX: &str = "rabbitmq.";
/// RabbitMQ reads these headers as additional routing keys.
pub(crate) const ROUTING_HEADERS: [&str; 2] = ["CC", "BCC"];
