//! Interprets the response headers `Retry-After` and `Content-Type` (RFC 9110).

use std::time::{Duration, SystemTime};

use httpdate::parse_http_date;

/// Longer delays are read as this one (RFC 9111, section 1.2.2).
const MAX_DELAY: Duration = Duration::from_secs(1 << 31);
/// The bytes 0x80 to 0x9F, which are all that differs from ISO-8859-1.
const WINDOWS_1252: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";

/// The delay of a `Retry-After` value. A date counts from the response's `Date`, so a wrong clock does not matter.
pub(super) fn retry_delay(value: &str, date: Option<&str>) -> Option<Duration> {
    let delay = if !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit()) {
        value.parse().map_or(MAX_DELAY, Duration::from_secs)
    } else {
        let sent = date.and_then(|date| parse_http_date(date).ok()).unwrap_or_else(now);
        parse_http_date(value).ok()?.duration_since(sent).unwrap_or_default()
    };
    Some(delay.min(MAX_DELAY))
}

/// `SystemTime::now` panics on `wasm32-unknown-unknown`.
#[cfg(target_family = "wasm")]
fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(wasip2::clocks::wall_clock::now().seconds)
}

#[cfg(not(target_family = "wasm"))]
fn now() -> SystemTime {
    crate::context::now()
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

/// Decodes only the common charsets, because `encoding_rs` would add about 175 KB to a component.
pub(super) fn decode_text(bytes: &[u8], charset: &str) -> Result<String, String> {
    let text = match charset {
        "utf-8" | "utf8" => String::from_utf8(bytes.to_vec()).map_err(|_| "the body is not valid UTF-8")?,
        "utf-16" if bytes.starts_with(&[0xfe, 0xff]) => decode_utf16(bytes, u16::from_be_bytes)?,
        "utf-16be" => decode_utf16(bytes, u16::from_be_bytes)?,
        "utf-16" | "utf-16le" => decode_utf16(bytes, u16::from_le_bytes)?,
        "iso-8859-1" | "latin1" | "ascii" | "us-ascii" | "windows-1252" | "cp1252" => {
            let special = |byte: u8| WINDOWS_1252.chars().nth(byte.checked_sub(0x80)?.into());
            bytes.iter().map(|byte| special(*byte).unwrap_or(char::from(*byte))).collect()
        }
        _ => return Err(format!("the SDK cannot decode the charset {charset:?}; decode `body` with encoding_rs")),
    };
    Ok(text.strip_prefix('\u{feff}').map(str::to_owned).unwrap_or(text))
}

fn decode_utf16(bytes: &[u8], read_unit: fn([u8; 2]) -> u16) -> Result<String, &'static str> {
    let units: Option<Vec<u16>> = bytes.chunks(2).map(|pair| pair.try_into().ok().map(read_unit)).collect();
    units.and_then(|units| String::from_utf16(&units).ok()).ok_or("the body is not valid UTF-16")
}
