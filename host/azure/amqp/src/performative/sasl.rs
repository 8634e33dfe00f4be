//! The frames of the SASL layer.

use bytes::Bytes;

use super::{
    descriptors,
    fields::{self, Field, code_of, unknown_descriptor},
};
use crate::{
    decode::{Reader, Result},
    encode,
    value::Symbol,
};

/// How a login ended, as the wire has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SaslCode {
    Ok = 0,
    /// The credentials are not good.
    Auth = 1,
    /// A failure of ours that will not go away.
    Sys = 2,
    /// A failure of ours that another attempt will not change.
    SysPerm = 3,
    /// A failure of ours; trying again may help.
    SysTemp = 4,
}

impl Field for SaslCode {
    fn decode(reader: &mut Reader<'_>, name: &'static str) -> Result<Self> {
        fields::choice(reader, name, &[Self::Ok, Self::Auth, Self::Sys, Self::SysPerm, Self::SysTemp])
    }

    fn encode(&self, out: &mut Vec<u8>) {
        encode::ubyte(out, *self as u8);
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Sasl {
    Mechanisms(Vec<Symbol>),
    Init { mechanism: Symbol, response: Option<Bytes>, hostname: Option<String> },
    Challenge(Bytes),
    Response(Bytes),
    Outcome { code: SaslCode, data: Option<Bytes> },
}

impl Sasl {
    pub fn read(reader: &mut Reader<'_>) -> Result<Self> {
        let at = reader.position();
        let code = code_of(reader, "SASL frame")?;
        fields::list(reader, "SASL frame", |fields| {
            Ok(match code {
                descriptors::SASL_MECHANISMS => Self::Mechanisms(fields.read("sasl-server-mechanisms")?),
                descriptors::SASL_INIT => Self::Init {
                    mechanism: fields.read("mechanism")?,
                    response: fields.read("initial-response")?,
                    hostname: fields.read("hostname")?,
                },
                descriptors::SASL_CHALLENGE => Self::Challenge(fields.optional("challenge")?.unwrap_or_default()),
                descriptors::SASL_RESPONSE => Self::Response(fields.optional("response")?.unwrap_or_default()),
                descriptors::SASL_OUTCOME => {
                    Self::Outcome { code: fields.read("code")?, data: fields.read("additional-data")? }
                }
                _ => return Err(unknown_descriptor(at, "SASL frame")),
            })
        })
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Mechanisms(mechanisms) => fields::write(out, descriptors::SASL_MECHANISMS, &[mechanisms]),
            Self::Init { mechanism, response, hostname } => {
                fields::write(out, descriptors::SASL_INIT, &[mechanism, response, hostname]);
            }
            Self::Challenge(bytes) => fields::write(out, descriptors::SASL_CHALLENGE, &[bytes]),
            Self::Response(bytes) => fields::write(out, descriptors::SASL_RESPONSE, &[bytes]),
            Self::Outcome { code, data } => fields::write(out, descriptors::SASL_OUTCOME, &[code, data]),
        }
    }
}
