//! The rules for messages that enter through the API, from applications and operators alike.

use sprag_api::{Error, Result};
use sprag_core::{
    ids::MessageId,
    message::{Message, MessageType, property},
};

/// Refuses the properties that only the host may set.
pub fn refuse_reserved(message: &Message) -> Result<()> {
    let reserved = property::RESERVED.into_iter().find(|name| message.property(name).is_some());
    let disguised = (message.message_type() != MessageType::Event).then_some(property::MESSAGE_TYPE);
    match reserved.or(disguised) {
        Some(name) => Err(Error::Invalid(format!("property {name:?} is reserved for the host"))),
        None => Ok(()),
    }
}

pub fn fresh_id() -> Result<MessageId> {
    let mut bytes = [0_u8; 16];
    getrandom::fill(&mut bytes).map_err(|error| Error::Unavailable(format!("cannot generate a random id: {error}")))?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)).into())
}
