//! Recognises a header `type` that another application has copied from a handler's record.
//!
//! Other brokers have a subject that consumers do not pass on. On Kafka, that is a header too, so a handler's record
//! repeats its type in a second header, together with a hash of the value that the type describes.

use sprag_core::{
    format::{self, FormatConfig},
    ids::Digest,
    message::Message,
};

pub(super) const HEADER: &str = "SpragTypeCheck";

/// `HASH:TYPE`.
pub(super) fn header_value(event_type: &str, value: &[u8]) -> String {
    format!("{}:{event_type}", &Digest::of(value).to_string()[..16])
}

/// Removes the subject if it was published with another value, and the record declares its type in another way.
///
/// Without such a declaration the header counts, because a stream processor keeps the headers when it changes a value.
pub(super) fn remove_copied_subject(message: &mut Message, value: &[u8]) {
    let Some(check) = message.properties.remove(HEADER) else { return };
    let Some((check, subject)) = check.as_str().zip(message.subject.clone()) else { return };
    let is_same_type = check.split_once(':').is_some_and(|(_, event_type)| event_type == &*subject);
    if !is_same_type || check == header_value(&subject, value) {
        return;
    }
    message.subject = None;
    if format::decode(message, &FormatConfig::default()).event_types.is_empty() {
        message.subject = Some(subject);
    }
}
