//! Producers' ids in a form that the inbox accepts, and Sprag's ids in a form that .NET consumers accept.

use super::Decoded;
use crate::{
    identity::{MAX_MESSAGE_ID, utf16_len},
    ids::Digest,
    message::{uuid_of, uuid_text},
};

impl Decoded {
    /// Uses the producer's id as both event id and deduplication id.
    pub(super) fn with_id(self, id: Option<String>) -> Self {
        self.with_scoped_id(&[], id)
    }

    /// The same for an id that is unique only within a scope. The deduplication id is `scope#...#id`.
    pub(super) fn with_scoped_id(mut self, scope: &[&str], id: Option<String>) -> Self {
        // The zero GUID is an unset .NET field. As an id it would make all messages duplicates of the first.
        if let Some(id) = id.filter(|id| parse_guid(id) != Some([0; 16])) {
            let scope: String = scope.iter().map(|part| part.replace('%', "%25").replace('#', "%23") + "#").collect();
            self.deduplication_id = Some(storable(scope + &id).into());
            self.event_id = Some(storable(id).into());
        }
        self
    }
}

fn storable(id: String) -> String {
    if utf16_len(&id) > MAX_MESSAGE_ID || id.contains(char::is_control) {
        return format!("sha256:{}", Digest::of(id.as_bytes()));
    }
    id
}

/// Reads a GUID with or without hyphens.
pub(super) fn parse_guid(text: &str) -> Option<[u8; 16]> {
    let has_shape = text.len() == 32 || text.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    (has_shape && text.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())).then(|| uuid_of(text))?
}

/// The id itself if it is a GUID, else a version 8 UUID from its SHA-256, so that a repeated run publishes the same id.
pub(super) fn guid(id: &str) -> String {
    uuid_text(&parse_guid(id).unwrap_or_else(|| {
        let digest = Digest::of(id.as_bytes());
        let mut bytes: [u8; 16] = std::array::from_fn(|index| digest.0[index]);
        bytes[6] = bytes[6] & 0x0f | 0x80;
        bytes[8] = bytes[8] & 0x3f | 0x80;
        bytes
    }))
}
