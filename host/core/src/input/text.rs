//! Text encodings: UTF-8 and UTF-16, with or without a byte order mark (BOM).

use std::borrow::Cow;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    Utf8,
    Utf16 { big_endian: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("line {line} is not UTF-8 text (byte {offset}); save it as UTF-8")]
    InvalidUtf8 { line: usize, offset: usize },
    #[error("line {line} is not valid UTF-16; save it as UTF-8")]
    InvalidUtf16 { line: usize },
    #[error("UTF-32 is not supported; save it as UTF-8")]
    Utf32,
}

impl Encoding {
    /// Detects the encoding from the first four bytes, and returns it with the length of the BOM.
    /// UTF-16 without a BOM is recognised when it starts with two ASCII characters.
    pub fn detect(start: &[u8]) -> Result<(Self, usize), DecodeError> {
        Ok(match start {
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err(DecodeError::Utf32),
            [0xef, 0xbb, 0xbf, ..] => (Self::Utf8, 3),
            [0xff, 0xfe, ..] => (Self::Utf16 { big_endian: false }, 2),
            [0xfe, 0xff, ..] => (Self::Utf16 { big_endian: true }, 2),
            [1..0x80, 0, 1..0x80, 0, ..] => (Self::Utf16 { big_endian: false }, 0),
            [0, 1..0x80, 0, 1..0x80, ..] => (Self::Utf16 { big_endian: true }, 0),
            _ => (Self::Utf8, 0),
        })
    }
}

/// Decodes a text file and removes its BOM. Errors never quote the content, which may be a secret.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, DecodeError> {
    let (encoding, bom) = Encoding::detect(bytes)?;
    let content = &bytes[bom..];
    let Encoding::Utf16 { big_endian } = encoding else {
        return decode_utf8(bytes).map(|text| Cow::Borrowed(&text[bom..]));
    };
    let (text, used) = decode_utf16_prefix(content, big_endian);
    if used < content.len() {
        return Err(DecodeError::InvalidUtf16 { line: line_after(text.as_bytes()) });
    }
    Ok(Cow::Owned(text))
}

/// Decodes a message body, which may be binary. Almost any bytes are valid UTF-16, so they count as such only if the
/// text starts with an ASCII character and has no control characters other than white space.
pub fn decode_body(bytes: &[u8]) -> Result<Cow<'_, str>, DecodeError> {
    let is_plausible = |text: &str| {
        text.starts_with(|c: char| c.is_ascii()) && !text.contains(|c: char| c < ' ' && !c.is_whitespace())
    };
    match decode(bytes)? {
        Cow::Owned(text) if !is_plausible(&text) => decode_utf8(bytes).map(Cow::Borrowed),
        text => Ok(text),
    }
}

/// Decodes a PEM file. Its comments can be in any encoding, joined files have several BOMs, and text from YAML is
/// indented.
pub fn decode_pem(bytes: &[u8]) -> String {
    let text = decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes));
    let text = text.replace('\u{feff}', "").replace("\r\n", "\n");
    text.split(['\r', '\n']).flat_map(|line| [line.trim(), "\n"]).collect()
}

fn decode_utf8(bytes: &[u8]) -> Result<&str, DecodeError> {
    str::from_utf8(bytes).map_err(|error| {
        let offset = error.valid_up_to();
        DecodeError::InvalidUtf8 { line: line_after(&bytes[..offset]), offset }
    })
}

fn line_after(text: &[u8]) -> usize {
    text.split(|byte| *byte == b'\n').count()
}

/// Decodes up to the first incomplete or invalid character. Returns the text and the number of bytes used.
pub fn decode_utf16_prefix(bytes: &[u8], big_endian: bool) -> (String, usize) {
    let unit = if big_endian { u16::from_be_bytes } else { u16::from_le_bytes };
    let units = bytes.as_chunks().0.iter().copied().map(unit);
    // Enough for any text, and resident only where used. A buffer that grows would hold a large text twice.
    let mut text = String::with_capacity(bytes.len() / 2 * 3);
    text.extend(char::decode_utf16(units).map_while(Result::ok));
    let used = 2 * text.encode_utf16().count();
    (text, used)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_utf8_and_utf16_with_and_without_a_bom() {
        for text in ["ab ü 𝄞\r\n", "\u{feff}ab ü 𝄞\r\n"] {
            let utf16 = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect();
            for bytes in [text.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(decode(&bytes).unwrap(), "ab ü 𝄞\r\n");
            }
        }
    }

    #[test]
    fn reports_the_line_of_invalid_text() {
        assert_eq!(decode(b"a\nM\xfcller"), Err(DecodeError::InvalidUtf8 { line: 2, offset: 3 }));
        assert_eq!(decode(b"\xff\xfea\0\n\0b"), Err(DecodeError::InvalidUtf16 { line: 2 }));
        assert_eq!(decode(b"\xff\xfe\0\xd8a\0"), Err(DecodeError::InvalidUtf16 { line: 1 }));
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(DecodeError::Utf32));
    }
}
