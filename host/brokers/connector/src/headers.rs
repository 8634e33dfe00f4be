//! The headers that have a meaning on every remote broker.

use sprag_core::message::{Message, MessageType, Value, property};

/// Carries a message's `reply_to_session_id`, for which a broker has no field.
pub const REPLY_SESSION_HEADER: &str = "reply-to-session-id";

/// Whether a property must not be published, because it would choose the session of the message's reply. A handler may
/// have copied it from the request that it received. Without a reply address, it is an ordinary property.
pub fn redirects_reply(message: &Message, property_name: &str) -> bool {
    property_name == REPLY_SESSION_HEADER && message.reply_to.is_some()
}

/// Whether a header would make its message a timer or a control message. The host never sends those through a remote
/// broker, so a connector renames such a header.
pub fn is_reserved_header(name: &str, value: &Value) -> bool {
    match name {
        // Loop detection has to work across brokers.
        property::HOP_COUNT => value.as_i64().is_none_or(|hops| hops < 0),
        property::SIGNAL => false,
        property::MESSAGE_TYPE => {
            value.as_str().and_then(MessageType::from_name).is_some_and(|kind| kind != MessageType::Event)
        }
        _ => property::RESERVED.contains(&name),
    }
}
