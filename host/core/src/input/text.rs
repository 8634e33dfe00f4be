//! Decodes text files: UTF-8, or UTF-16 with a byte order mark (BOM).

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8};

/// It never quotes the content, which may be a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not UTF-8 text; save it as UTF-8")]
pub struct DecodeError;

/// Decodes text and removes its BOM.
///
/// NUL is refused, because UTF-32, and UTF-16 without a BOM, would otherwise pass for a different text.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, DecodeError> {
    let (encoding, bom) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes[bom..]);
    text.filter(|text| !text.contains('\0')).ok_or(DecodeError)
}

/// Decodes a PEM file. Its comments can be in any encoding, joined files have several BOMs, and text from YAML is
/// indented.
pub fn decode_pem(bytes: &[u8]) -> String {
    let text = UTF_8.decode(bytes).0.replace('\u{feff}', "").replace("\r\n", "\n");
    text.split(['\r', '\n']).flat_map(|line| [line.trim(), "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_utf8_and_utf16_with_a_bom() {
        let text = "ab ü 𝄞\r\n";
        let marked = format!("\u{feff}{text}");
        let utf16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect();
        for bytes in [text.into(), marked.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(decode(&bytes).unwrap(), text);
        }
    }

    #[test]
    fn refuses_other_encodings_and_damaged_text() {
        for (name, bytes) in [
            ("Latin-1", &b"M\xfcller"[..]),
            ("UTF-16 without a BOM", b"a\0b\0"),
            ("truncated UTF-16", b"\xff\xfea\0b"),
            ("half of a surrogate pair", b"\xff\xfe\0\xd8a\0"),
            ("UTF-32", b"\xff\xfe\0\0a\0\0\0"),
        ] {
            assert_eq!(decode(bytes), Err(DecodeError), "{name}");
        }
    }
}
