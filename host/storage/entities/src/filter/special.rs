//! Properties that AMQP has no simple type for, as .NET sends them: decimals, and a `DateTimeOffset`, a `TimeSpan` or a `Uri` behind its name.

use sprag_core::{decimal, message::Value};

use super::value::Operand;
use crate::ticks;

const DATE: &str = "com.microsoft:datetime-offset";
const SPAN: &str = "com.microsoft:timespan";
const URI: &str = "com.microsoft:uri";

/// Times are in milliseconds, as all others: since 1970, or long.
pub(super) fn described(described: &(Value, Value)) -> Operand<'_> {
    let (name, value) = described;
    match (name.as_str(), value) {
        (Some(DATE), value) => value.as_i64().map_or(Operand::Unknown, |n| Operand::Int(ticks::to_timestamp(n).0)),
        (Some(SPAN), value) => value.as_i64().map_or(Operand::Unknown, |n| Operand::Int(ticks::to_millis(n))),
        (Some(URI), Value::String(text)) => Operand::Text((&**text).into()),
        _ => Operand::Unknown,
    }
}

/// The value that a described one becomes when an action sets it to so many milliseconds. None: it was no time.
pub(super) fn set_millis(old: &(Value, Value), millis: i64) -> Option<Value> {
    let ticks = millis.checked_mul(ticks::PER_MILLISECOND)?;
    let ticks = match old.0.as_str()? {
        DATE => ticks.checked_add(ticks::AT_1970)?,
        SPAN => ticks,
        _ => return None,
    };
    Some(Value::Described(Box::new((old.0.clone(), Value::Long(ticks)))))
}

/// The nearest double, so that a division keeps its fraction. A whole number that a double would round stays exact.
pub(super) fn decimal(bytes: &[u8]) -> Operand<'static> {
    let Some(text) = decimal::to_text(bytes) else { return Operand::Unknown };
    match text.parse::<i64>() {
        Ok(whole) if whole.unsigned_abs() > 1 << f64::MANTISSA_DIGITS => Operand::Int(whole),
        _ => text.parse().ok().filter(|n: &f64| n.is_finite()).map_or(Operand::Unknown, Operand::Double),
    }
}

/// An action's result as a decimal. A fraction is rounded to 15 digits, which hides binary rounding errors.
pub(super) fn round_to_decimal(number: f64) -> Option<Value> {
    let rounded: f64 = format!("{number:.14e}").parse().ok()?;
    to_decimal(if number.fract() == 0.0 { number } else { rounded })
}

pub(super) fn to_decimal(number: impl ToString) -> Option<Value> {
    decimal::from_text(&number.to_string()).map(|bytes| Value::Decimal(bytes.to_vec().into()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn of_dotnet(coefficient: u128, places: u128, negative: bool) -> Vec<u8> {
        (u128::from(negative) << 127 | (1_568 - places) << 113 | coefficient).to_be_bytes().to_vec()
    }

    #[test]
    fn decimals_are_numbers() {
        for (bytes, expected) in [
            (of_dotnet(12, 0, false), Operand::Double(12.0)),
            (of_dotnet(9_007_199_254_740_993, 0, false), Operand::Int(9_007_199_254_740_993)),
            (of_dotnet(1_999, 2, false), Operand::Double(19.99)),
            (of_dotnet(1_999, 2, true), Operand::Double(-19.99)),
            (of_dotnet(100, 1, false), Operand::Double(10.0)),
            (
                of_dotnet(79_228_162_514_264_337_593_543_950_335, 0, false),
                Operand::Double(79_228_162_514_264_337_593_543_950_335.0),
            ),
            // 7.5 in the three IEEE types.
            ((6_175_u128 << 113 | 75).to_be_bytes().to_vec(), Operand::Double(7.5)),
            ((100_u32 << 23 | 75).to_be_bytes().to_vec(), Operand::Double(7.5)),
            ((397_u64 << 53 | 75).to_be_bytes().to_vec(), Operand::Double(7.5)),
            // The largest coefficient, 9,999,999, leaves out its first bits.
            (
                (0b11_u32 << 29 | 101 << 21 | (9_999_999 - (0b100 << 21))).to_be_bytes().to_vec(),
                Operand::Double(9_999_999.0),
            ),
            // Infinite.
            (0x7800_0000_u32.to_be_bytes().to_vec(), Operand::Unknown),
        ] {
            assert_eq!(decimal(&bytes), expected, "{bytes:x?}");
        }
    }

    #[test]
    fn times_of_dotnet_are_in_milliseconds() {
        let named = |name: &str, value: i64| (Value::Symbol(Arc::from(name)), Value::Long(value));
        assert_eq!(described(&named(DATE, ticks::AT_1970 + 259_999)), Operand::Int(25));
        assert_eq!(described(&named(SPAN, 15_000)), Operand::Int(1));
        assert_eq!(described(&named("other", 1)), Operand::Unknown);
        let due = named(DATE, ticks::AT_1970);
        let set = set_millis(&due, 7).expect("a time");
        let Value::Described(set) = set else { panic!("{set:?}") };
        assert_eq!(described(&set), Operand::Int(7));
    }
}
