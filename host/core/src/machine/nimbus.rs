//! The identity of an event on NimBus's topology (P44).
//!
//! NimBus derives a message id from the payload, and gives each publication its own `EventId`. So the message id is
//! only the inbox's key there, and the event id identifies the event's decisions, outcome and copies.

use super::{Answer, Arrival, without_suffix};
use crate::{
    identity,
    ids::MessageId,
    message::{MessageType, property, uuid_of},
    outcome::Outcome,
};

impl Arrival {
    /// Whether other events may have the same source id. An event and its control messages agree on this.
    pub fn may_share_source_id(&self) -> bool {
        self.on_nimbus_topology && self.source_id().is_none_or(|id| id.as_str() != self.producer_id.as_str())
    }

    /// The key of the decision on this delivery (P1).
    pub fn decision_id(&self) -> Option<MessageId> {
        if self.kind == MessageType::Event && self.may_share_source_id() {
            return Some(identity::decision_id(&self.event_id));
        }
        self.message_id.clone()
    }

    /// The source id to query the store for, unless it is also the [decision id](Self::decision_id).
    pub fn queried_source_id(&self) -> Option<&MessageId> {
        if self.may_share_source_id() { self.source_id() } else { self.stands_for.as_ref() }
    }

    /// What the ids of the event's outgoing messages, retries and deadlines are derived from (P30).
    pub fn id_source(&self) -> String {
        self.id_source_of(self.source_text())
    }

    pub(super) fn id_source_of(&self, source: &str) -> String {
        if self.may_share_source_id() { identity::shared_source(source, &self.event_id) } else { source.to_owned() }
    }

    /// Corrects the store's answer to a query for the [decision id](Self::decision_id) and the source id. A final
    /// source id may be another event's, so it counts only for an event that has run and may have been reopened.
    pub fn own_answer(&self, answer: Answer) -> Answer {
        if !self.may_share_source_id() {
            return answer;
        }
        let is_final = answer.outcome.as_ref().is_some_and(|stored| match stored.outcome {
            Outcome::Completed | Outcome::Skipped | Outcome::DeadLettered => true,
            Outcome::Unsupported => false,
            _ => answer.is_final && stored.attempts > 0,
        });
        Answer {
            own_recorded: answer.own_recorded || self.kind == MessageType::Event && answer.source_recorded,
            is_final,
            ..answer
        }
    }

    /// Whether the event id alone shows which row is this message's. NimBus parks a copy under a new message id, and a
    /// resubmission of a skipped event changes the row's source id.
    pub(super) fn is_known_by_event_id(&self) -> bool {
        let has = |name| self.message.property(name).is_some();
        let is_unique = uuid_of(self.producer_id.as_str()).is_some() || has(property::DEFERRAL_SEQUENCE);
        self.on_nimbus_topology && self.was_seen() && has(property::EVENT_ID) && is_unique
    }

    /// Whether the producer gave this message and the tracked event the same id.
    pub fn has_producer_id_of(&self, tracked: &str) -> bool {
        self.producer_id.as_str() == without_suffix(tracked).unwrap_or(tracked)
    }
}
