//! Delivery states and errors.

use bytes::Bytes;

use super::{
    descriptors,
    fields::{self, Field, Ignored, code_of, composite, unknown_descriptor},
};
use crate::{
    codes,
    decode::{Reader, Result},
    encode,
    value::{Map, Symbol},
};

composite! {
    /// An error that is sent to the peer or received from it.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct AmqpError as ERROR {
        pub condition as "condition": Symbol,
        pub description as "description": Option<String>,
        /// The standard says symbol keys; rhea writes strings. [`Map::get`] finds both.
        pub info as "info": Map,
    }
}

impl AmqpError {
    pub fn new(condition: Symbol, description: impl Into<String>) -> Self {
        Self { condition, description: Some(description.into()), info: Map::new() }
    }
}

impl Field for AmqpError {
    fn decode(reader: &mut Reader<'_>, _: &'static str) -> Result<Self> {
        match code_of(reader, "error")? {
            descriptors::ERROR => fields::list(reader, "error", Self::read_fields),
            _ => Err(unknown_descriptor(reader.position(), "error")),
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.write(out);
    }
}

/// What has become of a delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeliveryState {
    Received {
        section_number: u32,
        section_offset: u64,
    },
    Accepted,
    Rejected(Option<AmqpError>),
    Released,
    Modified {
        delivery_failed: bool,
        undeliverable_here: bool,
        message_annotations: Map,
    },
    /// A transaction was declared. Only named, so that it can be refused.
    Declared {
        transaction: Bytes,
    },
    /// Part of a transaction. Only named, so that it can be refused; the outcome in it is not read.
    Transactional {
        transaction: Bytes,
    },
}

impl Field for DeliveryState {
    fn decode(reader: &mut Reader<'_>, _: &'static str) -> Result<Self> {
        let at = reader.position();
        let code = code_of(reader, "delivery state")?;
        fields::list(reader, "delivery state", |fields| {
            Ok(match code {
                descriptors::RECEIVED => Self::Received {
                    section_number: fields.optional("section-number")?.unwrap_or(0),
                    section_offset: fields.optional("section-offset")?.unwrap_or(0),
                },
                descriptors::ACCEPTED => Self::Accepted,
                descriptors::REJECTED => Self::Rejected(fields.read("error")?),
                descriptors::RELEASED => Self::Released,
                descriptors::MODIFIED => Self::Modified {
                    delivery_failed: fields.read("delivery-failed")?,
                    undeliverable_here: fields.read("undeliverable-here")?,
                    message_annotations: fields.read("message-annotations")?,
                },
                descriptors::DECLARED => Self::Declared { transaction: fields.optional("txn-id")?.unwrap_or_default() },
                descriptors::TRANSACTIONAL => {
                    Self::Transactional { transaction: fields.optional("txn-id")?.unwrap_or_default() }
                }
                _ => return Err(unknown_descriptor(at, "delivery state")),
            })
        })
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Received { section_number, section_offset } => {
                fields::write(out, descriptors::RECEIVED, &[section_number, section_offset]);
            }
            Self::Accepted => write_without_fields(out, descriptors::ACCEPTED),
            Self::Rejected(error) => fields::write(out, descriptors::REJECTED, &[error]),
            Self::Released => write_without_fields(out, descriptors::RELEASED),
            Self::Modified { delivery_failed, undeliverable_here, message_annotations } => {
                fields::write(out, descriptors::MODIFIED, &[delivery_failed, undeliverable_here, message_annotations]);
            }
            Self::Declared { transaction } => fields::write(out, descriptors::DECLARED, &[transaction]),
            Self::Transactional { transaction } => {
                fields::write(out, descriptors::TRANSACTIONAL, &[transaction, &Ignored])
            }
        }
    }
}

/// Every client writes and reads an outcome without fields as list0.
fn write_without_fields(out: &mut Vec<u8>, code: u64) {
    encode::descriptor(out, code);
    out.push(codes::LIST0);
}
