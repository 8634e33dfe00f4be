//! The identity of an event on NimBus's topology (P44).
//!
//! NimBus derives a message id from the payload, and gives each publication its own `EventId`. So the message id is
//! only the inbox's key there, and the event id identifies the event's decisions, outcome and copies.

use std::sync::Arc;

use super::{Answer, Arrival, build, without_suffix};
use crate::{
    effect::HistoryLine,
    format, identity,
    ids::MessageId,
    message::{MessageType, Origin, Value, property, uuid_of},
    outcome::Outcome,
    session_state::SessionState,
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
    ///
    /// A dead letter that is sent again runs, as in NimBus. A redelivery finds its decision instead, or the worker
    /// recognises it by its enqueue time.
    pub fn own_answer(&self, answer: Answer) -> Answer {
        if !self.on_nimbus_topology {
            return answer;
        }
        let is_event = self.kind == MessageType::Event;
        let is_shared = self.may_share_source_id();
        let is_final = match answer.outcome.as_ref().map(|stored| (stored.outcome, stored.attempts)) {
            // Parking such a message makes its event deferred. Any other parked copy is older than the dead letter.
            Some((Outcome::DeadLettered, _)) if is_event && self.origin == Origin::Main => answer.decision.is_some(),
            Some((Outcome::Deferred, 0)) if is_event => false,
            _ if !is_shared => answer.is_final,
            Some((Outcome::Completed | Outcome::Skipped | Outcome::DeadLettered, _)) => true,
            None | Some((Outcome::Unsupported, _)) => false,
            Some((_, attempts)) => answer.is_final && attempts > 0,
        };
        let own_recorded = answer.own_recorded || is_shared && is_event && answer.source_recorded;
        Answer { own_recorded, is_final, ..answer }
    }

    /// Whether this may be the dead letter of a retry or a resubmission. Its event is deferred without an attempt if a
    /// crash has interrupted its parking.
    pub fn may_be_sent_again(&self, answer: &Answer) -> bool {
        let runs_event = matches!(self.kind, MessageType::Retry | MessageType::Resubmission);
        let stored = answer.outcome.as_ref().map(|stored| (stored.outcome, stored.attempts));
        self.on_nimbus_topology
            && self.origin == Origin::Main
            && runs_event
            && !self.requests_next_try()
            && answer.decision.is_none()
            && !answer.is_recorded()
            && matches!(stored, Some((Outcome::DeadLettered, _) | (Outcome::Deferred, 0)))
    }

    /// Whether the event's history has a dead letter with this message's id, and none since the message was enqueued.
    /// The id excludes an outdated retry, and the time excludes a retry that was scheduled twice.
    pub fn follows_own_dead_letter(&self, history: &[HistoryLine]) -> bool {
        let dead_letters = || history.iter().filter(|line| line.outcome == Some(Outcome::DeadLettered));
        dead_letters().any(|line| line.message_id == self.message_id)
            && dead_letters().all(|line| line.at < self.enqueued_at)
    }

    /// The event that this retry or resubmission carries.
    pub(super) fn to_event(&self) -> Self {
        let mut message = build::plain(self);
        if message.property(property::MESSAGE_TYPE).is_none() {
            message.set_property(property::MESSAGE_TYPE, Value::string(MessageType::Event.name()));
        }
        Self {
            kind: MessageType::Event,
            wire_id: message.message_id.clone(),
            message_id: message.message_id.clone(),
            stands_for: None,
            follows: 0,
            action: None,
            message: Arc::new(message),
            ..self.clone()
        }
    }

    /// Whether NimBus's drain has moved this message from `Deferred` back to the endpoint's subscription.
    pub fn is_nimbus_replay(&self) -> bool {
        let is_new_event = self.kind == MessageType::Event && self.origin == Origin::Main;
        self.on_nimbus_topology && is_new_event && format::nimbus::is_replay(&self.message)
    }

    /// The number under which this delivery is parked. A replay is older than the messages that NimBus has left parked,
    /// so it gets the lowest number; a drain orders equal numbers by arrival. Under a block that NimBus has written,
    /// which has no attempt, NimBus may already have parked earlier replays again, so the replay goes last.
    pub(super) fn next_parking_number(&self, state: &SessionState) -> u32 {
        let is_blocked_by_nimbus = state.block.as_ref().is_some_and(|block| block.attempt == 0);
        if !is_blocked_by_nimbus && self.is_nimbus_replay() { 0 } else { state.next_sequence }
    }

    /// Whether the event id alone shows which row is this message's. NimBus parks and replays a copy under new message
    /// ids, and a resubmission of a skipped event changes the row's source id.
    pub(super) fn is_known_by_event_id(&self) -> bool {
        let has = |name| self.message.property(name).is_some();
        let is_unique = uuid_of(self.producer_id.as_str()).is_some() || has(property::DEFERRAL_SEQUENCE);
        let is_copy = self.was_seen() && is_unique || self.is_nimbus_replay();
        self.on_nimbus_topology && has(property::EVENT_ID) && is_copy
    }

    /// Whether the producer gave this message and the tracked event the same id.
    pub fn has_producer_id_of(&self, tracked: &str) -> bool {
        self.producer_id.as_str() == without_suffix(tracked).unwrap_or(tracked)
    }
}
