//! A message of the engine, as a receiver gets it.

use std::ops::Range;

use sprag_amqp::{
    message::{self as wire, Header},
    value::{Map, Value as Wire},
};
use sprag_core::{message::Rare, time::Timestamp};
use sprag_embedded::client::{ClientMessage, MessageState};
use sprag_messages::annotations;

/// .NET's `DateTime.MaxValue`. Its SDK cannot decode a later time.
const MAX_EXPIRY: Timestamp = Timestamp(253_402_300_799_999);

/// How a receiver comes to have a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handed {
    /// With the right to settle it, under this name.
    Locked([u8; 16]),
    /// Gone from the entity.
    Deleted,
    /// Only looked at.
    Shown,
}

/// Writes a message. Strict mode omits the fields that Azure omits.
pub(crate) fn write(out: &mut Vec<u8>, delivery: &ClientMessage, handed: Handed, is_strict: bool) {
    let message = &*delivery.message;
    let none = Rare::default();
    let rare = message.rare.as_deref().unwrap_or(&none);
    let lifetime = lifetime(delivery);
    let ttl = lifetime.as_ref().map(|lifetime| lifetime.end.since(lifetime.start)).or(message.time_to_live);
    let header = Header {
        durable: rare.durable.unwrap_or_default(),
        priority: rare.priority.unwrap_or(Header::default().priority),
        ttl: ttl.map(|ttl| u32::try_from(ttl.as_millis()).unwrap_or(u32::MAX)),
        first_acquirer: false,
        // Earlier deliveries that have failed, without this one.
        delivery_count: match handed {
            Handed::Shown => delivery.delivery_count,
            _ => delivery.delivery_count.saturating_sub(1),
        },
    };
    let mut delivery_annotations = sprag_messages::sent_delivery_annotations(message);
    if let Handed::Locked(lock) = handed {
        delivery_annotations.set(annotations::LOCK_TOKEN, Wire::Uuid(lock));
    }
    let mut annotations = message_annotations(delivery, rare, handed);
    if is_strict {
        if handed != Handed::Shown && delivery.state == MessageState::Active {
            annotations.remove(annotations::MESSAGE_STATE.as_str());
        }
        if handed != Handed::Shown && delivery.enqueue_sequence == delivery.sequence {
            annotations.remove(annotations::ENQUEUE_SEQUENCE_NUMBER.as_str());
        }
        header.write_without_defaults(out);
        wire::write_delivery_annotations(out, &delivery_annotations);
        wire::write(out, None, &Map::new(), &annotations, &[]);
    } else {
        wire::write(out, Some(&header), &delivery_annotations, &annotations, &[]);
    }
    sprag_messages::write_bare_with_lifetime(out, message, lifetime);
}

/// From when the message was or will be enqueued until it expires. Like Azure, the broker sends these as the creation
/// and expiry times, whose difference .NET prefers to the header's `ttl`.
fn lifetime(delivery: &ClientMessage) -> Option<Range<Timestamp>> {
    let due = delivery.message.scheduled_for.filter(|_| delivery.state == MessageState::Scheduled);
    let start = due.unwrap_or(delivery.enqueued_at).max(delivery.enqueued_at);
    Some(start..delivery.expires_at?.min(MAX_EXPIRY))
}

fn message_annotations(delivery: &ClientMessage, rare: &Rare, handed: Handed) -> Map {
    let mut map = sprag_messages::sent_annotations(&delivery.message);
    map.set(annotations::SEQUENCE_NUMBER, Wire::Long(delivery.sequence.0));
    map.set(annotations::ENQUEUE_SEQUENCE_NUMBER, Wire::Long(delivery.enqueue_sequence.0));
    map.set(annotations::ENQUEUED_TIME, Wire::Timestamp(delivery.enqueued_at.0));
    map.set(
        annotations::MESSAGE_STATE,
        Wire::Int(match delivery.state {
            MessageState::Active => 0,
            MessageState::Deferred => 1,
            MessageState::Scheduled => 2,
        }),
    );
    if let (Some(lock), Handed::Locked(_)) = (delivery.lock, handed) {
        map.set(annotations::LOCKED_UNTIL, Wire::Timestamp(lock.until.0));
    } else if handed == Handed::Shown && delivery.state == MessageState::Deferred {
        // Azure includes the annotation here. The engine keeps no past locks, so any time in the past has to do.
        map.set(annotations::LOCKED_UNTIL, Wire::Timestamp(delivery.enqueued_at.0));
    }
    if delivery.id_assigned {
        map.set(annotations::ASSIGNED_ID, Wire::Bool(true));
    }
    if let Some(source) = &rare.dead_letter_source {
        map.set(annotations::DEAD_LETTER_SOURCE, Wire::String(source.as_str().to_owned()));
    }
    map
}
