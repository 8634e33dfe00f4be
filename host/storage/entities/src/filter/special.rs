//! Properties that AMQP has no simple type for, as .NET sends them: decimals, and a `DateTimeOffset`, a `TimeSpan` or a `Uri` behind its name.

use sprag_core::message::Value;

use super::value::Operand;

/// .NET's unit of time: tenths of a microsecond.
const TICKS: i64 = 10_000;
/// From the year 1, where .NET begins, to 1970.
const TICKS_TO_1970: i64 = 621_355_968_000_000_000;

const DATE: &str = "com.microsoft:datetime-offset";
const SPAN: &str = "com.microsoft:timespan";
const URI: &str = "com.microsoft:uri";

/// Times are in milliseconds, as all others: since 1970, or long.
pub(super) fn described(described: &(Value, Value)) -> Operand<'_> {
    let (name, value) = described;
    match (name.as_str(), value) {
        (Some(DATE), value) => {
            value.as_i64().map_or(Operand::Unknown, |ticks| millis(ticks.saturating_sub(TICKS_TO_1970)))
        }
        (Some(SPAN), value) => value.as_i64().map_or(Operand::Unknown, millis),
        (Some(URI), Value::String(text)) => Operand::Text((&**text).into()),
        _ => Operand::Unknown,
    }
}

fn millis(ticks: i64) -> Operand<'static> {
    match ticks % TICKS {
        0 => Operand::Int(ticks / TICKS),
        _ => Operand::Double(ticks as f64 / TICKS as f64),
    }
}

/// The value that a described one becomes when an action sets it to so many milliseconds. None: it was no time.
pub(super) fn set_millis(old: &(Value, Value), millis: i64) -> Option<Value> {
    let ticks = millis.checked_mul(TICKS)?;
    let ticks = match old.0.as_str()? {
        DATE => ticks.checked_add(TICKS_TO_1970)?,
        SPAN => ticks,
        _ => return None,
    };
    Some(Value::Described(Box::new((old.0.clone(), Value::Long(ticks)))))
}

/// A decimal of IEEE 754 with a binary integer as its coefficient, in 4, 8 or 16 bytes. The nearest double, or the whole number that it is.
pub(super) fn decimal(bytes: &[u8]) -> Operand<'static> {
    // Bits of the exponent, and what is taken off it.
    let (width, bias) = match bytes.len() {
        4 => (8, 101),
        8 => (10, 398),
        16 => (14, 6_176),
        _ => return Operand::Unknown,
    };
    let bits = bytes.iter().fold(0_u128, |bits, byte| bits << 8 | u128::from(*byte));
    let all = bytes.len() * 8;
    let field = |from_top: usize, len: usize| bits >> (all - from_top - len) & ((1 << len) - 1);
    let (exponent, coefficient) = match (field(1, 2), field(1, 4)) {
        // Infinite, or no number.
        (_, 0b1111) => return Operand::Unknown,
        // A coefficient that begins with 100 leaves that out.
        (0b11, _) => (field(3, width), 0b100 << (all - 3 - width) | field(3 + width, all - 3 - width)),
        _ => (field(1, width), field(1 + width, all - 1 - width)),
    };
    let (Ok(exponent), sign) = (i32::try_from(exponent), if field(0, 1) == 1 { "-" } else { "" }) else {
        return Operand::Unknown;
    };
    // Read as it would be written, it is rounded once.
    let text = format!("{sign}{coefficient}");
    match text.parse() {
        Ok(whole) if exponent == bias => Operand::Int(whole),
        _ => format!("{text}e{}", exponent - bias).parse().map_or(Operand::Unknown, Operand::Double),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// As .NET encodes them: the exponent is the bias less the places behind the point.
    fn of_dotnet(coefficient: u128, places: u128, negative: bool) -> Vec<u8> {
        (u128::from(negative) << 127 | (6_176 - places) << 113 | coefficient).to_be_bytes().to_vec()
    }

    #[test]
    fn decimals_are_numbers() {
        for (bytes, expected) in [
            (of_dotnet(12, 0, false), Operand::Int(12)),
            (of_dotnet(1_999, 2, false), Operand::Double(19.99)),
            (of_dotnet(1_999, 2, true), Operand::Double(-19.99)),
            (of_dotnet(100, 1, false), Operand::Double(10.0)),
            (
                of_dotnet(79_228_162_514_264_337_593_543_950_335, 0, false),
                Operand::Double(79_228_162_514_264_337_593_543_950_335.0),
            ),
            // 7.5 in four and in eight bytes.
            ((100_u32 << 23 | 75).to_be_bytes().to_vec(), Operand::Double(7.5)),
            ((397_u64 << 53 | 75).to_be_bytes().to_vec(), Operand::Double(7.5)),
            // The largest coefficient, 9,999,999, leaves out its first bits.
            (
                (0b11_u32 << 29 | 101 << 21 | (9_999_999 - (0b100 << 21))).to_be_bytes().to_vec(),
                Operand::Int(9_999_999),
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
        assert_eq!(described(&named(DATE, TICKS_TO_1970 + 25 * TICKS)), Operand::Int(25));
        assert_eq!(described(&named(SPAN, 15_000)), Operand::Double(1.5));
        assert_eq!(described(&named("other", 1)), Operand::Unknown);
        let due = named(DATE, TICKS_TO_1970);
        let set = set_millis(&due, 7).expect("a time");
        let Value::Described(set) = set else { panic!("{set:?}") };
        assert_eq!(described(&set), Operand::Int(7));
    }
}
