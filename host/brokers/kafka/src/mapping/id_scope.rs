//! Keeps the inbox from taking a record for a duplicate of one in another topic, whose producer has used the same id.

use sprag_core::message::{Message, Value};

use super::identifier;

/// Prefixes the header `id`. A record's place already names its topic, and `id_from` applies the property.
pub(crate) fn scope_id(message: &mut Message, scope: &str) {
    if let Some(place) = message.text_property("kafka.id")
        && let Some(id) = message.message_id.as_ref().filter(|id| id.as_str() != place)
    {
        message.message_id = Some(identifier::from_bytes(format!("{scope}#{id}").as_bytes()).into());
    }
    message.set_property("kafka.id_scope", Value::string(scope));
}
