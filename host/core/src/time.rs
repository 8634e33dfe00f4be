//! Wall time, for what is stored or shown. Locks and deadlines use monotonic time and never meet this type.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

/// Milliseconds since 1970-01-01T00:00:00Z.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default)]
#[serde(transparent)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// Later by `duration`; stops at the end of time instead of wrapping.
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)))
    }

    /// Earlier by `duration`.
    pub fn before(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)))
    }

    /// The time from `earlier` until this; zero when `earlier` is later.
    pub fn since(self, earlier: Timestamp) -> Duration {
        Duration::from_millis(u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0))
    }
}

/// `delay`, doubled `times` times. Saturates instead of overflowing.
pub fn doubled(delay: Duration, times: u32) -> Duration {
    delay.saturating_mul(2_u32.saturating_pow(times))
}

/// How many milliseconds another clock is ahead of this machine's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Skew(pub i64);

impl Skew {
    /// The other clock's reading when this machine's reads `local`.
    pub fn apply(self, local: Timestamp) -> Timestamp {
        Timestamp(local.0.saturating_add(self.0))
    }

    /// The nearest skew that explains a reading of the other clock, whose request took `round_trip` and ended at
    /// `received`. Latency alone therefore never moves the estimate, and clocks that agree keep a skew of zero.
    pub fn adjusted(self, remote: Timestamp, received: Timestamp, round_trip: Duration) -> Self {
        // Each of the three values was rounded to milliseconds.
        const ROUNDING: Duration = Duration::from_millis(2);
        let least = remote.before(ROUNDING).0.saturating_sub(received.0);
        let most = remote.after(round_trip + ROUNDING).0.saturating_sub(received.0);
        Self(self.0.clamp(least, most))
    }

    /// Whether operators should be warned.
    pub fn is_significant(self) -> bool {
        self.0.unsigned_abs() >= 3_000
    }
}

impl fmt::Display for Skew {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let direction = if self.0 < 0 { "behind" } else { "ahead of" };
        write!(f, "{} s {direction}", (self.0.unsigned_abs() + 500) / 1_000)
    }
}

impl fmt::Display for Timestamp {
    /// RFC 3339 in UTC with milliseconds.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // jiff's range ends before .NET's `DateTime.MaxValue`, which Service Bus uses for "never". The calendar repeats
        // every 400 years, so whole cycles are removed here and added back to the year.
        const CYCLE: i64 = 146_097 * 86_400_000;
        let instant = jiff::Timestamp::from_millisecond(self.0.rem_euclid(CYCLE)).map_err(|_| fmt::Error)?;
        let time = jiff::tz::Offset::UTC.to_datetime(instant);
        let year = i64::from(time.year()) + self.0.div_euclid(CYCLE) * 400;
        write!(f, "{year:04}-{:02}-{:02}T{:.3}Z", time.month(), time.day(), time.time())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skew_follows_the_other_clock_but_not_latency() {
        let received = Timestamp(1_000_000);
        let adjust =
            |skew, remote, millis| Skew(skew).adjusted(Timestamp(remote), received, Duration::from_millis(millis)).0;
        assert_eq!(adjust(0, 995_000, 8_000), 0, "a slow reply from a clock that agrees");
        assert_eq!(adjust(0, 1_600_000, 10), 599_998);
        assert_eq!(adjust(0, 400_000, 10), -599_988);
        assert_eq!(adjust(599_998, 1_595_000, 8_000), 599_998);
        assert_eq!(adjust(599_998, 1_000_000, 1), 3, "the clock was corrected");
    }

    #[test]
    fn written_as_rfc_3339_in_utc() {
        for (millis, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_123, "2000-02-29T00:00:00.123Z"),
            (1_796_000_461_007, "2026-11-30T01:01:01.007Z"),
            (-1, "1969-12-31T23:59:59.999Z"),
            (-62_135_596_800_000, "0001-01-01T00:00:00.000Z"),
            (253_402_300_799_999, "9999-12-31T23:59:59.999Z"),
            (i64::MAX, "292278994-08-17T07:12:55.807Z"),
            (i64::MIN, "-292275055-05-16T16:47:04.192Z"),
        ] {
            assert_eq!(Timestamp(millis).to_string(), text);
        }
    }
}
