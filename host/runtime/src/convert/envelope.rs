//! The `envelope` interface: the parts of a message that the `message` record has no field for.

use std::{borrow::Cow, sync::Arc};

use sprag_core::message::{Message, Rare, Value};

use super::{key_text, property_value};
use crate::{
    bindings::sprag::handler::{envelope, types::PropertyResult},
    run_state::RunState,
};

impl envelope::Host for RunState {
    fn payload(&mut self) -> wasmtime::Result<Option<Vec<u8>>> {
        Ok(self.input.decoded.payload.as_deref().map(<[u8]>::to_vec))
    }

    fn get_metadata(&mut self) -> wasmtime::Result<envelope::Metadata> {
        let (message, decoded) = (&self.input.message, &self.input.decoded);
        let rare = message.rare.as_deref().map(Cow::Borrowed).unwrap_or_default();
        let section =
            |entries: &[(Value, Value)]| entries.iter().map(|(key, value)| property(&key_text(key), value)).collect();
        let deduplication_id = decoded.deduplication_id.as_ref().or(self.input.message_id.as_ref());
        Ok(envelope::Metadata {
            format: decoded.format.name().to_owned(),
            event_types: decoded.event_types.iter().map(|name| name.as_str().to_owned()).collect(),
            deduplication_id: deduplication_id.map(|id| id.as_str().to_owned()),
            payload_content_type: super::payload_content_type(&self.input).map(str::to_owned),
            attributes: decoded.attributes.iter().map(|(name, value)| property(name, value)).collect(),
            system_properties: system_properties(message, &rare),
            annotations: section(&rare.annotations),
            footer: section(&rare.footer),
        })
    }
}

fn property(name: &str, value: &Value) -> PropertyResult {
    PropertyResult { name: name.to_owned(), value: property_value(value) }
}

fn system_properties(message: &Message, rare: &Rare) -> Vec<PropertyResult> {
    let text = |text: &Option<Arc<str>>| text.clone().map(Value::String);
    let time_to_live = message.time_to_live.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    let fields = [
        ("to", text(&message.to)),
        ("reply-to-session-id", text(&message.reply_to_session_id)),
        ("correlation-id", text(&message.correlation_id)),
        ("partition-key", text(&message.partition_key)),
        ("via-partition-key", text(&rare.via_partition_key)),
        ("content-encoding", text(&rare.content_encoding)),
        ("time-to-live", time_to_live.map(Value::Ulong)),
        ("scheduled-enqueue-time", message.scheduled_for.map(Value::Timestamp)),
        ("creation-time", rare.creation_time.map(Value::Timestamp)),
        ("absolute-expiry-time", rare.absolute_expiry_time.map(Value::Timestamp)),
        ("user-id", rare.user_id.clone().map(Value::Binary)),
        ("group-sequence", rare.group_sequence.map(Value::Uint)),
        ("durable", rare.durable.map(Value::Bool)),
        ("priority", rare.priority.map(Value::Ubyte)),
        ("dead-letter-source", rare.dead_letter_source.as_ref().map(|name| Value::string(name.as_str()))),
    ];
    fields.into_iter().filter_map(|(name, value)| Some(property(name, &value?))).collect()
}
