//! The hash under which the store's tables index an id.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use sha2::{Digest as _, Sha256};
use sprag_core::{
    identity::utf16_len,
    ids::{EndpointName, MessageId},
};

/// The first eight bytes of the identity hash. It is stored, and a message's event and inbox record share it.
pub(crate) fn id_hash(endpoint: &str, id: &str) -> i64 {
    let mut hash = Sha256::new();
    hash.update(utf16_len(endpoint).to_string());
    hash.update([0x1f]);
    hash.update(endpoint);
    hash.update([0x1f]);
    hash.update(id);
    let digest: [u8; 32] = hash.finalize().into();
    i64::from_le_bytes(digest[..8].try_into().expect("eight of thirty-two bytes"))
}

/// Stored with an event. Two bytes suffice to tell apart most of the 1,024 ids in a block of the index.
pub(crate) fn correlation_hash(id: &str) -> i16 {
    let digest = Sha256::digest(id);
    i16::from_le_bytes([digest[0], digest[1]])
}

/// Stands for a state key in the Bloom filter. It is never stored.
pub(crate) fn state_hash(endpoint: i64, key: &str) -> i64 {
    let mut hasher = DefaultHasher::new();
    (endpoint, key).hash(&mut hasher);
    hasher.finish().cast_signed()
}

/// Stands for a session in the Bloom filter. No endpoint has a negative number.
pub(crate) fn session_hash(session: &str) -> i64 {
    state_hash(-1, session)
}

pub(crate) fn inbox_hash(endpoint: &EndpointName, id: &MessageId) -> i64 {
    id_hash(endpoint.as_str(), id.as_str())
}
