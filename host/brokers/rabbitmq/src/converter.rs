//! Converts a source's deliveries into the messages that the engine stores.

use std::sync::{Arc, Once, OnceLock};

use lapin::message::Delivery;
use sprag_engine::{Inbound, Rejection};
use tracing::warn;

use crate::{SourceOptions, consumer::SizedDelivery, frames, mapping, oversized};

/// Outlives the source's connections, so that it warns about mixed priorities only once.
pub(crate) struct DeliveryConverter {
    options: Arc<SourceOptions>,
    first_priority: OnceLock<u8>,
    priority_warning: Once,
}

impl DeliveryConverter {
    pub(crate) fn new(options: Arc<SourceOptions>) -> Self {
        Self { options, first_priority: OnceLock::new(), priority_warning: Once::new() }
    }

    /// The message that blocks the session of an oversized delivery. `None` if its session is unknown.
    pub(crate) fn placeholder(&self, SizedDelivery { delivery, size }: &SizedDelivery) -> Option<Inbound> {
        let SourceOptions { session_from, formats, max_message_size, .. } = &*self.options;
        let session_from = Some(session_from.as_ref()?);
        let (exchange, routing_key) = (delivery.exchange.as_str(), delivery.routing_key.as_str());
        let read = |body| {
            let inbound = mapping::inbound(exchange, routing_key, &delivery.properties, body, session_from, formats);
            Some(inbound.message).filter(|message| message.session_id.is_some())
        };
        // The body is copied only if the headers do not name the session.
        let message = read(Vec::new()).or_else(|| read(delivery.data.clone()))?;
        let rejection = oversized::rejection(*size, &self.options, "its dead letter says where it is");
        Some(sprag_connector::placeholder(&message, &rejection, *max_message_size))
    }

    pub(crate) fn convert(&self, Delivery { exchange, routing_key, properties, data, .. }: Delivery) -> Inbound {
        let SourceOptions { session_from, formats, .. } = &*self.options;
        let priority = properties.priority().unwrap_or(0);
        if session_from.is_some() && *self.first_priority.get_or_init(|| priority) != priority {
            self.priority_warning.call_once(|| {
                let advice = "RabbitMQ can reorder a session unless all its messages have the same priority";
                warn!(queue = self.options.queue, "the queue has messages with different priorities; {advice}");
            });
        }
        let mut inbound = mapping::inbound(
            exchange.as_str(),
            routing_key.as_str(),
            &properties,
            data,
            session_from.as_ref(),
            formats,
        );
        if properties.headers().as_ref().is_some_and(|headers| headers.contains_key(frames::UNREADABLE)) {
            let description = format!(
                "cannot parse the AMQP properties; ids and header names must be UTF-8. Their bytes are in `{}`",
                frames::UNREADABLE
            );
            inbound.rejection = Some(Rejection { reason: "UnreadableProperties".to_owned(), description });
        }
        inbound
    }
}
