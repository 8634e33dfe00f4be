//! Header values.

use bytes::Bytes;
use lapin::types::{AMQPValue, DecimalValue, FieldTable, ShortString};
use sprag_core::{
    format::dotnet_value,
    message::{Value, uuid_text},
    time::Timestamp,
};

use super::error::MappingError;

/// Values are stored and displayed recursively.
pub(super) const MAX_DEPTH: usize = 16;

/// Returns `None` if tables and arrays are nested more than `depth` levels deep.
pub(super) fn read(value: &AMQPValue, depth: usize) -> Option<Value> {
    let nested = |value| read(value, depth.checked_sub(1)?);
    Some(match value {
        AMQPValue::Void => Value::Null,
        AMQPValue::Boolean(flag) => Value::Bool(*flag),
        AMQPValue::ShortShortInt(number) => Value::Byte(*number),
        AMQPValue::ShortShortUInt(number) => Value::Ubyte(*number),
        AMQPValue::ShortInt(number) => Value::Short(*number),
        AMQPValue::ShortUInt(number) => Value::Ushort(*number),
        AMQPValue::LongInt(number) => Value::Int(*number),
        AMQPValue::LongUInt(number) => Value::Uint(*number),
        AMQPValue::LongLongInt(number) => Value::Long(*number),
        AMQPValue::Float(number) => Value::Float(*number),
        AMQPValue::Double(number) => Value::Double(*number),
        AMQPValue::DecimalValue(decimal) => Value::string(format_decimal(*decimal)),
        AMQPValue::Timestamp(seconds) => read_time(*seconds).map_or(Value::Ulong(*seconds), Value::Timestamp),
        AMQPValue::ShortString(text) => Value::string(text.as_str()),
        // .NET clients also send byte arrays as long strings.
        AMQPValue::LongString(text) => str::from_utf8(text.as_bytes())
            .map_or_else(|_| Value::Binary(Bytes::copy_from_slice(text.as_bytes())), Value::string),
        AMQPValue::ByteArray(bytes) => Value::Binary(Bytes::copy_from_slice(bytes.as_slice())),
        AMQPValue::FieldArray(items) => Value::List(items.as_slice().iter().map(nested).collect::<Option<_>>()?),
        AMQPValue::FieldTable(table) => {
            let entries = table.into_iter().map(|(name, value)| Some((Value::string(name.as_str()), nested(value)?)));
            Value::Map(entries.collect::<Option<_>>()?)
        }
    })
}

/// Returns `None` after the year 9999: some producers write milliseconds where AMQP specifies seconds.
pub(super) fn read_time(seconds: u64) -> Option<Timestamp> {
    (seconds < 253_402_300_800).then(|| Timestamp(seconds.cast_signed() * 1000))
}

pub(super) fn write_time(time: Timestamp) -> Option<u64> {
    u64::try_from(time.0).ok().map(|milliseconds| milliseconds / 1000)
}

fn format_decimal(DecimalValue { scale, value }: DecimalValue) -> String {
    let value = value.cast_signed();
    let scale = usize::from(scale);
    let mut digits = format!("{:0width$}", value.unsigned_abs(), width = scale + 1);
    if scale > 0 {
        digits.insert(digits.len() - scale, '.');
    }
    if value < 0 { format!("-{digits}") } else { digits }
}

/// Scalars that RabbitMQ cannot represent become text.
pub(super) fn write(value: &Value) -> Result<AMQPValue, MappingError> {
    let text = |value: &dyn ToString| AMQPValue::LongString(value.to_string().into());
    Ok(match value {
        Value::Null => AMQPValue::Void,
        Value::Bool(flag) => AMQPValue::Boolean(*flag),
        Value::Byte(number) => AMQPValue::ShortShortInt(*number),
        Value::Ubyte(number) => AMQPValue::ShortShortUInt(*number),
        Value::Short(number) => AMQPValue::ShortInt(*number),
        Value::Ushort(number) => AMQPValue::ShortUInt(*number),
        Value::Int(number) => AMQPValue::LongInt(*number),
        Value::Uint(number) => AMQPValue::LongUInt(*number),
        Value::Long(number) => AMQPValue::LongLongInt(*number),
        Value::Ulong(number) => i64::try_from(*number).map_or_else(|_| text(number), AMQPValue::LongLongInt),
        // Erlang has no NaN or infinity.
        Value::Float(number) if !number.is_finite() => text(number),
        Value::Double(number) if !number.is_finite() => text(number),
        Value::Float(number) => AMQPValue::Float(*number),
        Value::Double(number) => AMQPValue::Double(*number),
        Value::Char(character) => text(character),
        Value::Timestamp(time) => write_time(*time).map_or_else(|| text(time), AMQPValue::Timestamp),
        Value::Uuid(bytes) => text(&uuid_text(bytes)),
        Value::String(string) | Value::Symbol(string) => text(string),
        Value::Binary(bytes) | Value::Decimal(bytes) => AMQPValue::ByteArray(bytes.to_vec().into()),
        Value::Described(described) => write(dotnet_value(value).as_ref().unwrap_or(&described.1))?,
        Value::List(items) | Value::Array(items) => {
            AMQPValue::FieldArray(items.iter().map(write).collect::<Result<Vec<_>, _>>()?.into())
        }
        Value::Map(entries) => {
            let mut table = FieldTable::default();
            for (key, value) in entries {
                let key = key.as_str().ok_or(MappingError::NonStringKey)?;
                table.insert(short_string("a table key", key)?, write(value)?);
            }
            AMQPValue::FieldTable(table)
        }
    })
}

pub(super) fn short_string(subject: &'static str, text: &str) -> Result<ShortString, MappingError> {
    if text.contains('\0') {
        return Err(MappingError::NulCharacter { subject });
    }
    ShortString::try_new(text).map_err(|_| MappingError::TooLong { subject, bytes: text.len() })
}
