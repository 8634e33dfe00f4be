//! ISO 8601 durations in the administration API: `P1DT2H3M4.5S`. `None` means unlimited.

use std::time::Duration;

use jiff::SignedDuration;

/// .NET's `TimeSpan.MaxValue`, which Azure uses for "no limit".
const FOREVER: &str = "P10675199DT2H48M5.4775807S";
/// Clients round that value, so every duration of this many days is unlimited.
const FOREVER_DAYS: u64 = 10_675_199;
const DAY: u64 = 86_400;

pub fn read(text: &str) -> Result<Option<Duration>, String> {
    let duration = parse(text.trim()).ok_or_else(|| format!("{text:?} is not an ISO 8601 duration such as PT30S"))?;
    Ok((duration.as_secs() / DAY < FOREVER_DAYS).then_some(duration))
}

/// Like [`read`], but no duration counts as unlimited, and `None` means invalid text.
pub fn parse(text: &str) -> Option<Duration> {
    let mut rest = text.strip_prefix('P').filter(|rest| !rest.is_empty() && !rest.contains('+'))?;
    let mut total = Duration::ZERO;
    // A jiff span holds fewer days than a .NET TimeSpan, so jiff parses only the time part.
    for (unit, seconds) in [('W', 7 * DAY), ('D', DAY)] {
        if let Some((count, after)) = rest.split_once(unit) {
            total = total.checked_add(Duration::from_secs(seconds.checked_mul(count.parse().ok()?)?))?;
            rest = after;
        }
    }
    let time = match rest.strip_suffix('S').and_then(|time| time.split_once('.')) {
        None if rest.is_empty() => return Some(total),
        // Floating-point seconds can have more than the nine decimals that jiff accepts.
        Some((whole, digits)) if digits.bytes().all(|byte| byte.is_ascii_digit()) => format!("P{whole}.{digits:.9}S"),
        _ => format!("P{rest}"),
    };
    total.checked_add(time.parse::<SignedDuration>().ok()?.unsigned_abs())
}

pub fn write(duration: Option<Duration>) -> String {
    let Some(duration) = duration else { return FOREVER.to_owned() };
    let time = SignedDuration::new((duration.as_secs() % DAY).cast_signed(), duration.subsec_nanos().cast_signed());
    match duration.as_secs() / DAY {
        0 => time.to_string(),
        days if time.is_zero() => format!("P{days}D"),
        days => format!("P{days}D{}", time.to_string().trim_start_matches('P')),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_and_written() {
        for (text, millis) in [
            ("PT0S", 0),
            ("PT30S", 30_000),
            ("PT1M30S", 90_000),
            ("P1D", 86_400_000),
            ("P7DT1H", 608_400_000),
            ("PT0.25S", 250),
            ("P14DT3H2M1.001S", 1_220_521_001),
        ] {
            let duration = Duration::from_millis(millis);
            assert_eq!(read(text), Ok(Some(duration)), "{text}");
            assert_eq!(write(Some(duration)), text);
        }
        assert_eq!(read("P1W"), Ok(Some(Duration::from_secs(604_800))));
        assert_eq!(read("PT90S"), read("PT1M30S"));
        assert_eq!(read("PT0.30000000000000004S"), Ok(Some(Duration::from_millis(300))));
    }

    #[test]
    fn for_ever_is_what_dotnet_and_those_who_round_it_write() {
        for text in [FOREVER, "P10675199DT2H48M5.477581S", "P10675199DT2H48M5.47758S", "P10675199D"] {
            assert_eq!(read(text), Ok(None), "{text}");
        }
        assert_eq!(write(None), FOREVER);
        assert!(read("P10675198DT23H").unwrap().is_some());
    }

    #[test]
    fn what_is_no_duration_is_refused() {
        for text in [
            "",
            "30",
            "P",
            "PT",
            "P1",
            "PT1",
            "PTS",
            "-PT1S",
            "PT-1S",
            "P1Y",
            "P1M",
            "PT1.S",
            "PT.5S",
            "P1.5D",
            "PT1S1M",
            "PT1S ",
            "P1DT",
            "PT9e9S",
            "PT99999999999999999999S",
        ] {
            let trimmed = text.trim() != text;
            assert_eq!(read(text).is_err(), !trimmed, "{text:?}");
        }
    }
}
