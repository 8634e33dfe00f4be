//! Azure Event Grid's own event schema. A subscription with the CloudEvents schema delivers ordinary CloudEvents.

use super::{
    Decoded,
    input::Input,
    json::{self, Object},
};
use crate::message::Message;

/// Business messages often have an `id`, an `eventType` and an `eventTime` too, so more evidence is required.
pub(super) fn is_envelope(envelope: &Object<'_>, message: &Message) -> bool {
    let has = |name| envelope.raw(name).is_some();
    ["id", "eventType", "eventTime"].iter().all(|name| envelope.text(name).is_some())
        && has("subject")
        && (has("metadataVersion")
            || (has("data") && (has("dataVersion") || message.properties.keys().any(|name| name.starts_with("aeg-")))))
}

pub(super) fn read(input: &Input<'_>) -> Result<Decoded, String> {
    let envelope = input.envelope()?;
    let (id, event_type) = (envelope.required_text("id")?, envelope.required_text("eventType")?);
    let decoded = Decoded {
        event_types: vec![event_type.as_str().into()],
        payload: Some(json::to_bytes(envelope.raw("data").unwrap_or_default())),
        payload_content_type: Some(json::CONTENT_TYPE.into()),
        attributes: envelope.attributes(&["data"]),
        ..Decoded::default()
    };
    // Publishers choose the id, and many can share a topic. Real duplicates also agree in type and subject.
    let [topic, subject] = ["topic", "subject"].map(|name| envelope.text(name).unwrap_or_default());
    Ok(decoded.with_scoped_id(&[&format!("eg:{topic}"), &event_type, &subject], Some(id)))
}
