//! Keeps the ids of webhooks and schedules apart from those of all other senders.
//!
//! These ids are predictable, and a message that used one first would turn the real one into a duplicate. So the inbox,
//! the event history and the duplicate window know any other message with such an id by a [suffixed](suffixed) form.
//! Webhooks and schedules keep their ids, so the records of earlier releases still match them.
//!
//! A message belongs to a webhook or a schedule if it has that header and no sender wrote it. Each path by which a
//! producer's message enters an engine calls [`mark_unverified`]. A signature would not do, because messages that an
//! earlier release has queued have none.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    format::ingress,
    identity::{self, MAX_MESSAGE_ID},
    ids::MessageId,
    machine::with_suffix,
    message::{Message, Value, property},
};

/// Marks a message whose sender has set the header of a webhook or a schedule.
pub const UNVERIFIED: &str = "SpragUnverified";

/// The id prefixes of the webhooks and schedules whose messages can reach one entity.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReservedIds(Arc<[String]>);

impl FromIterator<String> for ReservedIds {
    fn from_iter<I: IntoIterator<Item = String>>(prefixes: I) -> Self {
        Self(prefixes.into_iter().collect())
    }
}

impl ReservedIds {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The prefix of `id` that `message` has no right to, if there is one.
    pub fn foreign_prefix(&self, message: &Message, id: &str) -> Option<&str> {
        let prefix = self.0.iter().find(|prefix| id.starts_with(*prefix))?;
        (own_prefix(message).as_ref() != Some(prefix)).then_some(prefix.as_str())
    }

    /// The id by which duplicates of `message` are detected, if that cannot be `id`.
    pub fn substitute(&self, message: &Message, id: &MessageId) -> Option<MessageId> {
        self.foreign_prefix(message, id.as_str())?;
        let substitute = suffixed(id.as_str());
        if identity::utf16_len(&substitute) > MAX_MESSAGE_ID {
            return Some(identity::derived(&["sender", id.as_str()]));
        }
        Some(substitute.into())
    }
}

pub fn ingress_prefix(name: &str) -> String {
    format!("{name}:")
}

pub fn schedule_prefix(name: &str) -> String {
    format!("{name}@")
}

/// The id in the senders' own space. It has the form that tells apart other events with the same id.
pub fn suffixed(id: &str) -> String {
    with_suffix(id, &["sender", id])
}

/// Keeps a producer's message from passing as a webhook's or a schedule's. Its headers stay as they are.
pub fn mark_unverified(message: &mut Message) {
    if message.property(ingress::PROPERTY).is_some() || message.property(property::SCHEDULE).is_some() {
        message.set_property(UNVERIFIED, Value::Bool(true));
    }
}

/// The prefix of the webhook or schedule that created the message.
fn own_prefix(message: &Message) -> Option<String> {
    // The other two mark published messages and calls.
    if [UNVERIFIED, property::HOP_COUNT, property::CALL].iter().any(|name| message.property(name).is_some()) {
        return None;
    }
    match message.text_property(ingress::PROPERTY) {
        Some(name) => Some(ingress_prefix(name)),
        None => message.text_property(property::SCHEDULE).map(schedule_prefix),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_owner_keeps_a_reserved_id() {
        let reserved = ReservedIds::from_iter([ingress_prefix("pay"), ingress_prefix("git"), schedule_prefix("pay")]);
        for (headers, id, is_kept) in [
            (&[ingress::PROPERTY][..], "pay:1", true),
            (&[property::SCHEDULE], "pay@1", true),
            (&[], "payment:1", true),
            (&[], "pay:1", false),
            (&[ingress::PROPERTY], "git:1", false),
            (&[ingress::PROPERTY], "pay@1", false),
            (&[property::SCHEDULE], "pay:1", false),
            (&[ingress::PROPERTY, UNVERIFIED], "pay:1", false),
            (&[ingress::PROPERTY, property::HOP_COUNT], "pay:1", false),
            (&[property::SCHEDULE, property::CALL], "pay@1", false),
        ] {
            let mut message = Message::default();
            headers.iter().for_each(|name| message.set_property(name, Value::string("pay")));
            assert_eq!(reserved.substitute(&message, &id.into()).is_none(), is_kept, "{headers:?} {id}");
        }
    }

    #[test]
    fn the_inbox_can_record_the_substitute_of_a_long_id() {
        let id = MessageId::from(format!("pay:{}", "x".repeat(MAX_MESSAGE_ID - 4)));
        let substitute = ReservedIds::from_iter([ingress_prefix("pay")]).substitute(&Message::default(), &id);
        assert!(identity::usable(substitute.as_ref()).is_ok_and(|substitute| *substitute != id));
    }
}
