//! Finishes the messages that a run has published, before they are committed.

use sprag_core::{
    format::{self, Decoded, PublishContext, PublishFormat, nimbus},
    ids::EntityName,
    limits::{self, Violation},
    machine::{self, Arrival},
    message::{Message, Value, property},
    outcome::{Failure, kind},
    run::{Outgoing, UnitOfWork},
};
use sprag_store::codec;

use crate::{config::EndpointConfig, endpoint::Endpoint};

/// Counts the hop, applies the endpoint's `publish_format`, and checks the result against the broker's limits.
pub(crate) fn prepare(endpoint: &Endpoint, arrival: &Arrival, unit: &mut UnitOfWork) -> Result<(), Failure> {
    let formats = &endpoint.config.formats;
    let start = unit.workflow.as_ref().and_then(|report| report.start.as_ref());
    let start = start.filter(|_| unit.outgoing.iter().any(|outgoing| !outgoing.message.is_direct()));
    let decoded_start = start.map(|start| format::decode(start, formats));
    let cause = Cause {
        message: start.unwrap_or(&arrival.message),
        decoded: decoded_start.as_ref().unwrap_or(&arrival.decoded),
    };
    for outgoing in &mut unit.outgoing {
        // Messages caused by a notification are marked, so that they cause no further notifications.
        if let Some(hook) = arrival.message.property(property::SIGNAL) {
            outgoing.message.set_property(property::SIGNAL, hook.clone());
        }
        // A workflow has counted the hops of its own messages, and has checked the size of its calls.
        if outgoing.message.is_for_workflow() {
            continue;
        }
        let payload_size = outgoing.message.body.len();
        // A timer returns to this endpoint as it is, and the runtime has counted its hop.
        if !outgoing.message.is_timer() {
            outgoing.message.set_property(property::HOP_COUNT, Value::Long(machine::next_hop(arrival)?));
            encode(endpoint, &cause, outgoing).map_err(|why| Failure::new(kind::COMPONENT_ERROR, why))?;
        }
        check_limits(&endpoint.config, outgoing, payload_size)?;
    }
    Ok(())
}

/// The message that an envelope names as its cause.
struct Cause<'a> {
    message: &'a Message,
    decoded: &'a Decoded,
}

fn encode(endpoint: &Endpoint, cause: &Cause<'_>, Outgoing { entity, message }: &mut Outgoing) -> Result<(), String> {
    let config = &endpoint.config;
    let Cause { message: cause, decoded: decoded_cause } = *cause;
    let mut format = config.formats.publish_format;
    if config.nimbus.topic.as_ref() == Some(entity) {
        match format {
            PublishFormat::Plain if nimbus::can_wrap(message) => format = PublishFormat::NimBus,
            PublishFormat::CloudEvents | PublishFormat::CloudEventsBinary => {
                nimbus::address(message, &config.name, cause)
            }
            _ => {}
        }
    }
    let context = PublishContext { endpoint: &config.name, entity, now: endpoint.now(), cause, decoded_cause };
    format::encode(message, format, &context)
}

fn check_limits(config: &EndpointConfig, outgoing: &Outgoing, payload_size: usize) -> Result<(), Failure> {
    let (Outgoing { entity, message }, limit) = (outgoing, config.max_body);
    let size = message.body.len();
    if size > payload_size.max(limit) {
        let text = format!("the message to {entity} has {size} bytes with its envelope; the limit is {limit}");
        return Err(Failure::new(kind::OUTPUT_LIMIT, text));
    }
    let checked = config.destinations.check_message(message);
    checked.and_then(|()| config.check_size(entity, message).map_err(Violation::TooLarge)).map_err(|violation| {
        let kind = if matches!(violation, Violation::TooLarge(_)) { kind::OUTPUT_LIMIT } else { kind::COMPONENT_ERROR };
        Failure::new(kind, format!("cannot publish to {entity}: {violation}"))
    })
}

impl EndpointConfig {
    /// Checks a new message, with its headers, against the entity's `max_message_size`. The engines exempt imports,
    /// resubmissions and timers from that limit, and leave a published message that exceeds it in the outbox.
    pub fn check_size(&self, entity: &EntityName, message: &Message) -> Result<(), String> {
        let (header, body) = codec::encode(message).map_err(|error| error.to_string())?;
        limits::check_metadata(header.len())?;
        let size = (header.len() + body.len()) as u64;
        match self.transport.max_message_size(entity) {
            Some(limit) if size > limit => {
                Err(format!("the message has {size} bytes with its headers; `max_message_size` of {entity} is {limit}"))
            }
            _ => Ok(()),
        }
    }
}
