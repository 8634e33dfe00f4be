//! The values in rules, with their types.
//!
//! Filters compare a [`FilterValue`], which has few types. Where that would lose a client's type or digits, its
//! [`Literal`] is kept too. Values from AMQP become literals first, so both protocols accept the same types.

use std::{collections::BTreeMap, time::Duration};

use jiff::{civil::date, fmt::temporal::Pieces};
use sprag_amqp::value::{Described, Symbol, Value};
use sprag_core::{decimal, message::uuid_text, time::Timestamp};
use sprag_embedded::{FilterValue, Literal, ticks};
use sprag_messages::duration;

const TIME_SPAN: Symbol = Symbol::from_static("com.microsoft:timespan");
const URI: Symbol = Symbol::from_static("com.microsoft:uri");
const DATE_TIME_OFFSET: Symbol = Symbol::from_static("com.microsoft:datetime-offset");
/// The type of a literal that holds a `DateTimeOffset`'s ticks. The administration API has no such type.
const DATE_TICKS: &str = "dateTimeOffsetTicks";
/// The ticks of `DateTimeOffset.MaxValue`.
const MAX_DATE_TICKS: i64 = 3_155_378_975_999_999_999;

/// The parameters of an expression, or the properties of a correlation filter.
#[derive(Default)]
pub(crate) struct RuleValues {
    pub(crate) values: BTreeMap<String, FilterValue>,
    pub(crate) literals: BTreeMap<String, Literal>,
}

impl RuleValues {
    /// Adds a value; `None` is null. The error describes the invalid input.
    pub(crate) fn insert(&mut self, key: &str, literal: Option<Literal>) -> Result<(), String> {
        let value = literal.as_ref().map_or(Ok(FilterValue::Null), |literal| parse(key, literal))?;
        if self.values.insert(key.to_owned(), value).is_some() {
            return Err(format!("{key:?} appears twice"));
        }
        // Other values are returned in their normal form: Python writes `True`, and calls any negative number an `int`.
        if let Some(literal) = literal.filter(|literal| literal_to_amqp(literal).is_some()) {
            self.literals.insert(key.to_owned(), literal);
        }
        Ok(())
    }
}

fn parse(key: &str, literal: &Literal) -> Result<FilterValue, String> {
    let kind = literal.kind.as_str();
    let text = literal.text.trim();
    let finite = |number: f64| number.is_finite().then_some(FilterValue::Double(number));
    let value = match kind {
        "string" | "guid" | "char" | "anyURI" => Some(FilterValue::Text(literal.text.clone())),
        "int" | "long" | "short" | "byte" | "unsignedInt" | "unsignedShort" | "unsignedByte" => {
            text.parse().ok().map(FilterValue::Int)
        }
        "unsignedLong" => {
            text.parse().ok().map(|n: u64| i64::try_from(n).map_or(FilterValue::Double(n as f64), FilterValue::Int))
        }
        "float" => text.parse::<f32>().ok().map(f64::from).and_then(finite),
        "double" => text.parse().ok().and_then(finite),
        "decimal" => text.parse().ok().map(FilterValue::Int).or_else(|| text.parse().ok().and_then(finite)),
        "boolean" => text.to_ascii_lowercase().parse().ok().map(FilterValue::Bool),
        "dateTime" => parse_time(text).map(|(time, naive)| FilterValue::Time { time, naive }),
        "duration" => parse_ticks(text).map(|ticks| FilterValue::Span { millis: ticks::to_millis(ticks) }),
        DATE_TICKS if literal.from_amqp => {
            let ticks = text.parse().ok().filter(|ticks| (0..=MAX_DATE_TICKS).contains(ticks));
            ticks.map(|ticks| FilterValue::Time { time: ticks::to_timestamp(ticks), naive: false })
        }
        other => return Err(format!("the value of {key:?} has the type {other:?}, which is not supported")),
    };
    value.ok_or_else(|| format!("the value of {key:?} is {text:?}, which is not a valid {kind}"))
}

/// Also returns whether the text has no zone, in which case it counts as UTC.
fn parse_time(text: &str) -> Option<(Timestamp, bool)> {
    let pieces = Pieces::parse(text).ok()?;
    // A jiff timestamp ends before .NET's `DateTime.MaxValue`, but a civil time does not.
    let local = pieces.date().to_datetime(pieces.time()?).duration_since(date(1970, 1, 1).into());
    let offset = pieces.to_numeric_offset();
    let millis = local.as_nanos().div_euclid(1_000_000) - i128::from(offset.map_or(0, |it| it.seconds())) * 1_000;
    Some((Timestamp(millis.try_into().ok()?), offset.is_none()))
}

fn parse_ticks(text: &str) -> Option<i64> {
    let (sign, length) = text.strip_prefix('-').map_or((1, text), |length| (-1, length));
    (sign * i128::try_from(duration::parse(length)?.as_nanos() / 100).ok()?).try_into().ok()
}

fn format_ticks(ticks: i64) -> String {
    let text = duration::write(Some(Duration::from_nanos(ticks.unsigned_abs()) * 100));
    if ticks < 0 { format!("-{text}") } else { text }
}

/// The form of a value in the administration API. `None` is null.
pub(crate) fn to_literal(value: &FilterValue, given: Option<&Literal>) -> Option<Literal> {
    // JavaScript's rule manager sends 7 as an `unsignedInt`, a type that makes its administration client fail.
    let is_readable = |literal: &&Literal| !literal.from_amqp || matches!(literal.kind.as_str(), "long" | "duration");
    if let Some(literal) = given.filter(is_readable) {
        return Some(literal.clone());
    }
    let (kind, text) = match value {
        FilterValue::Null => return None,
        FilterValue::Bool(value) => ("boolean", value.to_string()),
        FilterValue::Int(n) if i32::try_from(*n).is_ok() => ("int", n.to_string()),
        FilterValue::Int(n) => ("long", n.to_string()),
        FilterValue::Double(n) => ("double", n.to_string()),
        FilterValue::Time { time, naive: true } => ("dateTime", time.to_string().trim_end_matches('Z').to_owned()),
        FilterValue::Time { time, naive: false } => ("dateTime", time.to_string()),
        FilterValue::Span { millis } => ("duration", format_ticks(millis.saturating_mul(ticks::PER_MILLISECOND))),
        FilterValue::Text(text) => ("string", text.clone()),
    };
    Some(Literal::new(kind, text))
}

/// `None` for null, and for the types that filters do not compare.
pub(crate) fn from_amqp(value: &Value) -> Option<Literal> {
    let (kind, text) = match value {
        Value::Bool(value) => ("boolean", value.to_string()),
        Value::Byte(n) => ("byte", n.to_string()),
        Value::Ubyte(n) => ("unsignedByte", n.to_string()),
        Value::Short(n) => ("short", n.to_string()),
        Value::Ushort(n) => ("unsignedShort", n.to_string()),
        Value::Int(n) => ("int", n.to_string()),
        Value::Uint(n) => ("unsignedInt", n.to_string()),
        Value::Long(n) => ("long", n.to_string()),
        Value::Ulong(n) => ("unsignedLong", n.to_string()),
        Value::Float(bits) => ("float", f32::from_bits(*bits).to_string()),
        Value::Double(bits) => ("double", f64::from_bits(*bits).to_string()),
        Value::Decimal32(bytes) => ("decimal", decimal::to_text(bytes)?),
        Value::Decimal64(bytes) => ("decimal", decimal::to_text(bytes)?),
        Value::Decimal128(bytes) => ("decimal", decimal::to_text(bytes)?),
        Value::Char(unit) => ("char", char::from_u32(*unit)?.to_string()),
        Value::Timestamp(millis) => ("dateTime", Timestamp(*millis).to_string()),
        Value::Uuid(bytes) => ("guid", uuid_text(bytes)),
        Value::Described(described) => match &described.by {
            Value::Symbol(name) if *name == TIME_SPAN => ("duration", format_ticks(described.value.as_i64()?)),
            Value::Symbol(name) if *name == URI => ("anyURI", described.value.as_str()?.to_owned()),
            Value::Symbol(name) if *name == DATE_TIME_OFFSET => (DATE_TICKS, described.value.as_i64()?.to_string()),
            _ => return None,
        },
        other => ("string", other.as_str()?.to_owned()),
    };
    Some(Literal { from_amqp: true, ..Literal::new(kind, text) })
}

pub(crate) fn to_amqp(value: &FilterValue, given: Option<&Literal>) -> Value {
    given.and_then(literal_to_amqp).unwrap_or_else(|| match value {
        FilterValue::Null => Value::Null,
        FilterValue::Bool(value) => Value::Bool(*value),
        FilterValue::Int(number) => Value::Long(*number),
        FilterValue::Double(number) => Value::Double(number.to_bits()),
        FilterValue::Time { time, .. } => Value::Timestamp(time.0),
        FilterValue::Span { millis } => {
            described(TIME_SPAN, Value::Long(millis.saturating_mul(ticks::PER_MILLISECOND)))
        }
        FilterValue::Text(text) => Value::from(text.as_str()),
    })
}

/// `None` if the text does not fit its type, or the type needs no literal.
fn literal_to_amqp(literal: &Literal) -> Option<Value> {
    let text = literal.text.trim();
    Some(match literal.kind.as_str() {
        "byte" => Value::Byte(text.parse().ok()?),
        "unsignedByte" => Value::Ubyte(text.parse().ok()?),
        "short" => Value::Short(text.parse().ok()?),
        "unsignedShort" => Value::Ushort(text.parse().ok()?),
        "int" => Value::Int(text.parse().ok()?),
        "unsignedInt" => Value::Uint(text.parse().ok()?),
        "long" => Value::Long(text.parse().ok()?),
        "unsignedLong" => Value::Ulong(text.parse().ok()?),
        "float" => Value::Float(text.parse::<f32>().ok()?.to_bits()),
        "decimal" => Value::Decimal128(decimal::from_text(text)?),
        "char" => Value::Char(literal.text.parse::<char>().ok()?.into()),
        "guid" => Value::Uuid(u128::from_str_radix(&text.replace('-', ""), 16).ok()?.to_be_bytes()),
        "anyURI" => described(URI, Value::from(literal.text.as_str())),
        "dateTime" => Value::Timestamp(parse_time(text)?.0.0),
        "duration" => described(TIME_SPAN, Value::Long(parse_ticks(text)?)),
        DATE_TICKS => described(DATE_TIME_OFFSET, Value::Long(text.parse().ok()?)),
        _ => return None,
    })
}

fn described(name: Symbol, value: Value) -> Value {
    Value::Described(Box::new(Described { by: Value::Symbol(name), value }))
}
