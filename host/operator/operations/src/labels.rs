//! The event id and type under which a queued message is listed.

use std::time::Duration;

use sprag_core::{
    format::{self, FormatConfig},
    ids::{EntityName, EventId, EventType},
    seal::Seal,
};
use sprag_transport::{Part, Peeked};
use sprag_worker::{config::EndpointConfig, dead_letters};

const STORE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Label {
    pub(super) event_id: EventId,
    pub(super) event_type: EventType,
}

/// Labels the messages of one entity.
pub(super) struct Labeller<'a> {
    seal: &'a Seal,
    entity: &'a EntityName,
    endpoint: Option<&'a EndpointConfig>,
    store_failed: bool,
}

impl<'a> Labeller<'a> {
    pub(super) fn new(seal: &'a Seal, entity: &'a EntityName, endpoint: Option<&'a EndpointConfig>) -> Self {
        Self { seal, entity, endpoint, store_failed: false }
    }

    /// Whether the message has this type under any of its names, such as a .NET type without its assembly.
    pub(super) fn has_type(&self, peeked: &Peeked, wanted: &EventType) -> bool {
        let names = match self.endpoint {
            Some(endpoint) => dead_letters::read(endpoint, self.seal, peeked).decoded.event_types.clone(),
            None => format::decode(&peeked.message, &FormatConfig::default()).event_types,
        };
        names.contains(wanted) || peeked.message.event_type() == *wanted
    }

    pub(super) async fn label(&mut self, peeked: &Peeked) -> Label {
        let Some(endpoint) = self.endpoint else {
            let decoded = format::decode(&peeked.message, &FormatConfig::default());
            let position = || format!("{}#{}", self.entity, peeked.sequence).into();
            return Label {
                event_id: decoded.event_id.unwrap_or_else(|| peeked.message.event_id(position)),
                event_type: decoded.event_types.into_iter().next().unwrap_or_else(|| peeked.message.event_type()),
            };
        };
        let seal = self.seal;
        // A delivered message whose event id was taken is tracked under a suffixed id, which only the store knows.
        if matches!(peeked.part, Part::Parked | Part::DeadLetters) && !self.store_failed {
            let error = match tokio::time::timeout(STORE_TIMEOUT, dead_letters::identify(endpoint, seal, peeked)).await
            {
                Ok(Ok(arrival)) => return Label { event_id: arrival.event_id, event_type: arrival.event_type },
                Ok(Err(error)) => error.to_string(),
                Err(elapsed) => elapsed.to_string(),
            };
            tracing::warn!(endpoint = %endpoint.name, error, "store unavailable; listing the producers' event ids");
            self.store_failed = true;
        }
        let arrival = dead_letters::read(endpoint, seal, peeked);
        Label { event_id: arrival.event_id, event_type: arrival.event_type }
    }
}
