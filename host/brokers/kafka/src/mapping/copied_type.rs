//! Recognises the headers `type` and `id` when another application has copied them from a handler's record.
//!
//! Other brokers have a subject that consumers do not pass on. On Kafka, that is a header too. So a handler's record
//! lists its id and all the types that it declares, and a record that declares a further type is another message.
//! A changed value shows nothing, because a stream processor keeps the headers when it changes a value.

use sprag_core::{
    format::{self, FormatConfig},
    ids::{Digest, EventType},
    message::Message,
};

pub(super) const HEADER: &str = "SpragTypeCheck";

fn hash(text: &str) -> String {
    Digest::of(text.as_bytes()).to_string()[..16].to_owned()
}

/// The hashes of the header `type`, the header `id` and each declared type, separated by commas.
pub(super) fn header_value(message: &Message) -> String {
    let event_type = message.event_type();
    let id = message.message_id.as_ref().map_or("", |id| id.as_str());
    let declared = format::declared_types(message);
    let texts = [event_type.as_str(), id].into_iter().chain(declared.iter().map(EventType::as_str));
    Vec::from_iter(texts.map(hash)).join(",")
}

/// If the endpoint reads a type that the handler's record did not have, removes the copied subject and framework
/// headers, and replaces a copied id with `record_id`.
pub(super) fn remove_copies(message: &mut Message, record_id: &str, formats: &FormatConfig) {
    let Some(check) = message.properties.remove(HEADER) else { return };
    let hashes = Vec::from_iter(check.as_str().unwrap_or_default().split(','));
    let [type_hash, id_hash, declared_hashes @ ..] = &hashes[..] else { return };
    let Some(subject) = message.subject.as_deref().filter(|subject| hash(subject) == *type_hash) else { return };
    let is_copy = |name: &EventType| declared_hashes.contains(&hash(name.as_str()).as_str());
    let mut own = Message { subject: None, ..message.clone() };
    if format::declared_types(&own).iter().all(is_copy) {
        return;
    }
    format::remove_type_headers(&mut own, is_copy);
    // These two settings would give a type to a record whose declaration the endpoint's `format` ignores.
    let formats = FormatConfig { type_from: None, default_type: None, ..formats.clone() };
    let types = format::decode(&own, &formats).event_types;
    if types.is_empty() || types.iter().any(|name| name.as_str() == subject) {
        return;
    }
    if own.message_id.as_ref().is_some_and(|id| hash(id.as_str()) == *id_hash) {
        own.message_id = Some(record_id.into());
    }
    *message = own;
}
