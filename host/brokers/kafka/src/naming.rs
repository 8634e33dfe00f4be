//! How a topic's records get their sessions. The choice is stored with the offsets, because a key that moves to another
//! session loses its state and overtakes its waiting records.

use serde::{Deserialize, Serialize};

/// The setting `key_format`. The numbers are those of Java's serializers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeyFormat {
    Raw,
    /// JSON, Kafka Connect's envelope, or Schema Registry's framing.
    Decoded,
    Short,
    Integer,
    Long,
    Float,
    Double,
}

impl KeyFormat {
    pub const NAMES: &[&str] = &["raw", "decoded", "short", "integer", "long", "float", "double"];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Naming {
    /// Whether keys were decoded. `None` until a key is read for which that makes a difference.
    pub(crate) decodes_keys: Option<bool>,
    /// Whether a session has been a whole decoded key. `None` until a record is read with decoding enabled.
    pub(crate) has_decoded_sessions: Option<bool>,
    /// Whether sessions are taken from decoded headers.
    pub(crate) decodes_session_headers: bool,
    /// Whether ids are. This never changes, so that the inbox recognises a record that is read again.
    pub(crate) decodes_id_headers: bool,
}

impl Naming {
    pub(crate) const NEW: Self = Self {
        decodes_keys: None,
        has_decoded_sessions: None,
        decodes_session_headers: true,
        decodes_id_headers: true,
    };

    /// For a position that was stored without its naming.
    pub(crate) fn legacy() -> Self {
        Self {
            decodes_keys: Some(false),
            has_decoded_sessions: None,
            decodes_session_headers: false,
            decodes_id_headers: false,
        }
    }
}
