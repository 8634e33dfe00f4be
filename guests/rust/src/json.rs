//! JSON that keeps its values: each one is read or written exactly, or refused.

mod finite;
mod numbers;
mod unrounded;

use serde::Serialize;
use serde::de::{DeserializeOwned, Error as _};

use self::{finite::RequireFinite, numbers::Numbers, unrounded::Unrounded};

pub(crate) fn to_vec(value: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    let json = serde_json::to_vec(value)?;
    // serde_json writes NaN and the infinities as null.
    if json.windows(4).any(|word| word == b"null") {
        value.serialize(RequireFinite)?;
    }
    Ok(json)
}

/// Reads UTF-8 JSON, with or without a byte order mark. `encoding_rs` would add about 160 KB to every component.
pub(crate) fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    parse(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)).map_err(|error| {
        // UTF-16 can be valid UTF-8 too, but JSON never contains a zero byte.
        let is_utf8 = std::str::from_utf8(bytes).is_ok() && !bytes.contains(&0);
        if is_utf8 { error } else { serde_json::Error::custom("JSON must be encoded as UTF-8") }
    })
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    let mut deserializer = serde_json::Deserializer::from_slice(bytes);
    let value = T::deserialize(Unrounded::new(&mut deserializer, &Numbers::new(bytes)))?;
    deserializer.end()?;
    Ok(value)
}
