//! Tells Sprag's own message format from a CloudEvent.

use serde_json::value::RawValue;
use sprag_core::input::json;

use super::{NewMessage, cloud_event, error::ParseError};

impl NewMessage {
    /// Reads a message, or a CloudEvent if the object has a `specversion`.
    pub fn from_json(raw: &RawValue) -> Result<Self, ParseError> {
        // `specversion` is an unknown field, so an object that parses is no CloudEvent.
        let error = match json::from_raw(raw) {
            Ok(message) => return Ok(message),
            Err(error) => error,
        };
        if !raw.get().starts_with('{') {
            return Err(ParseError::NotAnObject);
        }
        let members = json::unique_members(raw, |_| None).map_err(ParseError::InvalidMember)?;
        if members.iter().any(|(key, _)| key.eq_ignore_ascii_case("specversion")) {
            return cloud_event::read(raw);
        }
        Err(ParseError::InvalidMember(error))
    }
}
