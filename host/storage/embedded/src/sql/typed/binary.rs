//! Reads a driver's parameters in PostgreSQL's binary format.

use bytes::Bytes;
use sprag_core::{message::uuid_text, sql::Value};

use super::{
    error::{Result, failure, refusal},
    types::{Kind, Type},
};

/// Precedes the text of a `jsonb` value.
const JSONB_VERSION: u8 = 1;

pub(super) fn decode(bytes: Bytes, ty: Type) -> Result<Value> {
    Ok(match ty.scalar() {
        Some(Kind::Bytes) => Value::Bytes(bytes),
        Some(Kind::Unknown | Kind::Text | Kind::Char | Kind::Json) => text(&bytes)?,
        Some(Kind::Jsonb) => match bytes.split_first() {
            Some((&JSONB_VERSION, json)) => text(json)?,
            _ => return Err(failure("XX000", "unsupported jsonb version number")),
        },
        Some(Kind::Boolean) => Value::Boolean(fixed(&bytes)? != [0]),
        Some(Kind::SmallInt) => Value::Integer(i16::from_be_bytes(fixed(&bytes)?).into()),
        Some(Kind::Integer) => Value::Integer(i32::from_be_bytes(fixed(&bytes)?).into()),
        Some(Kind::BigInt) => Value::Integer(i64::from_be_bytes(fixed(&bytes)?)),
        Some(Kind::Real) => Value::real(f32::from_be_bytes(fixed(&bytes)?)),
        Some(Kind::Double) => Value::Float(f64::from_be_bytes(fixed(&bytes)?)),
        Some(Kind::Uuid) => Value::Uuid(uuid_text(&fixed(&bytes)?)),
        _ => return Err(refusal(format_args!("cannot read the binary format of {ty}"), "pass the value as text")),
    })
}

fn text(bytes: &[u8]) -> Result<Value> {
    let text =
        std::str::from_utf8(bytes).map_err(|_| failure("22021", "invalid byte sequence for encoding \"UTF8\""))?;
    Ok(Value::Text(text.to_owned()))
}

fn fixed<const N: usize>(bytes: &[u8]) -> Result<[u8; N]> {
    if bytes.len() < N {
        return Err(failure("08P01", "insufficient data left in message"));
    }
    bytes.try_into().map_err(|_| failure("22P03", "incorrect binary data format in bind parameter"))
}
