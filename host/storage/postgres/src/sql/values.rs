//! Decodes the binary form of the types that have a [`Value`] of their own. Unlike text, no setting changes it.

use std::error::Error;

use bytes::Bytes;
use sprag_core::sql::Value;
use tokio_postgres::types::{FromSql, Kind, Type};

type Failure = Box<dyn Error + Sync + Send>;

/// Microseconds from 1970 to 2000, where PostgreSQL's time begins.
const EPOCH: i64 = 946_684_800_000_000;
const DAYS_OF_YEARS_1_TO_9999: std::ops::RangeInclusive<i32> = -730_119..=2_921_939;

#[rustfmt::skip]
static SCALARS: [Type; 21] = [
    Type::BOOL, Type::INT2, Type::INT4, Type::INT8, Type::OID, Type::FLOAT4, Type::FLOAT8, Type::NUMERIC, Type::BYTEA,
    Type::TIMESTAMP, Type::TIMESTAMPTZ, Type::DATE, Type::UUID, Type::JSON, Type::JSONB, Type::TEXT, Type::VARCHAR,
    Type::BPCHAR, Type::NAME, Type::UNKNOWN, Type::VOID,
];

/// Columns of other types are requested as text.
pub(super) fn has_decoder(column: &Type, typed: bool) -> bool {
    match column.kind() {
        Kind::Array(inner) | Kind::Domain(inner) => typed && has_decoder(inner, typed),
        Kind::Enum(_) => true,
        _ => SCALARS.contains(column),
    }
}

pub(super) fn decode(column: &Type, raw: Option<&[u8]>, typed: bool) -> Result<Value, Failure> {
    match typed {
        true => Cell::<true>::from_sql_nullable(column, raw).map(|cell| cell.0),
        false => Cell::<false>::from_sql_nullable(column, raw).map(|cell| cell.0),
    }
}

/// A value in a result. A `TYPED` statement can also read arrays and domains, and has its own reals and dates.
struct Cell<const TYPED: bool>(Value);

impl<'a, const TYPED: bool> FromSql<'a> for Cell<TYPED> {
    fn from_sql(kind: &Type, raw: &'a [u8]) -> Result<Self, Failure> {
        if TYPED && let Kind::Domain(base) = kind.kind() {
            return Self::from_sql(base, raw);
        }
        Ok(Self(match *kind {
            _ if TYPED && matches!(kind.kind(), Kind::Array(_)) => {
                Value::Array(Vec::<Self>::from_sql(kind, raw)?.into_iter().map(|cell| cell.0).collect())
            }
            Type::FLOAT4 if TYPED => Value::real(f32::from_sql(kind, raw)?),
            Type::DATE if TYPED => match i32::from_be_bytes(raw.try_into()?) {
                days if DAYS_OF_YEARS_1_TO_9999.contains(&days) => Value::Date(date(days)?),
                _ => return Err("only dates in the years 1 to 9999 are supported".into()),
            },
            Type::BOOL => Value::Boolean(bool::from_sql(kind, raw)?),
            Type::INT2 => Value::Integer(i16::from_be_bytes(raw.try_into()?).into()),
            Type::INT4 => Value::Integer(i32::from_be_bytes(raw.try_into()?).into()),
            Type::INT8 => Value::Integer(i64::from_be_bytes(raw.try_into()?)),
            Type::OID => Value::Integer(u32::from_be_bytes(raw.try_into()?).into()),
            Type::FLOAT4 => Value::Float(f32::from_sql(kind, raw)?.into()),
            Type::FLOAT8 => Value::Float(f64::from_sql(kind, raw)?),
            Type::NUMERIC => Value::Decimal(decimal(raw).ok_or("a decimal cannot be read")?),
            Type::BYTEA => Value::Bytes(Bytes::copy_from_slice(raw)),
            Type::TIMESTAMP | Type::TIMESTAMPTZ => match i64::from_be_bytes(raw.try_into()?) {
                i64::MAX | i64::MIN => return Err("infinite timestamps are not supported".into()),
                time => Value::Timestamp(time.checked_add(EPOCH).ok_or("the time is out of range")?),
            },
            Type::DATE => Value::Text(date(i32::from_be_bytes(raw.try_into()?))?),
            Type::UUID => Value::Uuid(uuid(raw).ok_or("a UUID cannot be read")?),
            Type::JSON => Value::Json(std::str::from_utf8(raw)?.to_owned()),
            // A version number comes first.
            Type::JSONB => Value::Json(std::str::from_utf8(raw.get(1..).unwrap_or_default())?.to_owned()),
            Type::TEXT | Type::VARCHAR | Type::BPCHAR | Type::NAME | Type::UNKNOWN => {
                Value::Text(std::str::from_utf8(raw)?.to_owned())
            }
            _ if matches!(kind.kind(), Kind::Enum(_)) => Value::Text(std::str::from_utf8(raw)?.to_owned()),
            // A SELECT of a function without a result.
            Type::VOID => Value::Null,
            _ => return Err("unsupported type".into()),
        }))
    }

    fn from_sql_null(_: &Type) -> Result<Self, Failure> {
        Ok(Self(Value::Null))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

fn uuid(raw: &[u8]) -> Option<String> {
    if raw.len() != 16 {
        return None;
    }
    let hex = data_encoding::HEXLOWER.encode(raw);
    Some([&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"))
}

/// Days since 2000-01-01 as `YYYY-MM-DD`.
fn date(days: i32) -> Result<String, Failure> {
    Ok(match days {
        i32::MAX => "infinity".to_owned(),
        i32::MIN => "-infinity".to_owned(),
        days => {
            let micros = i64::try_from(i128::from(days) * 86_400_000_000 + i128::from(EPOCH))?;
            Value::time_text(micros).split('T').next().unwrap_or_default().to_owned()
        }
    })
}

/// PostgreSQL's decimals: digits in base 10,000, the weight of the first, a sign and how many decimals are shown.
fn decimal(raw: &[u8]) -> Option<String> {
    let word = |i: usize| raw.get(2 * i..2 * i + 2).map(|bytes| u16::from_be_bytes([bytes[0], bytes[1]]));
    let (count, weight, sign, scale) = (word(0)?, word(1)?.cast_signed(), word(2)?, word(3)?);
    match sign {
        0xC000 => return Some("NaN".to_owned()),
        0xD000 => return Some("Infinity".to_owned()),
        0xF000 => return Some("-Infinity".to_owned()),
        _ => {}
    }
    // The digit of weight `w`; those that are not there are zero.
    let digit = |w: i32| -> Option<u16> {
        let i = i32::from(weight) - w;
        if i < 0 || i >= i32::from(count) { Some(0) } else { word(4 + usize::try_from(i).ok()?) }
    };
    let mut whole = String::new();
    for w in (0..=i32::from(weight).max(0)).rev() {
        whole.push_str(&format!("{:04}", digit(w)?));
    }
    let whole = whole.trim_start_matches('0');
    let mut fraction = String::new();
    let groups = i32::from(scale).div_euclid(4) + 1;
    for w in 1..=groups {
        fraction.push_str(&format!("{:04}", digit(-w)?));
    }
    fraction.truncate(usize::from(scale));
    let minus = if sign == 0x4000 { "-" } else { "" };
    let whole = if whole.is_empty() { "0" } else { whole };
    Some(if fraction.is_empty() { format!("{minus}{whole}") } else { format!("{minus}{whole}.{fraction}") })
}
