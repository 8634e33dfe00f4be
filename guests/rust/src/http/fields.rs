//! Interprets the response headers `Retry-After` and `Content-Type` (RFC 9110).

use std::time::Duration;

const MONTHS: [&str; 12] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
/// Longer delays are read as this one (RFC 9111, section 1.2.2).
const MAX_SECONDS: i64 = 1 << 31;
/// The bytes 0x80 to 0x9F, which are all that differs from ISO-8859-1.
const WINDOWS_1252: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";

/// The delay of a `Retry-After` value. A date counts from the response's `Date`, so a wrong clock does not matter.
pub(super) fn retry_delay(value: &str, date: Option<&str>) -> Option<Duration> {
    let seconds = if !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit()) {
        value.parse().unwrap_or(MAX_SECONDS)
    } else {
        let now = now();
        parse_date(value, now)? - date.and_then(|date| parse_date(date, now)).unwrap_or(now)
    };
    Some(Duration::from_secs(seconds.clamp(0, MAX_SECONDS).unsigned_abs()))
}

/// Seconds since 1970. `SystemTime::now` panics on `wasm32-unknown-unknown`.
fn now() -> i64 {
    #[cfg(target_family = "wasm")]
    let seconds = wasip2::clocks::wall_clock::now().seconds;
    #[cfg(not(target_family = "wasm"))]
    let seconds = crate::context::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs();
    seconds as i64
}

/// Reads the three formats of section 5.6.7, and returns seconds since 1970.
fn parse_date(text: &str, now: i64) -> Option<i64> {
    let words: Vec<&str> = text.split([' ', ',', '-', ':']).filter(|word| !word.is_empty()).collect();
    let ([_, day, month, year, hour, minute, second, "GMT"] | [_, month, day, hour, minute, second, year]) = words[..]
    else {
        return None;
    };
    let number = |text: &str, max: u16| text.parse::<u16>().ok().filter(|number| *number <= max).map(i64::from);
    let month = MONTHS.iter().position(|name| *name == month)? as i64;
    let mut full_year = number(year, 9999)?;
    if year.len() == 2 {
        // The latest year with these digits that is at most 50 years ahead.
        let latest = 1970 + now / 31_556_952 + 50;
        full_year = latest - (latest - full_year).rem_euclid(100);
    }
    // Counting from March puts the leap day at the end of the year.
    let (year, month) = (full_year - i64::from(month < 2), (month + 10) % 12);
    let days = year * 365 + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + number(day, 31)? - 719_469;
    Some(days * 86_400 + number(hour, 23)? * 3600 + number(minute, 59)? * 60 + number(second, 60)?)
}

/// The `charset` parameter of a media type, in lower case.
pub(super) fn charset(content_type: &str) -> Option<String> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let mut parameters = content_type.split(|character| {
        is_quoted ^= character == '"' && !is_escaped;
        is_escaped = is_quoted && character == '\\' && !is_escaped;
        character == ';' && !is_quoted
    });
    parameters.find_map(|parameter| {
        let (name, value) = parameter.split_once('=')?;
        name.trim().eq_ignore_ascii_case("charset").then(|| value.trim().replace(['"', '\\'], "").to_ascii_lowercase())
    })
}

pub(super) fn decode_text(bytes: &[u8], charset: &str) -> Result<String, String> {
    let utf16 = |read_unit| crate::json::decode_utf16(bytes, read_unit).map_err(|error| error.to_string());
    let text = match (charset, std::str::from_utf8(bytes)) {
        ("utf-16", _) if bytes.starts_with(&[0xfe, 0xff]) => utf16(u16::from_be_bytes)?,
        ("utf-16be", _) => utf16(u16::from_be_bytes)?,
        ("utf-16" | "utf-16le", _) => utf16(u16::from_le_bytes)?,
        // Servers often put their default charset on UTF-8, and other text is hardly ever valid UTF-8.
        (_, Ok(text)) if !charset.starts_with("iso-2022") && !charset.starts_with("utf-32") => text.to_owned(),
        ("iso-8859-1" | "latin1" | "us-ascii" | "windows-1252" | "cp1252", _) => {
            let special = |byte: u8| WINDOWS_1252.chars().nth(byte.checked_sub(0x80)?.into());
            bytes.iter().map(|byte| special(*byte).unwrap_or(char::from(*byte))).collect()
        }
        ("utf-8", _) => return Err("the body is not valid UTF-8".to_owned()),
        _ => return Err(format!("the SDK cannot decode the charset {charset:?}; decode `body` with encoding_rs")),
    };
    Ok(text.strip_prefix('\u{feff}').map(str::to_owned).unwrap_or(text))
}
