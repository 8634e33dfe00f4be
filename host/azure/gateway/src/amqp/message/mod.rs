//! Messages on the wire and messages of the engine.
//!
//! Start at [`write()`] (what a receiver gets). What a sender wrote is read, and the message itself written, by `sprag-messages`; what is here is the
//! broker's word on it.

#[cfg(test)]
mod tests;
mod write;

use std::sync::Arc;

use bytes::Bytes;
use sprag_amqp::{message::Sections, value::Map};
use sprag_core::{limits, message::Message};
use sprag_embedded::client::{Error, Modified};
use sprag_messages::{from_wire, read_sent};

use super::failure::Failure;

pub(crate) use write::{Handed, write};

/// Reads a client's message, unless the sections around its body exceed their limit. Decoded, they can take 30 times
/// their size, so they are measured first.
pub(crate) fn read_checked(payload: Bytes) -> Result<Message, Failure> {
    if payload.len() > limits::MAX_METADATA_BYTES {
        let body = Sections::find(payload.clone())?.body();
        limits::check_metadata(payload.len() - body.len()).map_err(Error::TooLarge)?;
    }
    Ok(read_sent(payload)?)
}

/// Reads the properties that a settlement sets on a message. The keys may be symbols or strings.
pub(crate) fn modified_properties(map: &Map, except: &[&str]) -> Result<Modified, Failure> {
    let mut properties = Modified::new();
    for (key, value) in map.iter() {
        let key = key.as_str().ok_or_else(|| Failure::argument("the name of a property to modify must be a string"))?;
        if !except.contains(&key) {
            properties.push((Arc::from(key), from_wire(value.clone())?));
        }
    }
    Ok(properties)
}
