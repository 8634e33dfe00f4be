//! Reads JSON as producers write it: UTF-8 or UTF-16, with or without a byte order mark.

use serde::de::{DeserializeOwned, Error as _};

pub(crate) fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    // JSON starts with an ASCII character, so a zero among the first two bytes gives UTF-16 away.
    let transcoded = match bytes {
        [0xff, 0xfe, ..] | [_, 0, ..] => Some(decode_utf16(bytes, u16::from_le_bytes)?),
        [0xfe, 0xff, ..] | [0, _, ..] => Some(decode_utf16(bytes, u16::from_be_bytes)?),
        _ => None,
    };
    let bytes = transcoded.as_ref().map_or(bytes, String::as_bytes);
    serde_json::from_slice(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes))
}

pub(crate) fn decode_utf16(bytes: &[u8], read_unit: fn([u8; 2]) -> u16) -> serde_json::Result<String> {
    let units: Option<Vec<u16>> = bytes.chunks(2).map(|pair| pair.try_into().ok().map(read_unit)).collect();
    units.and_then(|units| String::from_utf16(&units).ok()).ok_or_else(|| serde_json::Error::custom("invalid UTF-16"))
}
