//! Ids that are computed: the inbox key, and the ids of stand-ins and outgoing messages.

use std::fmt::Write as _;

use data_encoding::HEXLOWER;

use crate::ids::{Digest, EndpointName, EventId, MessageId};

/// Longest message id the inbox takes, in UTF-16 units (spec 3, step 1).
pub const MAX_MESSAGE_ID: usize = 512;
/// Longest endpoint name, in UTF-16 units.
pub const MAX_ENDPOINT: usize = 260;
/// Longest correlation id that is stored as it is, in UTF-16 units. Service Bus has the same limit.
const MAX_CORRELATION_ID: usize = 128;

/// The inbox's key for (endpoint, message id), byte-exact (spec 4).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IdentityHash(pub [u8; 32]);

impl IdentityHash {
    /// SHA-256 over: decimal length of the endpoint in UTF-16 units, U+001F, endpoint, U+001F, message id, in UTF-8.
    pub fn of(endpoint: &EndpointName, message_id: &MessageId) -> Self {
        let length = utf16_len(endpoint.as_str()).to_string();
        let text = [length.as_str(), endpoint.as_str(), message_id.as_str()].join("\u{1f}");
        Self(Digest::of(text.as_bytes()).0)
    }
}

impl std::fmt::Debug for IdentityHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0))
    }
}

/// Why a message id cannot be a key of the inbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    #[error("the message has no id")]
    Missing,
    #[error("the message id is blank")]
    Blank,
    #[error("the message id has {0} UTF-16 units; at most {MAX_MESSAGE_ID} can be recorded")]
    TooLong(usize),
}

/// The id, if the inbox can use it.
pub fn usable(id: Option<&MessageId>) -> Result<&MessageId, Unusable> {
    let id = id.ok_or(Unusable::Missing)?;
    if id.as_str().trim().is_empty() {
        return Err(Unusable::Blank);
    }
    match utf16_len(id.as_str()) {
        len if len > MAX_MESSAGE_ID => Err(Unusable::TooLong(len)),
        _ => Ok(id),
    }
}

pub fn utf16_len(text: &str) -> usize {
    if text.is_ascii() { text.len() } else { text.encode_utf16().count() }
}

/// A correlation id as events store it. An envelope can hold one that is too long to index, which becomes its hash.
pub fn stored_correlation_id(id: &str) -> String {
    if utf16_len(id) > MAX_CORRELATION_ID { format!("sha256:{}", Digest::of(id.as_bytes())) } else { id.to_owned() }
}

/// The id of the `ordinal`-th message that `handler` sends while it handles `source` (P30): the same in every run.
pub fn outgoing_id(endpoint: &EndpointName, source: &str, handler: &str, ordinal: u32) -> MessageId {
    derived(&["outgoing", endpoint.as_str(), source, handler, &ordinal.to_string()])
}

/// What a service recognises repeated work by. It depends on no key or handler name, so it outlasts their changes.
pub fn work_key(endpoint: &EndpointName, source: &str) -> MessageId {
    derived(&["work", endpoint.as_str(), source])
}

/// The first 16 digits of every digest that the endpoint sends to its service. An erasure finds its markers by them.
pub fn marker_scope(endpoint: &EndpointName) -> String {
    derived(&["markers", endpoint.as_str()]).as_str()[..16].to_owned()
}

/// The key of the decision on an event's first message, where several events may have one message id.
pub fn decision_id(event_id: &EventId) -> MessageId {
    derived(&["decision", event_id.as_str()])
}

/// Takes the place of a source id that several events may have.
pub fn shared_source(source: &str, event_id: &EventId) -> String {
    derived(&["event", source, event_id.as_str()]).to_string()
}

/// The id of the retry that follows attempt `attempt` of the event whose first delivery was `source`.
pub fn retry_id(endpoint: &EndpointName, source: &str, attempt: u32) -> MessageId {
    derived(&["retry", endpoint.as_str(), source, &attempt.to_string()])
}

/// The id of the message that ends the handoff decided by attempt `attempt` of `source`.
pub fn handoff_expiry_id(endpoint: &EndpointName, source: &str, attempt: u32) -> MessageId {
    derived(&["handoff-expired", endpoint.as_str(), source, &attempt.to_string()])
}

/// The id of the parked copy of a message that has none. A broker would make one up, and so break the copy's signature.
pub(crate) fn anonymous_copy_id(place: &str) -> MessageId {
    derived(&["parked", place])
}

/// Hex SHA-256 over the parts, each led by its length in bytes and a colon.
pub(crate) fn derived(parts: &[&str]) -> MessageId {
    let mut text = String::with_capacity(256);
    for part in parts {
        write!(text, "{}:", part.len()).expect("a String accepts all writes");
        text.push_str(part);
    }
    MessageId::from(HEXLOWER.encode(&Digest::of(text.as_bytes()).0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(endpoint: &str, id: &str) -> String {
        HEXLOWER.encode(&IdentityHash::of(&endpoint.into(), &id.into()).0)
    }

    /// The vectors of `reference/nimbus-barewire.md` 1.15: a table shared with NimBus depends on them.
    #[test]
    fn identity_hash_vectors() {
        for (endpoint, id, digest) in [
            ("BillingEndpoint", "m1", "45dfc57a1f0406b519d5f26feb6dcb8673488873ddce00dae7b0beea28bea6d8"),
            ("BillingEndpoint", "m1 ", "37e1d35fed803214072ffce1a5ab0c264156c84193bface44f7eb6a2c65ffddd"),
            ("billingendpoint", "m1", "8d65312ee1311951088f68a15a148385ff8c1b2b8d54dbac7e2905595d817ddb"),
            ("BillingEndpoint", "M1", "82312d0cfa4b662a2e5bef22a54237df2c33a0ca6314255e074c6126b5e26de0"),
            ("Ærø", "ordre-7", "c6a4659781703e94b23059e280ecdf39e777d0de061fbb555504ad4ad32fc6f6"),
            ("x😀", "1", "4d3fb2894b88d86469a1a506bb01d32d3a999ae70dc44dde50e504f4d2f78b60"),
            ("1", "0\u{1f}1", "21bc6b885c75cf965655d4a5159f652de9bcb10885db11345076b672c285ec7b"),
        ] {
            assert_eq!(hash(endpoint, id), digest, "{endpoint} {id:?}");
        }
    }

    /// Case A18: names chosen so that plain concatenation would collide.
    #[test]
    fn endpoints_never_share_a_key() {
        assert_ne!(hash("ab", "c"), hash("a", "bc"));
        assert_ne!(hash("Orders", "1"), hash("orders", "1"));
    }

    #[test]
    fn usable_ids() {
        let id = |text: String| MessageId::from(text);
        assert_eq!(usable(None), Err(Unusable::Missing));
        assert_eq!(usable(Some(&id(" \t".into()))), Err(Unusable::Blank));
        assert!(usable(Some(&id("x".repeat(512)))).is_ok());
        assert_eq!(usable(Some(&id("x".repeat(513)))), Err(Unusable::TooLong(513)));
        assert!(usable(Some(&id("😀".repeat(256)))).is_ok(), "a character outside the basic plane counts two");
        assert_eq!(usable(Some(&id("😀".repeat(257)))), Err(Unusable::TooLong(514)));
    }

    #[test]
    fn derived_ids_are_stable_and_apart() {
        let endpoint = EndpointName::from("billing");
        assert_eq!(outgoing_id(&endpoint, "m1", "payment", 0), outgoing_id(&endpoint, "m1", "payment", 0));
        assert_ne!(outgoing_id(&endpoint, "m1", "payment", 0), outgoing_id(&endpoint, "m1", "payment", 1));
        assert_ne!(outgoing_id(&endpoint, "m", "1payment", 0), outgoing_id(&endpoint, "m1", "payment", 0));
        assert_ne!(retry_id(&endpoint, "m1", 1), handoff_expiry_id(&endpoint, "m1", 1));
    }
}
