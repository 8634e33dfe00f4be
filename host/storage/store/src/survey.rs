//! The counts that `sprag upgrade` reads from a store of an earlier release.

use std::collections::BTreeMap;

use sprag_core::{
    format::{self, FormatConfig},
    ids::{Digest, EventType, HandlerName},
    message::MessageType,
    outcome::Outcome,
    workflow::CANCEL_TYPE,
};

use crate::codec;

/// The number of an endpoint's events that agree in the other fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventCount {
    /// `None` if no handler has run.
    pub handler: Option<HandlerName>,
    pub digest: Option<Digest>,
    pub event_type: EventType,
    pub outcome: Outcome,
    pub count: u64,
}

/// Counts the stored messages that would start a handler.
#[derive(Debug, Clone, Default)]
pub struct QueuedTypes {
    formats: FormatConfig,
    /// The key has a message's aliases, most specific first.
    pub counts: BTreeMap<Vec<EventType>, u64>,
}

impl QueuedTypes {
    pub fn new(formats: FormatConfig) -> Self {
        Self { formats, counts: BTreeMap::new() }
    }

    /// Ignores a row that cannot be decoded, because a host dead-letters it without a handler.
    pub fn add(&mut self, header: &[u8], body: &[u8]) {
        let Ok(message) = codec::decode(header, body, None) else { return };
        if message.message_type() != MessageType::Event || message.is_for_workflow() {
            return;
        }
        let mut aliases = format::decode(&message, &self.formats).event_types;
        if aliases.is_empty() {
            aliases.push(message.event_type());
        }
        if aliases[0].as_str() != CANCEL_TYPE {
            *self.counts.entry(aliases).or_default() += 1;
        }
    }
}
