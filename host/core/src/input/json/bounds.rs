//! Keeps the memory used for a JSON document proportional to its size.
//!
//! A parsed value can take 30 to 100 times the bytes of its text, and `serde_json` quotes unexpected values in full.
//! These checks run on the text, before anything is built from it.

use serde::de::Error as _;
use serde_json::Error;

/// The most values in one list or object, including nested ones where they are parsed. Also the deepest nesting.
pub const MAX_VALUES: usize = 100_000;
/// Strings are unescaped in pieces of this size.
const PIECE: usize = 64 << 10;

pub(super) fn too_many_values() -> Error {
    Error::custom(format!("more than {MAX_VALUES} values"))
}

/// The bytes of a JSON text that are outside its strings.
fn structure(text: &str) -> impl Iterator<Item = u8> {
    let (mut in_string, mut escaped) = (false, false);
    text.bytes().filter(move |byte| {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_string => escaped = true,
            b'"' => in_string = !in_string,
            _ => return !in_string,
        }
        false
    })
}

pub(super) fn check_value_count(text: &str) -> Result<(), Error> {
    let mut values = structure(text).filter(|byte| matches!(byte, b'[' | b'{' | b',' | b':'));
    if text.len() > MAX_VALUES && values.nth(MAX_VALUES).is_some() { Err(too_many_values()) } else { Ok(()) }
}

/// Even to skip a value, `serde_json` keeps a stack of its open brackets.
pub(super) fn check_depth(text: &str) -> Result<(), Error> {
    // Counting is much faster than following the structure, and clears almost every document.
    if text.matches('[').chain(text.matches('{')).nth(MAX_VALUES).is_none() {
        return Ok(());
    }
    let mut depth = 0_usize;
    for byte in structure(text) {
        match byte {
            b'[' | b'{' if depth == MAX_VALUES => {
                return Err(Error::custom(format!("values are nested more than {MAX_VALUES} deep")));
            }
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    Ok(())
}

/// Decodes a syntactically valid JSON string, quotes included, within its own buffer. `serde_json` alone would make
/// two more copies.
pub fn unescape(literal: String) -> Result<String, Error> {
    if literal.len() <= PIECE {
        return serde_json::from_str(&literal);
    }
    let mut bytes = literal.into_bytes();
    let (mut read, mut written, end) = (1, 0, bytes.len() - 1);
    while read < end {
        let length = piece_length(&bytes[read..end]);
        let piece: String = serde_json::from_slice(&[b"\"", &bytes[read..read + length], b"\""].concat())?;
        bytes[written..written + piece.len()].copy_from_slice(piece.as_bytes());
        (read, written) = (read + length, written + piece.len());
    }
    bytes.truncate(written);
    String::from_utf8(bytes).map_err(Error::custom)
}

/// About [`PIECE`] bytes, without splitting a character, an escape or a surrogate pair.
fn piece_length(content: &[u8]) -> usize {
    let mut length = 0;
    while length < PIECE.min(content.len()) {
        length += match content[length..] {
            [b'\\', b'u', b'd' | b'D', b'8' | b'9' | b'a' | b'A' | b'b' | b'B', ..] => 12,
            [b'\\', b'u', ..] => 6,
            [b'\\', ..] => 2,
            ref rest if !rest[..rest.len().min(256)].contains(&b'\\') => 256,
            ref rest => rest.iter().take_while(|byte| **byte != b'\\').count(),
        };
    }
    while content.get(length).is_some_and(|byte| byte & 0xc0 == 0x80) {
        length += 1;
    }
    length.min(content.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unescaping_in_pieces_equals_serde_json() {
        for unit in ["x", "𝄞", r"\\", r#"\"é\n"#, r"\ud834\uDD1E", r"\\ud834\u00e9"] {
            for padding in 0..12 {
                let literal = format!("\"{}{}\"", "p".repeat(padding), unit.repeat(PIECE / unit.len() + 99));
                assert!(unescape(literal.clone()).unwrap() == serde_json::from_str::<String>(&literal).unwrap());
            }
        }
        assert!(unescape(format!(r#""{}\ud834""#, "x".repeat(PIECE))).is_err());
    }

    #[test]
    fn brackets_in_strings_are_not_structure() {
        let brackets = "[".repeat(MAX_VALUES + 1);
        for check in [check_depth, check_value_count] {
            assert!(check(&brackets).is_err());
            assert!(check(&format!(r#"["\"{brackets}"]"#)).is_ok());
        }
        assert!(check_depth(&"[]".repeat(MAX_VALUES + 1)).is_ok());
    }
}
