//! Durations, as the API, the command line and the configuration accept them.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

/// Parses `1h 30m`, ISO 8601 (`PT1H30M`) or a .NET TimeSpan (`01:30:00`).
pub fn parse(text: &str) -> Result<Duration, String> {
    let value = text.trim();
    let parsed = if value.starts_with('-') {
        Err("it must not be negative".to_owned())
    } else if value.starts_with(['P', 'p']) {
        parse_iso(value)
    } else if value.contains(':') {
        parse_time_span(value).map_err(str::to_owned)
    } else {
        humantime::parse_duration(value).map_err(|error| error.to_string())
    };
    parsed.map_err(|cause| format!("{text:?} is not a duration such as \"30s\", \"PT30S\" or \"00:00:30\": {cause}"))
}

fn parse_iso(text: &str) -> Result<Duration, String> {
    let span: Span = text.parse().map_err(|error: jiff::Error| error.to_string())?;
    if span.get_years() != 0 || span.get_months() != 0 {
        return Err("months and years have no fixed length; use days (P30D), or PT1M for one minute".to_owned());
    }
    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).map_err(|error| error.to_string())?;
    Ok(duration.unsigned_abs())
}

/// .NET's constant format `[d.]hh:mm:ss[.fffffff]`, and its general format `d:hh:mm:ss[.fffffff]`.
fn parse_time_span(text: &str) -> Result<Duration, &'static str> {
    const EXPECTED: &str = "expected [days.]hh:mm:ss[.fraction]";
    let parts: Vec<&str> = text.split(':').collect();
    let (days, hours, minutes, seconds) = match (parts[0].split_once('.'), &parts[..]) {
        (None, &[_, _]) => return Err("it could mean hh:mm or mm:ss; write hh:mm:ss"),
        (None, &[hours, minutes, seconds]) => ("0", hours, minutes, seconds),
        (Some((days, hours)), &[_, minutes]) => (days, hours, minutes, "0"),
        (Some((days, hours)), &[_, minutes, seconds]) | (None, &[days, hours, minutes, seconds]) => {
            (days, hours, minutes, seconds)
        }
        _ => return Err(EXPECTED),
    };
    let (seconds, fraction) = seconds.split_once('.').unwrap_or((seconds, "0"));
    let number = |digits: &str| {
        let is_valid = digits.len() <= 9 && digits.bytes().all(|byte| byte.is_ascii_digit());
        digits.parse::<u64>().ok().filter(|_| is_valid).ok_or(EXPECTED)
    };
    let (days, hours, minutes, seconds) = (number(days)?, number(hours)?, number(minutes)?, number(seconds)?);
    if hours > 23 {
        return Err("a first number above 23 could mean hours or days; write one day as 1.00:00:00 or 24h");
    }
    if minutes > 59 || seconds > 59 {
        return Err("minutes and seconds must be below 60");
    }
    let whole = Duration::from_secs(((days * 24 + hours) * 60 + minutes) * 60 + seconds);
    Ok(whole + Duration::from_nanos(number(&format!("{fraction:0<9}"))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notations_agree() {
        for (millis, texts) in [
            (30_000, &["30s", " 30 seconds\r", "PT30S", "pt30s", "P0Y0M0DT0H0M30S", "00:00:30", "0:00:30"][..]),
            (500, &["500ms", "PT0.5S", "PT0,5S", "00:00:00.5", "0:00:00:00.5000000"]),
            (5_400_000, &["1h30m", "1.5h", "PT1H30M", "PT90M", "01:30:00"]),
            (1_209_600_000, &["14d", "P14D", "P2W", "14.00:00:00", "14.00:00", "14:00:00:00"]),
        ] {
            for text in texts {
                assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
            }
        }
    }

    #[test]
    fn ambiguous_durations_name_the_cause() {
        for (text, cause) in [
            ("30", "unit needed"),
            ("05:00", "hh:mm or mm:ss"),
            ("24:00:00", "hours or days"),
            ("00:90:00", "below 60"),
            ("00:00:+1", "expected [days.]"),
            ("P1M", "PT1M"),
            ("-PT1S", "negative"),
        ] {
            assert!(parse(text).unwrap_err().contains(cause), "{text}: {:?}", parse(text));
        }
    }
}
