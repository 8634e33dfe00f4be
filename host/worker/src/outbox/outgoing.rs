//! Finishes the messages that a run has published, before they are committed.

use sprag_core::{
    format::{self, Decoded, PublishContext, PublishFormat, nimbus},
    ids::EntityName,
    limits::{self, Violation},
    machine::{self, Arrival},
    message::{Message, Value, property},
    outcome::{Failure, kind},
    run::{Outgoing, UnitOfWork},
    time::Timestamp,
};
use sprag_store::codec;

use crate::{
    config::EndpointConfig,
    endpoint::Endpoint,
    nimbus::replies::{self, ReplyAddress},
    outbox::kafka_key,
};

/// Counts the hop, applies the endpoint's `publish_format`, and checks the result against the broker's limits.
pub(crate) fn prepare(endpoint: &Endpoint, arrival: &Arrival, unit: &mut UnitOfWork) -> Result<(), Failure> {
    // A workflow's turn has done this at the end of its step, so that the function can catch a refusal.
    if unit.workflow.is_some() || unit.outgoing.is_empty() {
        return Ok(());
    }
    let cause = Cause { message: &arrival.message, decoded: &arrival.decoded, now: endpoint.now() };
    prepare_messages(&endpoint.config, &cause, &mut unit.outgoing)
}

/// The message whose run has published, and which an envelope names as its cause.
pub(crate) struct Cause<'a> {
    pub(crate) message: &'a Message,
    pub(crate) decoded: &'a Decoded,
    /// When the run ended.
    pub(crate) now: Timestamp,
}

pub(crate) fn prepare_messages(
    config: &EndpointConfig,
    cause: &Cause<'_>,
    messages: &mut [Outgoing],
) -> Result<(), Failure> {
    for outgoing in messages {
        inherit_notification_mark(&mut outgoing.message, cause.message);
        let payload_size = outgoing.message.body.len();
        let name = outgoing.entity.clone();
        // A timer returns to this endpoint as it is, and the runtime has counted its hop.
        if !outgoing.message.is_timer() {
            mark_as_published(&mut outgoing.message, machine::next_hop(cause.message)?);
            address(config, cause, outgoing).map_err(|why| Failure::new(kind::COMPONENT_ERROR, why))?;
        }
        kafka_key::inherit(config, &name, &mut outgoing.message, cause.message);
        kafka_key::derive(config, &name, &mut outgoing.message, cause.message)
            .map_err(|why| Failure::new(kind::COMPONENT_ERROR, format!("cannot publish to {name}: {why}")))?;
        check_limits(config, &name, outgoing, payload_size)?;
    }
    Ok(())
}

/// A message with a hop count must repeat its type in the subject, or receivers take its properties for copies.
fn mark_as_published(message: &mut Message, hops: i64) {
    message.set_property(property::HOP_COUNT, Value::Long(hops));
    if message.subject.is_none() {
        message.subject = message.text_property(property::EVENT_TYPE_ID).map(Into::into);
    }
}

/// Messages caused by a notification are marked, so that they cause no further notifications.
pub(crate) fn inherit_notification_mark(message: &mut Message, cause: &Message) {
    if let Some(hook) = cause.property(property::SIGNAL) {
        message.set_property(property::SIGNAL, hook.clone());
    }
}

/// Resolves the destination, and encodes the message for it.
fn address(config: &EndpointConfig, cause: &Cause<'_>, outgoing: &mut Outgoing) -> Result<(), String> {
    let destination = config.destinations.resolve(&outgoing.entity)?;
    // Other programs on the broker do not know its prefix. An address that does not resolve is for them to interpret.
    if let Some(reply_to) = &mut outgoing.message.reply_to
        && let Ok(reply_queue) = config.destinations.resolve(&EntityName::new(reply_to.clone()))
        && reply_queue.prefix == destination.prefix
    {
        *reply_to = reply_queue.entity.as_str().into();
    }
    // The runtime puts a reply's queue into `to`. It stays there only if the destination does not name that queue.
    let is_reply = outgoing.message.to.is_some();
    outgoing.message.to.take_if(|queue| **queue == *outgoing.entity.as_str());
    outgoing.entity = destination.entity.clone();
    encode(config, cause, outgoing, is_reply)?;
    outgoing.entity = destination.stored_name();
    Ok(())
}

fn encode(config: &EndpointConfig, cause: &Cause<'_>, outgoing: &mut Outgoing, is_reply: bool) -> Result<(), String> {
    if let Some(address) = ReplyAddress::of(cause.message).filter(|address| address.matches(outgoing)) {
        address.format(&mut outgoing.message);
        return Ok(());
    }
    replies::check_request(config, &outgoing.message);
    if let Some(keys) = &config.nimbus.routing_keys {
        keys.set_property(&mut outgoing.message);
    }
    let Outgoing { entity, message } = outgoing;
    let Cause { message: cause, decoded: decoded_cause, now } = *cause;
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
    let context = PublishContext { endpoint: &config.name, entity, now, cause, decoded_cause };
    if is_reply { format::encode_reply(message, format, &context) } else { format::encode(message, format, &context) }
}

/// `name` is the destination as the handler wrote it.
fn check_limits(
    config: &EndpointConfig,
    name: &EntityName,
    outgoing: &Outgoing,
    payload_size: usize,
) -> Result<(), Failure> {
    let (Outgoing { entity, message }, limit) = (outgoing, config.max_body);
    let size = message.body.len();
    if size > payload_size.max(limit) {
        let text = format!("the message to {entity} has {size} bytes with its envelope; the limit is {limit}");
        return Err(Failure::new(kind::OUTPUT_LIMIT, text));
    }
    let checked = config.destinations.check_message(name, message);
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
