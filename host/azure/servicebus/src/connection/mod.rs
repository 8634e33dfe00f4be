//! One AMQP connection, the byte stream under it, and the key that it logs in with.

pub(crate) mod amqp;
pub(crate) mod interceptor;
pub(crate) mod rotation;
pub(crate) mod socket;
mod tls;
