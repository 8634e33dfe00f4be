//! Converts values between types, and to and from SQLite's four storage classes.
//!
//! Booleans are 0 and 1. Decimals, dates, timestamps, UUIDs and JSON are canonical text, and arrays are JSON text.

use bytes::Bytes;
use rusqlite::types::{Value as Stored, ValueRef};
use sprag_core::sql::{StatementError, Value};

use super::{
    decimal,
    error::{Result, failure, refusal, unsupported},
    json, time,
    types::{Kind, Type},
};

fn invalid(text: &str, ty: Type) -> StatementError {
    failure("22P02", format_args!("invalid input syntax for type {}: {text:?}", ty.base()))
}

pub(super) fn out_of_range(ty: Type) -> StatementError {
    failure("22003", format_args!("value out of range for type {ty}"))
}

/// Reads PostgreSQL's input syntax. [`constrain`] applies the type's limits.
pub(super) fn parse(text: &str, ty: Type) -> Result<Value> {
    if ty.is_array {
        let elements = split_array(text)?.ok_or_else(|| invalid(text, ty))?;
        return parse_elements(elements, ty);
    }
    let trimmed = text.trim();
    Ok(match ty.kind {
        Kind::Boolean => match trimmed.to_ascii_lowercase().as_str() {
            "t" | "true" | "y" | "yes" | "on" | "1" => Value::Boolean(true),
            "f" | "false" | "n" | "no" | "off" | "0" => Value::Boolean(false),
            _ => return Err(invalid(text, ty)),
        },
        Kind::SmallInt | Kind::Integer | Kind::BigInt => {
            let number: i128 = trimmed.parse().map_err(|_| invalid(text, ty))?;
            Value::Integer(number.try_into().map_err(|_| out_of_range(ty))?)
        }
        Kind::Numeric => decimal::to_value(&decimal::parse(text)?),
        Kind::Real | Kind::Double => {
            let number: f64 = trimmed.parse().map_err(|_| invalid(text, ty))?;
            float(number, trimmed.contains(['i', 'I']), ty)?
        }
        Kind::Unknown | Kind::Text | Kind::Void => Value::Text(text.to_owned()),
        Kind::TimeOfDay => Value::Text(time::time_of_day(text, 6)?),
        Kind::Char => Value::Text(text.trim_end_matches(' ').to_owned()),
        Kind::Bytes => Value::Bytes(match text.strip_prefix(r"\x") {
            Some(digits) => from_hex(digits).ok_or_else(|| invalid(text, ty))?.into(),
            None if text.contains('\\') => return Err(unsupported("the escape format of bytea")),
            None => Bytes::copy_from_slice(text.as_bytes()),
        }),
        Kind::Date | Kind::Timestamp | Kind::TimestampTz => time::to_value(time::parse(text, ty.kind)?, ty.kind)?,
        Kind::Interval => time::parse_interval(text).map(|_| Value::Text(text.to_owned()))?,
        Kind::Uuid => {
            let digits = text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).unwrap_or(text);
            let bytes = from_hex(&digits.replace('-', "")).and_then(|bytes| bytes.try_into().ok());
            Value::Uuid(sprag_core::message::uuid_text(&bytes.ok_or_else(|| invalid(text, ty))?))
        }
        Kind::Json => json::read::<serde::de::IgnoredAny>(text).map(|_| Value::Json(text.to_owned()))?,
        Kind::Jsonb => Value::Json(json::normalize(text)?),
    })
}

fn parse_elements(elements: Vec<Option<String>>, ty: Type) -> Result<Value> {
    let elements = elements.iter().map(|text| text.as_ref().map_or(Ok(Value::Null), |text| parse(text, ty.element())));
    elements.collect::<Result<_>>().map(Value::Array)
}

/// Rounds a `real` to single precision. An infinite result is an overflow unless `may_be_infinite`.
pub(super) fn float(number: f64, may_be_infinite: bool, ty: Type) -> Result<Value> {
    let number = if ty.kind == Kind::Real { f64::from(number as f32) } else { number };
    if number.is_nan() {
        return Err(refusal("has no NaN", "use NULL instead"));
    }
    if number.is_infinite() && !may_be_infinite { Err(out_of_range(ty)) } else { Ok(Value::Float(number)) }
}

fn from_hex(digits: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    digits.as_bytes().chunks(2).map(|pair| u8::try_from(digit(&pair[0])? * 16 + digit(pair.get(1)?)?).ok()).collect()
}

/// The elements of a literal such as `{a,"b c",NULL}`. `None` if it is malformed.
fn split_array(text: &str) -> Result<Option<Vec<Option<String>>>> {
    let Some(inner) = text.trim().strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) else { return Ok(None) };
    let (mut rest, mut elements) = (inner.trim(), Vec::new());
    while !rest.is_empty() {
        if rest.starts_with('{') {
            return Err(unsupported("arrays with more than one dimension"));
        }
        let is_quoted = rest.starts_with('"');
        let (mut characters, mut element) = (rest[usize::from(is_quoted)..].chars(), String::new());
        loop {
            rest = characters.as_str();
            match (characters.next(), is_quoted) {
                (Some('\\'), _) => element.extend(characters.next()),
                (Some('"'), true) => break rest = characters.as_str().trim_start(),
                (Some(',') | None, false) if !element.is_empty() => break element.truncate(element.trim_end().len()),
                (Some(',' | '"' | '{' | '}'), false) | (None, _) => return Ok(None),
                (Some(character), _) => element.push(character),
            }
        }
        elements.push((is_quoted || !element.eq_ignore_ascii_case("null")).then_some(element));
        match rest.strip_prefix(',').map(str::trim_start) {
            Some(next) if !next.is_empty() => rest = next,
            _ if rest.is_empty() => {}
            _ => return Ok(None),
        }
    }
    Ok(Some(elements))
}

/// The result of a cast to text.
pub(super) fn to_text(value: &Value, ty: Type) -> Result<String> {
    Ok(match value {
        Value::Float(number) if number.is_finite() => {
            let (plain, scientific, limit) = match ty.kind {
                Kind::Real => ((*number as f32).to_string(), format!("{:e}", *number as f32), 6),
                _ => (number.to_string(), format!("{number:e}"), 15),
            };
            match scientific.split_once('e').and_then(|(digits, power)| Some((digits, power.parse::<i32>().ok()?))) {
                Some((digits, power)) if !(-4..limit).contains(&power) => format!("{digits}e{power:+03}"),
                _ => plain,
            }
        }
        Value::Timestamp(micros) => {
            time::format(*micros)?.replace('T', " ") + if ty.kind == Kind::TimestampTz { "+00" } else { "" }
        }
        Value::Array(elements) => {
            let elements = elements.iter().map(|element| {
                let text = to_output(element, ty.element())?;
                let is_special = |character: char| character.is_ascii_whitespace() || r#"{},"\"#.contains(character);
                Ok(match element {
                    Value::Null => "NULL".to_owned(),
                    _ if text.is_empty() || text.eq_ignore_ascii_case("null") || text.contains(is_special) => {
                        format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\""))
                    }
                    _ => text,
                })
            });
            format!("{{{}}}", elements.collect::<Result<Vec<_>>>()?.join(","))
        }
        _ if ty.kind == Kind::Interval => return Err(unsupported("an interval as text")),
        value => value.to_literal().unwrap_or_default().into_owned(),
    })
}

/// PostgreSQL's output syntax, which differs from a cast to text for booleans and the padding of `CHAR`.
pub(super) fn to_output(value: &Value, ty: Type) -> Result<String> {
    match value {
        Value::Boolean(flag) => Ok(if *flag { "t" } else { "f" }.to_owned()),
        Value::Text(text) if ty.kind == Kind::Char => {
            Ok(text.clone() + &" ".repeat((ty.size.unwrap_or(0) as usize).saturating_sub(text.chars().count())))
        }
        value => to_text(value, ty),
    }
}

fn map_elements(value: Value, convert: &dyn Fn(Value) -> Result<Value>) -> Result<Value> {
    match value {
        Value::Array(elements) => elements.into_iter().map(convert).collect::<Result<_>>().map(Value::Array),
        value => convert(value),
    }
}

/// Converts between two types. [`constrain`] applies the target's limits.
pub(super) fn cast(value: Value, from: Type, to: Type) -> Result<Value> {
    if from.is_array && to.is_array {
        return map_elements(value, &|element| cast(element, from.element(), to.element()));
    }
    match value {
        Value::Null => Ok(Value::Null),
        Value::Boolean(flag) if to.kind.is_integer() => Ok(Value::Integer(flag.into())),
        Value::Integer(number) if to.kind == Kind::Boolean => Ok(Value::Boolean(number != 0)),
        Value::Float(number) if to.kind.is_float() => float(number, number.is_infinite(), to),
        Value::Float(number) if to.kind.is_integer() => parse(&format!("{:.0}", number.round_ties_even()), to),
        Value::Float(number) if to.kind == Kind::Numeric => {
            let digits = if from.kind == Kind::Real { 5 } else { 14 };
            parse(&decimal::parse(&format!("{number:.digits$e}"))?.normalized().to_plain_string(), to)
        }
        Value::Decimal(text) | Value::Json(text) if to.kind.is_integer() => {
            parse(&decimal::round(&decimal::parse(&text)?, 0).to_plain_string(), to)
        }
        value => parse(&to_text(&value, from)?, to),
    }
}

/// Rounds to the type's scale or precision.
fn round(value: Value, ty: Type) -> Result<Value> {
    Ok(match (value, ty.size) {
        (Value::Decimal(text), Some(_)) => decimal::to_value(&decimal::round(&decimal::parse(&text)?, ty.scale.into())),
        (Value::Timestamp(micros), Some(digits @ ..6)) => {
            let step = 10_i64.pow(6 - digits);
            Value::Timestamp((micros + step / 2).div_euclid(step) * step)
        }
        (Value::Text(text), Some(digits @ ..6)) if ty.kind == Kind::TimeOfDay => {
            Value::Text(time::time_of_day(&text, digits)?)
        }
        (value, _) => value,
    })
}

/// Applies a type's range and modifiers. An explicit cast truncates a long text, and an assignment fails.
pub(super) fn constrain(value: Value, ty: Type, is_explicit: bool) -> Result<Value> {
    map_elements(value, &|value| {
        let value = round(value, ty)?;
        let fits = match (&value, ty.size) {
            (Value::Integer(number), _) if ty.kind == Kind::SmallInt => i16::try_from(*number).is_ok(),
            (Value::Integer(number), _) if ty.kind == Kind::Integer => i32::try_from(*number).is_ok(),
            (Value::Decimal(text), Some(size)) => decimal::parse(text)?.digits() <= u64::from(size),
            (Value::Text(text), Some(size)) if ty.kind.is_text() => {
                let end = text.char_indices().nth(size as usize).map_or(text.len(), |(index, _)| index);
                if !is_explicit && text[end..].contains(|character| character != ' ') {
                    return Err(failure("22001", format_args!("value too long for type {ty}")));
                }
                return Ok(Value::Text(text[..end].to_owned()));
            }
            _ => true,
        };
        if fits { Ok(value) } else { Err(out_of_range(ty)) }
    })
}

/// The elements of a stored array, which is JSON or one of PostgreSQL's literals.
pub(super) fn stored_elements(text: &str, ty: Type) -> Result<Vec<Option<String>>> {
    match json::elements(text) {
        Some(elements) => elements.into_iter().map(json::unquote).collect(),
        None => split_array(text)?.ok_or_else(|| invalid(text, ty)),
    }
}

/// Reads a value of a column or an expression. Defaults, migrations and untyped statements can write other forms than
/// [`dump`] does, such as `CURRENT_TIMESTAMP` and `'{}'`.
pub(super) fn load(stored: ValueRef<'_>, ty: Type) -> Result<Value> {
    let value = match (stored, ty.scalar()) {
        (ValueRef::Null, _) => return Ok(Value::Null),
        (ValueRef::Integer(number), Some(kind)) if kind.is_integer() => return Ok(Value::Integer(number)),
        (ValueRef::Integer(number), Some(Kind::Boolean)) => return Ok(Value::Boolean(number != 0)),
        (ValueRef::Real(number), Some(kind)) if kind.is_float() => return float(number, true, ty),
        (ValueRef::Blob(bytes), Some(Kind::Bytes)) => return Ok(Value::Bytes(Bytes::copy_from_slice(bytes))),
        (ValueRef::Integer(number), _) => parse(&number.to_string(), ty),
        // SQLite's conversion from text can be off in the last bit, so only 15 digits count.
        (ValueRef::Real(number), _) => {
            parse(&decimal::parse(&format!("{number:.14e}"))?.normalized().to_plain_string(), ty)
        }
        (ValueRef::Text(text) | ValueRef::Blob(text), _) => {
            let text = String::from_utf8_lossy(text);
            if ty.is_array { parse_elements(stored_elements(&text, ty)?, ty) } else { parse(&text, ty) }
        }
    }?;
    map_elements(value, &|value| round(value, ty))
}

pub(super) fn dump(value: Value) -> Stored {
    match value {
        Value::Null => Stored::Null,
        Value::Boolean(flag) => Stored::Integer(flag.into()),
        Value::Integer(number) => Stored::Integer(number),
        Value::Float(number) => Stored::Real(number),
        Value::Bytes(bytes) => Stored::Blob(bytes.into()),
        Value::Timestamp(micros) => Stored::Text(Value::time_text(micros)),
        Value::Text(text) | Value::Decimal(text) | Value::Uuid(text) | Value::Json(text) | Value::Date(text) => {
            Stored::Text(text)
        }
        Value::Array(elements) => {
            Stored::Text(format!("[{}]", elements.iter().map(dump_element).collect::<Vec<_>>().join(",")))
        }
    }
}

/// An element of a stored array, as JSON.
pub(super) fn dump_element(element: &Value) -> String {
    match (element, element.to_literal()) {
        (_, None) => "null".to_owned(),
        (Value::Boolean(_) | Value::Integer(_), Some(text)) => text.into_owned(),
        (_, Some(text)) => json::quote(&text),
    }
}

/// Prepares a value for a column, and refuses it if SQLite would change it there.
pub(super) fn store(value: Value, ty: Type, column: &str) -> Result<Value> {
    let (Value::Decimal(text) | Value::Json(text)) = &value else { return Ok(value) };
    // A JSON column has numeric affinity too, which affects a document that is only a number.
    let Ok(number) = decimal::parse(text) else { return Ok(value) };
    if !decimal::is_storable(&number) {
        return Err(refusal(
            format_args!("stores at most 15 significant digits in the {ty} column {column:?}"),
            "round the value, store whole units in a BIGINT, or use a TEXT column and cast it to numeric",
        ));
    }
    let shortest = number.normalized().to_plain_string();
    if ty.size.is_none() && shortest != number.to_plain_string() {
        return Err(refusal(
            format_args!("cannot keep trailing zeros in the {ty} column {column:?}"),
            "declare a scale, as in NUMERIC(12,2)",
        ));
    }
    // Without a point, SQLite reads all 64 bits of a whole number.
    Ok(Value::Decimal(shortest))
}

/// A value in the form in which PostgreSQL returns it.
pub(super) fn to_result(stored: ValueRef<'_>, ty: Type) -> Result<Value> {
    map_elements(load(stored, ty)?, &|value| {
        Ok(match (value, ty.kind) {
            (_, Kind::Void) => Value::Null,
            (Value::Float(number), Kind::Real) => Value::real(number as f32),
            (value @ Value::Text(_), Kind::Char) => Value::Text(to_output(&value, ty)?),
            (value, _) => value,
        })
    })
}

/// A value in PostgreSQL's text format.
pub(super) fn to_text_result(stored: ValueRef<'_>, ty: Type) -> Result<Value> {
    match load(stored, ty)? {
        Value::Null => Ok(Value::Null),
        value => to_output(&value, ty).map(Value::Text),
    }
}
