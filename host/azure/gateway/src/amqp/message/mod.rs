//! Messages on the wire and messages of the engine.
//!
//! Start at [`write()`] (what a receiver gets). What a sender wrote is read, and the message itself written, by `sprag-messages`; what is here is the
//! broker's word on it.

#[cfg(test)]
mod tests;
mod write;

use bytes::Bytes;
use sprag_amqp::message::Sections;
use sprag_core::{limits, message::Message};
use sprag_embedded::client::Error;

use super::failure::Failure;

pub(crate) use sprag_messages::{Unreadable, from_wire, read_sent as read};
pub(crate) use write::{Handed, write};

/// Reads a client's message, unless the sections around its body exceed their limit. Decoded, they can take 30 times
/// their size, so they are measured first.
pub(crate) fn read_checked(payload: Bytes) -> Result<Message, Failure> {
    if payload.len() > limits::MAX_METADATA_BYTES {
        let body = Sections::find(payload.clone())?.body();
        limits::check_metadata(payload.len() - body.len()).map_err(Error::TooLarge)?;
    }
    Ok(read(payload)?)
}
