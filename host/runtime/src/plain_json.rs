//! Tells a guest whether its language's own JSON parser would keep a text's numbers.
//!
//! An interpreter needs far longer for this scan than the host does. `exact-json.js` in the JavaScript SDK has the slow
//! parser for the other texts.

/// A double holds every decimal number with this many digits.
const MAX_DIGITS: usize = 15;

/// The text, unless it is empty, is not UTF-8, has a byte order mark, or may have an unusual number. It need not be valid
/// JSON.
pub(crate) fn as_plain(json: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(json).ok().filter(|text| !text.is_empty() && !text.starts_with('\u{feff}'))?;
    let mut index = 0;
    while index < json.len() {
        let start = index;
        index += 1;
        if json[start] == b'"' {
            while index < json.len() && json[index] != b'"' {
                index += if json[index] == b'\\' { 2 } else { 1 };
            }
            index += 1;
        } else if matches!(json[start], b'-' | b'0'..=b'9') {
            while matches!(json.get(index), Some(b'0'..=b'9' | b'.' | b'e' | b'E')) {
                index += 1;
            }
            if is_unusual(&json[start..index]) {
                return None;
            }
        }
    }
    Some(text)
}

/// Whether the number has many digits or an exponent, or is a negative zero.
fn is_unusual(number: &[u8]) -> bool {
    let digits = number.strip_prefix(b"-").unwrap_or(number);
    let is_negative_zero = digits.len() < number.len() && digits.iter().all(|byte| matches!(byte, b'0' | b'.'));
    is_negative_zero || digits.len() > MAX_DIGITS || digits.iter().any(u8::is_ascii_alphabetic)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_that_a_double_keeps_are_plain() {
        for plain in ["0", "-0.5", "999999999999999", r#"{"a":[true,-12.25],"9007199254740993":"\"-0 1e999\\"}"#] {
            assert_eq!(as_plain(plain.as_bytes()), Some(plain));
        }
        for other in
            ["", "\u{feff}1", "9007199254740993", "[0.10000000000000000001]", "-0", "[-0.00]", "1e400", "1E-400"]
        {
            assert_eq!(as_plain(other.as_bytes()), None, "{other}");
        }
        assert_eq!(as_plain(br#"["\\",-0]"#), None);
        assert_eq!(as_plain(b"\"\xff\""), None);
    }
}
