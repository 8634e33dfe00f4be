//! The properties that a Kafka source sets for other crates. The source decodes records before it stores them.

use super::{Decoded, input::is_from_handler};
use crate::{ids::SessionId, message::Message};

/// A record's key as it is in Kafka: text if it is UTF-8, else bytes.
pub const KEY: &str = "kafka.key";
/// The session that is published as [`KEY`]. Absent if the session's name is enough to restore the key.
pub const KEY_SESSION: &str = "kafka.key_session";
/// Replaces [`KEY`] if no record has caused the message: the endpoint that may have read the session's key.
pub const KEY_ENDPOINT: &str = "kafka.key_endpoint";
/// A shorter name under which a handler can claim the record.
pub const TYPE_ALIAS: &str = "kafka.type_alias";

/// The namespace of the engine's state that holds the sessions' Kafka keys.
pub const KEYS_NAMESPACE: &str = "\u{1}kafka-keys";

/// The name of a session's entry in [`KEYS_NAMESPACE`].
pub fn keys_entry(session: &SessionId) -> String {
    format!("session/{session}")
}

pub(super) fn add_type_alias(decoded: &mut Decoded, message: &Message) {
    if let Some(alias) = message.text_property(TYPE_ALIAS)
        && !is_from_handler(message)
        && decoded.event_types.iter().all(|name| name.as_str() != alias)
    {
        decoded.event_types.push(alias.into());
    }
}
