//! Keys and ids are any bytes in Kafka, but short texts in Sprag. Different bytes get different texts.

use bytes::Bytes;
use data_encoding::HEXLOWER;
use sprag_core::{identity::utf16_len, ids::Digest, limits::MAX_ID};

const HEX: &str = "hex:";

/// The text itself, else `hex:` with its bytes, else `sha256:` with its digest.
pub(super) fn from_bytes(bytes: &[u8]) -> String {
    if let Some(text) = as_plain_text(bytes) {
        return text.to_owned();
    }
    if HEX.len() + 2 * bytes.len() > MAX_ID {
        return format!("sha256:{}", Digest::of(bytes));
    }
    format!("{HEX}{}", HEXLOWER.encode(bytes))
}

/// Undoes the `hex:` form, so that a message that keeps its session also keeps its key.
pub(super) fn to_bytes(text: &str) -> Bytes {
    let original = decode_hex(text).filter(|bytes| as_plain_text(bytes).is_none());
    original.map_or_else(|| Bytes::copy_from_slice(text.as_bytes()), Bytes::from)
}

fn as_plain_text(bytes: &[u8]) -> Option<&str> {
    let text = str::from_utf8(bytes).ok()?;
    let is_valid = !text.trim().is_empty() && utf16_len(text) <= MAX_ID && !text.contains(char::is_control);
    // Such a text is the name of other bytes.
    let is_taken = is_valid && decode_hex(text).is_some_and(|bytes| as_plain_text(&bytes).is_none());
    (is_valid && !is_taken).then_some(text)
}

fn decode_hex(text: &str) -> Option<Vec<u8>> {
    let digit =
        |byte: u8| b"0123456789abcdef".iter().zip(0..).find(|(it, _)| **it == byte).map(|(_, value): (_, u8)| value);
    let decode_pair = |pair: &[u8]| Some(digit(pair[0])? << 4 | digit(*pair.get(1)?)?);
    text.strip_prefix(HEX)?.as_bytes().chunks(2).map(decode_pair).collect()
}
