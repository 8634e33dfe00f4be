//! NimBus's routing keys, which select the consumers of an event by a field of its payload.
//!
//! The broker's rules are not enough: while a key moves, its events reach both owners. So a consumer checks each key
//! itself. The reasons for a rejection are those of NimBus's `RoutingKeyGuardContextHandler`.

use std::sync::{Arc, Once};

use sprag_core::{
    format::{self, Decoded, Format, FormatConfig, Selector, nimbus::ROUTING_KEY},
    ids::{EndpointName, EventType},
    machine::Arrival,
    message::{Body, Message, MessageType, Value},
    run::End,
};
use tracing::warn;

const REASON_PREFIX: &str = "Permanent failure: RoutingKeyRejectedException: ";

/// The routing key of some event types.
#[derive(Debug, Clone)]
pub struct RoutingKey {
    pub types: Vec<EventType>,
    /// A JSON path into the payload. `None`: only the `RoutingKey` property has the key.
    pub from: Option<Selector>,
    /// `None` accepts every key, and events without one.
    pub accept: Option<Vec<String>>,
}

/// The routing keys of an endpoint on NimBus's topology.
#[derive(Debug, Clone)]
pub struct RoutingKeys {
    declared: Vec<RoutingKey>,
    warning: Arc<Once>,
}

impl RoutingKeys {
    pub fn new(declared: Vec<RoutingKey>) -> Self {
        Self { declared, warning: Arc::new(Once::new()) }
    }

    fn find(&self, event_type: &EventType) -> Option<&RoutingKey> {
        self.declared.iter().find(|key| key.types.contains(event_type))
    }

    /// Sets a published message's property from its payload. Consumers would reject any other value.
    pub(crate) fn set_property(&self, message: &mut Message) {
        let Some(path) = self.find(&message.event_type()).and_then(|key| key.from.as_ref()) else { return };
        // Rules ignore the case of property names.
        message.properties.retain(|name, _| !name.eq_ignore_ascii_case(ROUTING_KEY));
        if let Some(key) = payload_key(path, message, &format::decode(message, &FormatConfig::default())) {
            message.set_property(ROUTING_KEY, Value::string(key));
        }
    }

    /// The result that replaces the run of an event with a foreign key.
    pub(crate) fn reject(&self, endpoint: &EndpointName, arrival: &Arrival) -> Option<End> {
        if arrival.message.is_direct() {
            return None;
        }
        let property = arrival.message.property(ROUTING_KEY).and_then(format::scalar_text);
        let property = property.filter(|key| !key.is_empty());
        let mut types = std::iter::once(&arrival.event_type).chain(&arrival.decoded.event_types);
        let Some(declared) = types.find_map(|name| self.find(name)) else {
            if property.is_some() {
                self.warning.call_once(|| {
                    warn!(
                        %endpoint, event_type = %arrival.event_type,
                        "an event's routing key is not checked; add its type to the endpoint's `routing_keys`"
                    );
                });
            }
            return None;
        };
        let text = declared.violation(endpoint, arrival, property)?;
        Some(End::DeadLetter { reason: format!("{REASON_PREFIX}{text}"), text })
    }
}

impl RoutingKey {
    fn violation(&self, endpoint: &EndpointName, arrival: &Arrival, property: Option<String>) -> Option<String> {
        let key = match &self.from {
            Some(path) => payload_key(path, &arrival.message, &arrival.decoded),
            None => Some(property.clone()?),
        };
        // A resubmission keeps the property, although an operator may have corrected the payload.
        if arrival.kind == MessageType::Event
            && let Some(property) = property.filter(|property| Some(property) != key.as_ref())
        {
            return Some(format!(
                "The message's RoutingKey property '{property}' does not match the routing key '{}' in the {} payload \
                 received by endpoint {endpoint}.",
                key.as_deref().unwrap_or("<none>"),
                arrival.event_type
            ));
        }
        let accepted = self.accept.as_ref()?;
        let subject = match key {
            Some(key) if accepted.contains(&key) => return None,
            Some(key) => format!("Routing key '{key}'"),
            None => "No routing key".to_owned(),
        };
        Some(format!("{subject} is not accepted by endpoint {endpoint} (accepts: {}).", accepted.join(", ")))
    }
}

/// Whether [`RoutingKeys::reject`] gave this result.
pub(crate) fn is_rejection(end: &End) -> bool {
    matches!(end, End::DeadLetter { reason, .. } if reason.starts_with(REASON_PREFIX))
}

/// Ignores the envelope, which may have a member of the same name. An unreadable payload has no key.
fn payload_key(path: &Selector, message: &Message, decoded: &Decoded) -> Option<String> {
    let body = decoded.payload.clone().map_or_else(|| message.body.clone(), Body::Data);
    let plain = FormatConfig { format: Some(Format::Plain), ..FormatConfig::default() };
    path.find(&Message { body, ..Message::default() }, &plain).ok()
}
