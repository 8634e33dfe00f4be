//! The property that makes a message a call.

use crate::{
    identity,
    ids::MessageId,
    message::{Message, Value, property},
};

/// Written as `FINGERPRINT:NONCE:ID`. It stays on retries and resubmissions, which have message ids of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket<'a> {
    /// A hash of the type and the session, which a repeat has to match.
    pub fingerprint: &'a str,
    /// Differs for each request, so that a caller's repeat is not taken for a redelivery.
    pub nonce: &'a str,
    pub id: &'a str,
}

impl<'a> Ticket<'a> {
    /// `None` for an ordinary message, also if its sender has set the reply-to address `$caller`.
    pub fn of(message: &'a Message) -> Option<Self> {
        if !super::expects_reply(message) {
            return None;
        }
        let (fingerprint, rest) = message.text_property(property::CALL)?.split_once(':')?;
        let (nonce, id) = rest.split_once(':')?;
        Some(Self { fingerprint, nonce, id })
    }

    /// Makes the message a call. `nonce` must not contain a colon.
    pub fn attach(message: &mut Message, id: &MessageId, nonce: &str) {
        let ticket = format!("{}:{nonce}:{id}", fingerprint(message));
        message.set_property(property::CALL, Value::string(ticket));
        message.message_id = Some(id.clone());
        message.reply_to = Some(super::CALLER.into());
    }
}

pub fn fingerprint(message: &Message) -> String {
    let session = message.session_id.as_ref().map_or("", |id| id.as_str());
    identity::derived(&[message.event_type().as_str(), session]).as_str()[..16].to_owned()
}
