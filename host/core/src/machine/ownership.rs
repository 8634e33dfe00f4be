//! Which message an event id belongs to.
//!
//! Producers choose event ids, and two different messages can carry the same one. The first message keeps the id. Each
//! later one is tracked as `<id>~<16 hex digits>`, so that it has its own outcome, history and kept body.

use super::{Answer, Arrival, suffix::with_suffix};
use crate::{
    format::Format,
    ids::EventId,
    message::{Origin, uuid_of},
    session_state::Block,
};

/// Whose row the store has under a delivery's event id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    Free,
    Own,
    Other,
}

impl Answer {
    /// The inbox has the message, or it was skipped, discarded or dead-lettered.
    pub fn is_done(&self) -> bool {
        self.is_recorded() || self.is_final
    }
}

impl Arrival {
    pub fn ownership(&self, answer: &Answer) -> Ownership {
        match answer.owner.as_ref().filter(|owner| owner.source_id.is_some()) {
            Some(owner) if owner.session == self.session && self.is_known_by_event_id() => Ownership::Own,
            Some(owner) if owner.source_id.as_ref() != self.source_id() => Ownership::Other,
            // One message id can be unresolved in two sessions, and an operator needs a row to free each of them.
            Some(owner) if owner.session == self.session => Ownership::Own,
            Some(_) if answer.is_done() && self.origin == Origin::Main => Ownership::Own,
            Some(_) => Ownership::Other,
            None if answer.outcome.is_none() => Ownership::Free,
            // An old event has no source id if its message had no id.
            None if self.unusable.is_some() && self.was_seen() => Ownership::Own,
            None => Ownership::Other,
        }
    }

    /// Whether an earlier delivery of this message may have left a row.
    pub fn was_seen(&self) -> bool {
        self.repeated || self.origin == Origin::Parked
    }

    /// Whether this is another copy of the message that blocks the session. NimBus identifies an event by its UUID.
    pub fn is_copy_of(&self, block: &Block) -> bool {
        let same_uuid =
            || uuid_of(self.producer_id.as_str()).is_some_and(|id| Some(id) == uuid_of(block.event_id.as_str()));
        let is_from_nimbus = self.on_nimbus_topology || self.decoded.format == Format::NimBus;
        let is_other_event = self.may_share_source_id() && !self.has_producer_id_of(block.event_id.as_str());
        block.source_id.is_some() && block.source_id.as_ref() == self.source_id() && !is_other_event
            || is_from_nimbus && self.unsigned_control.is_none() && same_uuid()
    }

    /// The delivery under the next event id to try. Every copy of a message tries the same ids in the same order.
    #[must_use]
    pub fn renamed(&self) -> Self {
        let source = self.source_id().map_or("", |id| id.as_str());
        let session = self.session.as_ref().map_or("", |id| id.as_str());
        let event_id = with_suffix(self.producer_id.as_str(), &["event", self.event_id.as_str(), source, session]);
        Self { event_id: EventId::from(event_id), ..self.clone() }
    }
}
