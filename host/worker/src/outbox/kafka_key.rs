//! Passes a Kafka record's key on to the messages that it causes, because a session such as `1001` does not tell how
//! the key was encoded.

use sprag_core::{
    format::kafka::{KEY, KEY_ENDPOINT, KEY_SESSION},
    ids::EntityName,
    message::{Message, Value},
};

use crate::{config::EndpointConfig, readers::KafkaKey};

/// Confluent's serializers can put the key's schema id into this header, without which nobody can read the key.
const KEY_SCHEMA_HEADER: &str = "__key_schema_id";

/// Does nothing if the message leaves the key's session, or the handler has chosen its key.
pub(crate) fn inherit(config: &EndpointConfig, entity: &EntityName, message: &mut Message, cause: &Message) {
    let Some(session) = cause.text_property(KEY_SESSION) else { return };
    if message.session_id.as_ref().is_none_or(|own| own.as_str() != session) || message.property(KEY_SESSION).is_some()
    {
        return;
    }
    let properties =
        [KEY_SESSION, KEY, KEY_ENDPOINT, KEY_SCHEMA_HEADER].map(|name| (name, cause.property(name).cloned()));
    replace_properties(config, entity, message, properties);
}

/// For a message that has inherited no key. Fails if the topic's reader could not place the message.
pub(crate) fn derive(
    config: &EndpointConfig,
    entity: &EntityName,
    message: &mut Message,
    cause: &Message,
) -> Result<(), String> {
    let Some((readers, session)) = config.readers.as_ref().zip(message.session_id.as_ref()) else { return Ok(()) };
    if message.text_property(KEY_SESSION) == Some(session.as_str()) {
        return Ok(());
    }
    let owner = (message.session_id == cause.session_id).then_some(&config.name);
    if let Some(key) = readers.kafka_key(entity, session, owner)? {
        let (number, endpoint) = match key {
            KafkaKey::Number(bytes) => (Some(Value::Binary(bytes.into())), None),
            KafkaKey::Stored => (None, Some(Value::string(config.name.as_str()))),
        };
        let properties = [
            (KEY_SESSION, Some(Value::string(session.as_str()))),
            (KEY, number),
            (KEY_ENDPOINT, endpoint),
            (KEY_SCHEMA_HEADER, None),
        ];
        replace_properties(config, entity, message, properties);
    }
    Ok(())
}

fn replace_properties(
    config: &EndpointConfig,
    entity: &EntityName,
    message: &mut Message,
    properties: [(&str, Option<Value>); 4],
) {
    let mut with_key = message.clone();
    for (name, value) in properties {
        with_key.properties.remove(name);
        with_key.properties.extend(value.map(|value| (name.into(), value)));
    }
    // Service Bus accepts no binary or long properties, and has no use for the key.
    if config.destinations.check_message(entity, &with_key).is_ok() {
        *message = with_key;
    }
}
