//! Messages that an `[[ingress]]` creates from incoming webhooks.
//!
//! The ingress has chosen the type and id. The body comes from a third party, so it is never read as an envelope, which
//! could replace both.

use bytes::Bytes;
use percent_encoding::percent_decode;

use super::{Decoded, input::has_own_mark, json};
use crate::message::{Body, Message, property};

/// The application property that holds the name of the ingress.
pub const PROPERTY: &str = property::INGRESS;

/// Returns `None` for other messages, including those to which a webhook's properties were copied.
pub(super) fn read(message: &Message) -> Option<Decoded> {
    if !has_own_mark(message, PROPERTY) {
        return None;
    }
    let payload = if let Body::Data(body) = &message.body { form_payload(body) } else { None };
    let payload_content_type = payload.as_ref().map(|_| json::CONTENT_TYPE.into());
    Some(Decoded { event_types: vec![message.event_type()], payload, payload_content_type, ..Decoded::default() })
}

/// The JSON in a form whose only field is `payload`, as GitHub and Slack send it.
///
/// The content type is not consulted, because providers do not sign it.
pub fn form_payload(body: &[u8]) -> Option<Bytes> {
    let field = body.strip_prefix(b"payload=").filter(|field| !field.contains(&b'&'))?;
    let field: Vec<u8> = field.iter().map(|&byte| if byte == b'+' { b' ' } else { byte }).collect();
    let payload: Vec<u8> = percent_decode(&field).collect();
    json::validate(&payload).is_ok().then(|| payload.into())
}
