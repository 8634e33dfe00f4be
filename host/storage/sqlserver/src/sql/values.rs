//! Values between handlers and SQL Server, in the server's own types wherever there is one.

use std::borrow::Cow;

use bytes::Bytes;
use sprag_core::sql::Value;
use tiberius::{
    Column, ColumnData, ColumnType, IntoSql, Uuid,
    numeric::Numeric,
    time::{DateTime2, Time},
};

use super::super::script;

/// The most digits of a decimal.
const MOST_DIGITS: usize = 38;
/// The days from 1900 to 1970.
const DAYS_FROM_1900: i64 = 25_567;
const DAY: i64 = 86_400_000_000;

/// What is bound for a value. None: a null, which is written as `NULL`, because no type that could be declared for it goes into every column.
pub(crate) fn parameter(value: &Value) -> Result<Option<ColumnData<'_>>, String> {
    Ok(Some(match value {
        Value::Null => return Ok(None),
        Value::Boolean(it) => ColumnData::Bit(Some(*it)),
        Value::Integer(it) => ColumnData::I64(Some(*it)),
        Value::Float(it) if it.is_finite() => ColumnData::F64(Some(*it)),
        Value::Float(it) => return Err(format!("SQL Server has no float {it}")),
        Value::Decimal(text) => match numeric(text) {
            Some(number) => ColumnData::Numeric(Some(number)),
            None => as_text(text),
        },
        Value::Uuid(text) => match Uuid::parse_str(text) {
            Ok(uuid) => ColumnData::Guid(Some(uuid)),
            Err(_) => as_text(text),
        },
        Value::Text(text) | Value::Json(text) | Value::Date(text) => as_text(text),
        Value::Array(_) => return Err("SQL Server has no arrays; pass JSON and read it with OPENJSON".to_owned()),
        Value::Bytes(bytes) => ColumnData::Binary(Some(Cow::Borrowed(bytes))),
        Value::Timestamp(it) => script::time(it.saturating_mul(10)).into_sql(),
    }))
}

/// The server makes of it what the statement needs, or says why not.
fn as_text(text: &str) -> ColumnData<'_> {
    ColumnData::String(Some(Cow::Borrowed(text)))
}

/// Digits with a point or without. None: it is not so, or there are too many of them.
fn numeric(text: &str) -> Option<Numeric> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let plain = !whole.is_empty() && whole.len() + fraction.len() <= MOST_DIGITS;
    if !plain || !whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let value: i128 = format!("{whole}{fraction}").parse().ok()?;
    let value = if text.starts_with('-') { -value } else { value };
    Some(Numeric::new_with_scale(value, u8::try_from(fraction.len()).ok()?))
}

/// Why a column has no counterpart. The driver reads money as a float.
pub(crate) fn check(column: &Column) -> Result<(), String> {
    let what = match column.column_type() {
        ColumnType::Money | ColumnType::Money4 => "money",
        ColumnType::SSVariant => "sql_variant",
        ColumnType::Udt => "user-defined",
        _ => return Ok(()),
    };
    Err(format!(
        "column {:?} is of type {what}, which handlers cannot read: cast it, for instance to decimal(19, 4) or nvarchar",
        column.name()
    ))
}

/// The value of a cell in the result of a typed statement.
pub(crate) fn typed_value(cell: ColumnData<'static>) -> Value {
    if let ColumnData::F32(Some(real)) = cell {
        return Value::real(real);
    }
    let is_date = matches!(cell, ColumnData::Date(_));
    match value(cell) {
        Value::Text(date) if is_date => Value::Date(date),
        value => value,
    }
}

/// The value of a cell.
pub(crate) fn value(cell: ColumnData<'static>) -> Value {
    let found = match cell {
        ColumnData::Bit(it) => it.map(Value::Boolean),
        ColumnData::U8(it) => it.map(|it| Value::Integer(it.into())),
        ColumnData::I16(it) => it.map(|it| Value::Integer(it.into())),
        ColumnData::I32(it) => it.map(|it| Value::Integer(it.into())),
        ColumnData::I64(it) => it.map(Value::Integer),
        ColumnData::F32(it) => it.map(|it| Value::Float(it.into())),
        ColumnData::F64(it) => it.map(Value::Float),
        ColumnData::String(it) => it.map(|it| Value::Text(it.into_owned())),
        ColumnData::Guid(it) => it.map(|it| Value::Uuid(it.to_string())),
        ColumnData::Binary(it) => it.map(|it| Value::Bytes(Bytes::from(it.into_owned()))),
        ColumnData::Numeric(it) => it.map(|it| Value::Decimal(decimal(it))),
        ColumnData::Xml(it) => it.map(|it| Value::Text(it.to_string())),
        ColumnData::DateTime(it) => it.map(|it| {
            // Three hundred parts of a second, shown as milliseconds.
            let milliseconds = (i64::from(it.seconds_fragments()) * 10 + 1) / 3;
            Value::Timestamp((i64::from(it.days()) - DAYS_FROM_1900) * DAY + milliseconds * 1_000)
        }),
        // Its parts of a day are minutes.
        ColumnData::SmallDateTime(it) => it.map(|it| {
            let minutes = i64::from(it.seconds_fragments());
            Value::Timestamp((i64::from(it.days()) - DAYS_FROM_1900) * DAY + minutes * 60_000_000)
        }),
        ColumnData::Time(it) => it.map(|it| Value::Text(time_of_day(it))),
        ColumnData::Date(it) => it.map(|it| Value::Text(date(it.days()))),
        ColumnData::DateTime2(it) => it.map(|it| Value::Timestamp(moment(it))),
        // On the wire it is in UTC, and the offset only says how it was written.
        ColumnData::DateTimeOffset(it) => it.map(|it| Value::Timestamp(moment(it.datetime2()))),
    };
    found.unwrap_or(Value::Null)
}

fn decimal(number: Numeric) -> String {
    let scale = usize::from(number.scale());
    let digits = format!("{:0width$}", number.value().unsigned_abs(), width = scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    let minus = if number.value() < 0 { "-" } else { "" };
    if fraction.is_empty() { format!("{minus}{whole}") } else { format!("{minus}{whole}.{fraction}") }
}

/// Microseconds since 1970; what is finer is cut off.
fn moment(time: DateTime2) -> i64 {
    script::ticks(time).div_euclid(10)
}

fn date(days: u32) -> String {
    let text = Value::time_text((i64::from(days) - script::DAYS_TO_1970) * DAY);
    text.split('T').next().unwrap_or_default().to_owned()
}

/// `08:30:00.1234567`, with as many digits as the column has.
fn time_of_day(time: Time) -> String {
    let ticks = script::ticks_of_day(time);
    let (seconds, rest) = (ticks / 10_000_000, ticks % 10_000_000);
    let whole = format!("{:02}:{:02}:{:02}", seconds / 3_600, seconds / 60 % 60, seconds % 60);
    match usize::from(time.scale().min(7)) {
        0 => whole,
        scale => format!("{whole}.{}", &format!("{rest:07}")[..scale]),
    }
}

#[cfg(test)]
mod tests {
    use tiberius::{
        time::{Date, DateTime, DateTimeOffset, SmallDateTime},
        xml::XmlData,
    };

    use super::*;

    fn there_and_back(given: &Value) -> Value {
        // A parameter borrows its value, and a cell must not.
        parameter(Box::leak(Box::new(given.clone()))).unwrap().map_or(Value::Null, value)
    }

    #[test]
    fn values_come_back_as_they_went() {
        let decimal = |text: &str| Value::Decimal(text.to_owned());
        for given in [
            Value::Null,
            Value::Boolean(true),
            Value::Integer(i64::MIN),
            Value::Float(-0.5),
            Value::Text("it's \u{1F600}".to_owned()),
            Value::Bytes(Bytes::from_static(b"\0\xff")),
            decimal("-12.50"),
            decimal("0.00012"),
            decimal("-0.5"),
            decimal("12345678901234567890123456789012345678"),
            decimal("1234567890.1234567890123456789012345678"),
            Value::Timestamp(1_796_000_461_007_123),
            Value::Timestamp(-1),
            Value::Uuid("6ba7b810-9dad-11d1-80b4-00c04fd430c8".to_owned()),
        ] {
            assert_eq!(there_and_back(&given), given);
        }
        // What is no plain decimal, or too long, goes as text.
        for odd in ["1e5", "", ".5", "NaN", "123456789012345678901234567890123456789"] {
            assert_eq!(there_and_back(&decimal(odd)), Value::Text(odd.to_owned()));
        }
        assert_eq!(there_and_back(&Value::Uuid("x".to_owned())), Value::Text("x".to_owned()));
        assert!(parameter(&Value::Float(f64::NAN)).is_err());
    }

    /// The server's other types, each with its counterpart.
    #[test]
    fn types_have_their_counterparts() {
        let noon = Time::new(43_200_125, 3);
        let text = |text: &str| Value::Text(text.to_owned());
        for (cell, expected) in [
            (ColumnData::U8(Some(200)), Value::Integer(200)),
            (ColumnData::I16(Some(-2)), Value::Integer(-2)),
            (ColumnData::I32(None), Value::Null),
            (ColumnData::F32(Some(1.5)), Value::Float(1.5)),
            (ColumnData::Xml(Some(Cow::Owned(XmlData::new("<a/>")))), text("<a/>")),
            // 1970-01-01 and 1900-01-01, as SQL Server shows them: .003, .007.
            (ColumnData::DateTime(Some(DateTime::new(25_567, 1))), Value::Timestamp(3_000)),
            (ColumnData::DateTime(Some(DateTime::new(25_567, 2))), Value::Timestamp(7_000)),
            (ColumnData::DateTime(Some(DateTime::new(25_568, 300))), Value::Timestamp(DAY + 1_000_000)),
            (ColumnData::SmallDateTime(Some(SmallDateTime::new(25_567, 90))), Value::Timestamp(5_400_000_000)),
            (ColumnData::Date(Some(Date::new(719_162))), text("1970-01-01")),
            (ColumnData::Date(Some(Date::new(0))), text("0001-01-01")),
            (ColumnData::Time(Some(noon)), text("12:00:00.125")),
            (ColumnData::Time(Some(Time::new(3_661, 0))), text("01:01:01")),
            (
                ColumnData::DateTimeOffset(Some(DateTimeOffset::new(DateTime2::new(Date::new(719_162), noon), 120))),
                Value::Timestamp(43_200_125_000),
            ),
            (ColumnData::Numeric(Some(Numeric::new_with_scale(10_000, 0))), Value::Decimal("10000".to_owned())),
        ] {
            assert_eq!(value(cell), expected);
        }
    }

    #[test]
    fn types_without_counterpart_are_refused_by_name() {
        for kind in [ColumnType::Money, ColumnType::Money4, ColumnType::SSVariant, ColumnType::Udt] {
            assert!(check(&Column::new("price".to_owned(), kind)).unwrap_err().contains("price"));
        }
        assert_eq!(check(&Column::new("n".to_owned(), ColumnType::Intn)), Ok(()));
        // The first and the last moment that there is, and none beyond.
        assert_eq!(value(script::time(i64::MIN).into_sql()), Value::Timestamp(-62_135_596_800_000_000));
    }
}
