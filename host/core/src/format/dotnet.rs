//! Conventions shared by .NET producers.

use crate::{message::Value, time::Timestamp};

/// A .NET tick is 100 nanoseconds.
const TICKS_PER_SECOND: u64 = 10_000_000;
const TICKS_PER_MILLISECOND: i64 = 10_000;
/// From 0001-01-01, where .NET starts counting, to 1970-01-01.
const UNIX_EPOCH_MILLISECONDS: i64 = 62_135_596_800_000;

/// The plain form of a value that Azure's .NET SDK sends as an AMQP described type: a timestamp for `DateTimeOffset`,
/// and a string for `Uri` and `TimeSpan`. None for any other value.
pub fn dotnet_value(value: &Value) -> Option<Value> {
    let Value::Described(described) = value else { return None };
    let (descriptor, inner) = &**described;
    Some(match descriptor.as_str()? {
        "com.microsoft:datetime-offset" => {
            Value::Timestamp(Timestamp(inner.as_i64()? / TICKS_PER_MILLISECOND - UNIX_EPOCH_MILLISECONDS))
        }
        "com.microsoft:timespan" => Value::string(format_timespan(inner.as_i64()?)),
        "com.microsoft:uri" => Value::string(inner.as_str()?),
        _ => return None,
    })
}

/// `[-][d.]hh:mm:ss[.fffffff]`, as `TimeSpan.ToString()` writes it. Unlike a number, this states its unit.
fn format_timespan(ticks: i64) -> String {
    let (seconds, fraction) = (ticks.unsigned_abs() / TICKS_PER_SECOND, ticks.unsigned_abs() % TICKS_PER_SECOND);
    let sign = if ticks < 0 { "-" } else { "" };
    let days = if seconds >= 86_400 { format!("{}.", seconds / 86_400) } else { String::new() };
    let fraction = if fraction > 0 { format!(".{fraction:07}") } else { String::new() };
    format!("{sign}{days}{:02}:{:02}:{:02}{fraction}", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60)
}
