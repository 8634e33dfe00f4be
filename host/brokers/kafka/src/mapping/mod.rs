//! Converts between Kafka's records and Sprag's messages.

mod connect;
mod copied_type;
mod headers;
mod id_scope;
mod identifier;
mod inbound;
mod key;
mod outbound;
#[cfg(test)]
mod producer_tests;
mod registry_check;
#[cfg(test)]
mod registry_tests;
mod schemas;
#[cfg(test)]
pub(crate) mod tests;
mod unavailable;
mod value;

pub(crate) use id_scope::scope_id;
pub(crate) use inbound::{Decoder, KEY_JSON};
pub use key::numeric_key;
pub(crate) use outbound::{key_of, outbound, session_key};
pub(crate) use registry_check::RegistryCheck;
pub(crate) use schemas::KEY_HEADER;
pub(crate) use value::deletes_row;

/// Starts the names of the properties that describe a record. They are neither taken from headers nor published.
const PREFIX: &str = "kafka.";
/// True for a record without a value.
const TOMBSTONE: &str = "kafka.tombstone";

const ID_HEADER: &str = "id";
const TYPE_HEADER: &str = "type";
/// The name in CloudEvents' Kafka binding.
const CONTENT_TYPE_HEADER: &str = "content-type";
const CORRELATION_HEADER: &str = "correlation-id";
const REPLY_TO_HEADER: &str = "reply-to";
