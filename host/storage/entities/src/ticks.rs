//! .NET's ticks of 100 ns. Rule values and message properties are both converted here, so that they round alike.

use sprag_core::time::Timestamp;

pub const PER_MILLISECOND: i64 = 10_000;
/// .NET counts dates from the year 1.
pub(crate) const AT_1970: i64 = 621_355_968_000_000_000;

/// The whole milliseconds of a `TimeSpan`, rounded towards zero.
pub fn to_millis(ticks: i64) -> i64 {
    ticks / PER_MILLISECOND
}

/// The time of a `DateTimeOffset`, rounded down.
pub fn to_timestamp(ticks: i64) -> Timestamp {
    Timestamp(to_millis(ticks) - to_millis(AT_1970))
}
