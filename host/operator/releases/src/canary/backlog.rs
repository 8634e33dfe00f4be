//! Collects stranded messages on the worker's path, for [`stranded`](super::stranded) to count later.

use parking_lot::Mutex;
use sprag_core::{
    ids::{EndpointName, EventId, MessageId},
    machine::Arrival,
    message::{MessageType, property},
};

/// More stranded messages than this cannot wait for their lookup. The others are logged as not counted.
const MAX_WAITING: usize = 10_000;

/// The stranded messages whose publishers have not been looked up yet.
#[derive(Default)]
pub(crate) struct StrandedBacklog(Mutex<StrandedBatch>);

#[derive(Default)]
pub(crate) struct StrandedBatch {
    pub(crate) messages: Vec<StrandedMessage>,
    pub(crate) dropped: u64,
}

pub(crate) struct StrandedMessage {
    pub(crate) endpoint: EndpointName,
    pub(crate) event: EventId,
    /// The id under which it was published. Unknown for a retry or a deadline.
    pub(crate) wire_id: Option<MessageId>,
}

impl StrandedBacklog {
    /// Ignores a message that no handler has published. An operator's resubmission was counted at its first failure.
    pub(crate) fn add(&self, endpoint: &EndpointName, arrival: &Arrival) {
        let is_published = arrival.message.property(property::HOP_COUNT).is_some();
        if !is_published
            || !matches!(arrival.kind, MessageType::Event | MessageType::Retry | MessageType::HandoffExpired)
        {
            return;
        }
        let wire_id = arrival.wire_id.clone().filter(|_| arrival.kind == MessageType::Event);
        let mut batch = self.0.lock();
        if batch.messages.len() < MAX_WAITING {
            let event = arrival.event_id.clone();
            batch.messages.push(StrandedMessage { endpoint: endpoint.clone(), event, wire_id });
        } else {
            batch.dropped += 1;
        }
    }

    pub(crate) fn take(&self) -> StrandedBatch {
        std::mem::take(&mut *self.0.lock())
    }
}
