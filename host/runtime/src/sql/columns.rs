//! Writes a result column by column, as JSON where that keeps every value exact.

use serde::{Serialize, Serializer};
use sprag_core::sql::{Rows, Value};

use crate::bindings::sprag::handler::sql::{ColumnValues, JsonCase, TypedColumns, TypedValue};

/// JavaScript's `Number.MAX_SAFE_INTEGER`.
const MAX_SAFE_INTEGER: u64 = (1 << 53) - 1;

pub(super) fn transpose(
    Rows { columns, mut rows, affected, .. }: Rows,
    to_typed: fn(Value) -> TypedValue,
) -> TypedColumns {
    let values = (0..columns.len()).map(|index| match to_json(rows.iter().map(|row| &row[index])) {
        Some(json) => ColumnValues::Json(json),
        None => {
            let cells = rows.iter_mut().map(|row| std::mem::replace(&mut row[index], Value::Null));
            ColumnValues::Typed(cells.map(to_typed).collect())
        }
    });
    let values = values.collect();
    let row_count = u32::try_from(rows.len()).expect("`limits.sql_rows` has 32 bits");
    TypedColumns { names: columns, values, row_count, affected }
}

fn to_json<'a>(values: impl Iterator<Item = &'a Value> + Clone) -> Option<(JsonCase, String)> {
    let mut cases = values.clone().filter(|value| !matches!(value, Value::Null)).map(json_case);
    let case = cases.next().unwrap_or(Some(JsonCase::Plain))?;
    let json = || serde_json::to_string(&Vec::from_iter(values.map(Element))).expect("scalars can be written as JSON");
    cases.all(|other| other == Some(case)).then(|| (case, json()))
}

fn json_case(value: &Value) -> Option<JsonCase> {
    let is_safe = |number: &i64| number.unsigned_abs() <= MAX_SAFE_INTEGER;
    match value {
        Value::Null | Value::Boolean(_) | Value::Text(_) => Some(JsonCase::Plain),
        Value::Integer(number) => is_safe(number).then_some(JsonCase::Plain),
        Value::Float(number) => number.is_finite().then_some(JsonCase::Plain),
        Value::Timestamp(micros) => is_safe(micros).then_some(JsonCase::Timestamp),
        Value::Decimal(_) => Some(JsonCase::Decimal),
        Value::Uuid(_) => Some(JsonCase::Uuid),
        Value::Json(_) => Some(JsonCase::Json),
        Value::Date(_) => Some(JsonCase::Date),
        Value::Bytes(_) | Value::Array(_) => None,
    }
}

/// A value that has a [`JsonCase`].
struct Element<'a>(&'a Value);

impl Serialize for Element<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Null => serializer.serialize_none(),
            Value::Boolean(flag) => serializer.serialize_bool(*flag),
            Value::Integer(number) | Value::Timestamp(number) => serializer.serialize_i64(*number),
            Value::Float(number) => serializer.serialize_f64(*number),
            Value::Text(text) | Value::Decimal(text) | Value::Uuid(text) | Value::Json(text) | Value::Date(text) => {
                serializer.serialize_str(text)
            }
            Value::Bytes(_) | Value::Array(_) => unreachable!("their columns are not written as JSON"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(values: &[Value]) -> Option<(JsonCase, String)> {
        to_json(values.iter())
    }

    #[test]
    fn a_column_is_json_only_if_a_double_holds_each_number() {
        let largest = 9_007_199_254_740_991;
        let integers = [Value::Integer(largest), Value::Null, Value::Integer(-largest)];
        assert_eq!(write(&integers), Some((JsonCase::Plain, "[9007199254740991,null,-9007199254740991]".to_owned())));
        let floats = [Value::Float(1.0), Value::Float(-0.0), Value::Float(0.1)];
        assert_eq!(write(&floats), Some((JsonCase::Plain, "[1.0,-0.0,0.1]".to_owned())));
        for inexact in [Value::Integer(largest + 1), Value::Integer(i64::MIN), Value::Float(f64::NAN)] {
            assert_eq!(write(&[Value::Integer(1), inexact]), None);
        }
        assert_eq!(write(&[Value::Timestamp(0), Value::Timestamp(largest + 1)]), None);
    }

    #[test]
    fn a_column_with_values_of_two_cases_is_not_json() {
        let decimal = Value::Decimal("1.50".to_owned());
        assert_eq!(write(&[Value::Null, decimal.clone()]), Some((JsonCase::Decimal, r#"[null,"1.50"]"#.to_owned())));
        assert_eq!(write(&[decimal, Value::Text("1.50".to_owned())]), None);
    }
}
