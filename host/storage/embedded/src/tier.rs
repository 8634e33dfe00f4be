//! The Azure Service Bus tiers that the engine can emulate, and their message limits.
//!
//! The figures come from Microsoft's "Service Bus quotas" and "Throttling operations" pages.

use serde::{Deserialize, Serialize};
use sprag_core::message::Value;
use sprag_entities::{MAX_MESSAGE_SIZE, Prepared};
use sprag_transport::Error;

/// In UTF-16 code units, because the service measures .NET strings.
const MAX_ID: usize = 128;
const MAX_PROPERTY: usize = 32 << 10;
const MAX_HEADER: usize = 64 << 10;

/// An Azure Service Bus pricing tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Tier {
    Standard,
    Premium,
}

impl Tier {
    /// The size limit of a message, including its properties, and of a session's state. An entity's may be lower.
    pub fn max_message_size(self) -> u64 {
        match self {
            Self::Standard => 256 << 10,
            Self::Premium => MAX_MESSAGE_SIZE,
        }
    }

    /// The size limit of a transfer in the batch format, even if it holds a single message.
    pub fn max_batch_size(self) -> u64 {
        match self {
            Self::Standard => 256 << 10,
            Self::Premium => 1 << 20,
        }
    }

    /// Premium throttles on CPU and memory use, so it has no credit limit.
    pub(crate) fn credits_per_second(self) -> Option<u32> {
        (self == Self::Standard).then_some(1_000)
    }

    pub(crate) fn check_message(self, prepared: &Prepared) -> Result<(), Error> {
        let message = &prepared.message;
        let ids = [
            ("message id", message.message_id.as_ref().map(|id| id.as_str())),
            ("session id", message.session_id.as_ref().map(|id| id.as_str())),
            ("reply-to session id", message.reply_to_session_id.as_deref()),
            ("partition key", message.partition_key.as_deref()),
        ];
        for (field, id) in ids {
            let length = id.unwrap_or_default().encode_utf16().count();
            if length > MAX_ID {
                let problem = format!("the {field} has {length} characters; Service Bus allows {MAX_ID}");
                return Err(Error::Refused(problem));
            }
        }
        for (name, value) in message.properties.iter() {
            check_size(format_args!("a property name"), name.len(), MAX_PROPERTY)?;
            check_property(name, value)?;
        }
        // The stored header is within a few bytes per field of its AMQP encoding.
        check_size(format_args!("the header (all properties together)"), prepared.parts().0.len(), MAX_HEADER)?;
        let (size, limit) = (u64::from(prepared.size), self.max_message_size());
        if size > limit {
            return Err(Error::TooLarge(format!("the message has {size} bytes; Service Bus {self:?} allows {limit}")));
        }
        Ok(())
    }
}

fn check_property(name: &str, value: &Value) -> Result<(), Error> {
    match value {
        Value::String(text) | Value::Symbol(text) => {
            check_size(format_args!("property {name:?}"), text.len(), MAX_PROPERTY)
        }
        // The service reports this as an oversized message, whatever the value's length.
        Value::Binary(_) => {
            Err(Error::TooLarge(format!("property {name:?} is binary, which Service Bus rejects; encode it as Base64")))
        }
        _ => Ok(()),
    }
}

fn check_size(subject: std::fmt::Arguments<'_>, size: usize, limit: usize) -> Result<(), Error> {
    if size > limit {
        return Err(Error::TooLarge(format!("{subject} has {size} bytes; Service Bus allows {limit}")));
    }
    Ok(())
}
