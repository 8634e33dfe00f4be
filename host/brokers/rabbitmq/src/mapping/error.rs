//! The error of preparing a message or a routing key for RabbitMQ.

/// Why RabbitMQ could never accept a message, or why a routing key template is invalid.
#[derive(Debug, thiserror::Error)]
pub enum MappingError {
    #[error("RabbitMQ accepts only bytes or text as a body")]
    UnsupportedBody,
    #[error("RabbitMQ allows a time to live of at most 3650 days")]
    TimeToLiveTooLong,
    #[error("RabbitMQ reserves the header {0} for routing; rename the property")]
    ReservedHeader(String),
    #[error("RabbitMQ allows only strings as the keys of a table")]
    NonStringKey,
    #[error("{subject} contains a NUL character, which AMQP does not allow")]
    NulCharacter { subject: &'static str },
    #[error("{subject} has {bytes} bytes; RabbitMQ allows at most 255")]
    TooLong { subject: &'static str, bytes: usize },
    #[error("{0:?} has empty or unmatched braces; use {{type}}, {{session}} or {{PROPERTY}}")]
    InvalidTemplate(String),
    #[error("`routing_key` needs a session id, which the message does not have")]
    MissingSession,
    #[error("`routing_key` needs a string or integer property {0:?}, which the message does not have")]
    MissingProperty(String),
    #[error("the message is not a reply, so it has no reply queue")]
    MissingReplyQueue,
}
