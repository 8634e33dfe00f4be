//! Messages that a store has kept after they left their queue.

use sprag_core::{ids::SequenceNumber, message::Message, time::Timestamp};
use sprag_transport::{Part, Peeked};

/// Presents a kept message as if it had just arrived in its queue. It has no sequence number.
pub fn as_first_delivery(message: Message, enqueued_at: Timestamp) -> Peeked {
    Peeked {
        sequence: SequenceNumber(0),
        part: Part::Active,
        enqueued_at,
        delivery_count: 1,
        parked_as: None,
        moved_at: None,
        dead_letter_reason: None,
        dead_letter_description: None,
        id_assigned: false,
        message,
    }
}
