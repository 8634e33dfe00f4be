//! Message formats: what a wire message means, and how a published message is written.
//!
//! Retries, parked copies and resubmissions have another message id and carry the host's `MessageType`, `EventId`,
//! `RetryCount` and `EventTypeId`. They must decode like the original, so no format is recognised by these.
//!
//! Start at [`decode`] and [`encode`]. Each format has a file, which reads an `input` into a `decoded` message, and
//! writes what `publish` has prepared. `names` lists the formats, and `requester` reports a request's outcome.

mod barewire;
mod cloudevents;
mod config;
mod copied;
mod datacontract;
mod decoded;
mod detection;
mod dotnet;
mod eventgrid;
mod ids;
pub mod ingress;
mod inherited;
mod input;
mod json;
pub mod kafka;
mod masstransit;
mod names;
pub mod nimbus;
mod nservicebus;
mod publish;
mod rebus;
mod reply_to;
mod requester;
mod selector;
#[cfg(test)]
mod tests;
mod wolverine;

use std::borrow::Cow;

pub use self::{
    config::FormatConfig,
    copied::{declared_types, remove_type_headers},
    decoded::Decoded,
    dotnet::dotnet_value,
    input::scalar_text,
    names::{Format, PublishFormat},
    publish::PublishContext,
    reply_to::ReplyTo,
    requester::{Notice, Requester},
    selector::Selector,
};
use self::{
    detection::{declares_envelope, detect, read},
    input::{Input, has_own_mark, is_from_handler},
    publish::Output,
};
use crate::{
    ids::EventType,
    message::{Message, Value, property, uuid_text},
};

/// Reads a wire message.
pub fn decode(message: &Message, config: &FormatConfig) -> Decoded {
    let mut decoded = decode_content(message, config);
    if let Some(problem) = message.text_property(property::UNREADABLE) {
        decoded.malformed = Some(problem.to_owned());
        if message.body.is_empty() {
            // It only holds the place of a message. With that one's ids, it would make the real one a duplicate.
            (decoded.event_id, decoded.deduplication_id) = (None, None);
        }
    }
    decoded
}

fn decode_content(message: &Message, config: &FormatConfig) -> Decoded {
    if let Some(signal) = crate::workflow::control::RejectedSignal::of(message) {
        let mut original = message.clone();
        original.properties.remove(property::WORKFLOW);
        let decoded = if signal.may_have_envelope { decode(&original, config) } else { Decoded::default() };
        // Under the envelope's ids it would be a duplicate of the signal.
        return Decoded { event_types: vec![signal.event_type], event_id: None, deduplication_id: None, ..decoded };
    }
    // The host creates the messages of timers, workflows and schedules, so the producers' format and selectors do not
    // apply. A cancellation has one form at every endpoint.
    let is_cancellation = message.subject.as_deref() == Some(crate::workflow::CANCEL_TYPE)
        || message.explicit_type() == Some(crate::workflow::CANCEL_TYPE);
    if message.is_direct() || is_cancellation || has_own_mark(message, property::SCHEDULE) {
        return Decoded { event_types: vec![message.event_type()], ..Decoded::default() };
    }
    if let Some(webhook) = ingress::read(message) {
        return webhook;
    }
    let reads_datacontract = config.format != Some(Format::Plain);
    let own = copied::without_copied_headers(message);
    let input = Input::new(&own, reads_datacontract);
    // A Kafka source has already decoded its own formats, but their payload can be in another envelope.
    let required = config.format.filter(|format| !format.needs_kafka());
    let format = required.unwrap_or_else(|| match (config.format, detect(&input)) {
        // A row is not an envelope, whatever its columns are called.
        (Some(format), detected) if format.is_kafka_connect() && detected != Format::CloudEvents => format,
        (_, detected) => detected,
    });
    let mut decoded = read(format, &input).unwrap_or_else(|reason| {
        // A message that has a type of its own and only resembles an envelope is left to the handler of that type.
        let is_plain = required.is_none() && !declares_envelope(&input) && !message.event_type().as_str().is_empty();
        if is_plain {
            return Decoded::default();
        }
        Decoded {
            format,
            malformed: Some(format!("invalid {} message: {reason}", format.name())),
            ..Decoded::default()
        }
    });
    if decoded.payload.is_none() {
        decoded.payload = input.unwrapped_body();
    }
    merge_wire_types(&mut decoded, message);
    kafka::add_type_alias(&mut decoded, message);
    merge_wire_ids(&mut decoded, message);
    // An endpoint may select a copied header on purpose.
    let input = if matches!(own, Cow::Owned(_)) { Input::new(message, reads_datacontract) } else { input };
    if let Err(reason) = selector::apply(config.type_from.as_ref(), config.id_from.as_ref(), &input, &mut decoded) {
        decoded.malformed.get_or_insert(reason);
    }
    if decoded.event_types.is_empty() && decoded.malformed.is_none() {
        decoded.event_types.extend(config.default_type.clone());
    }
    decoded.reply_to.take_if(|_| is_from_handler(message));
    decoded.deduplication_id.take_if(|id| Some(&*id) == message.message_id.as_ref());
    decoded.correlation_id.take_if(|_| message.correlation_id.is_some());
    decoded.trace.take_if(|_| message.trace().is_some());
    decoded
}

/// Whether true duplicates of a message have the same payload. A webhook's provider can render an event again for each
/// delivery, and `id_from` selects an id that outlasts such changes.
pub fn has_stable_payload(message: &Message, config: &FormatConfig) -> bool {
    let has_selected_id = config.id_from.as_ref().is_some_and(|selector| selector.find(message, config).is_ok());
    !has_selected_id && !has_own_mark(message, ingress::PROPERTY)
}

/// Rewrites a published message, which the runtime builds in the plain format. Formats that need a GUID change its id.
/// Every format has the type in the subject and `EventTypeId`, for subscription filters.
pub fn encode(message: &mut Message, format: PublishFormat, context: &PublishContext<'_>) -> Result<(), String> {
    write(message, format, context, false)
        .map_err(|reason| format!("cannot publish with publish_format = \"{}\": {reason}", format.name()))
}

/// Refuses a type that [`encode`] would refuse, so that the handler gets the error from its own call.
pub fn check_published_type(event_type: &str, format: PublishFormat) -> Result<(), String> {
    if format == PublishFormat::MassTransit { masstransit::check_namespaces(event_type) } else { Ok(()) }
}

/// Like [`encode`] for a reply. A framework that recognises replies by their headers gets its own format.
pub fn encode_reply(message: &mut Message, format: PublishFormat, context: &PublishContext<'_>) -> Result<(), String> {
    let format = reply_format(message.event_type().as_str(), format, context.cause, context.decoded_cause);
    write(message, format, context, true)
        .map_err(|reason| format!("cannot reply in the format {}: {reason}", format.name()))
}

/// The format of a reply to `cause`, whose decoded form is `request`. `format` is the endpoint's.
pub fn reply_format(event_type: &str, format: PublishFormat, cause: &Message, request: &Decoded) -> PublishFormat {
    let has_type = !event_type.trim().is_empty();
    match request.format {
        // `format = "barewire"` reads MassTransit's envelope too.
        Format::MassTransit | Format::BareWire if request.reply_to.is_some() => PublishFormat::MassTransit,
        Format::Wolverine if request.reply_to.is_some() => PublishFormat::Wolverine,
        // That format needs a type. The reply-to field also reaches a requester that reads raw messages.
        Format::NServiceBus if has_type && !is_from_handler(cause) => PublishFormat::NServiceBus,
        _ => format,
    }
}

fn write(
    message: &mut Message,
    format: PublishFormat,
    context: &PublishContext<'_>,
    is_reply: bool,
) -> Result<(), String> {
    let write = match format {
        PublishFormat::Plain => return Ok(()),
        PublishFormat::CloudEvents => cloudevents::write_structured,
        PublishFormat::CloudEventsBinary => cloudevents::write_binary,
        PublishFormat::NimBus => nimbus::write,
        PublishFormat::BareWire => barewire::write,
        PublishFormat::MassTransit => masstransit::write,
        PublishFormat::NServiceBus => nservicebus::write,
        PublishFormat::Wolverine => wolverine::write,
    };
    write(&mut Output::new(message, context, is_reply)?)
}

impl Selector {
    /// Returns the selected value, or the reason why there is none. Decodes the envelope only if necessary.
    pub fn find(&self, message: &Message, config: &FormatConfig) -> Result<String, String> {
        let input = Input::new(message, false);
        if let Some(value) = self.select(&input, &Decoded::default())? {
            return Ok(value);
        }
        let decoded = decode(message, config);
        if let Some(value) = self.select(&input, &decoded)? {
            return Ok(value);
        }
        if self.is_json_path() {
            json::validate(input.text()?.as_bytes())?;
        }
        Err(decoded.malformed.unwrap_or_else(|| "the value is missing, blank, or not a string or number".into()))
    }
}

/// Adds the subject as an alias, and an `EventTypeId` that is not a copy.
fn merge_wire_types(decoded: &mut Decoded, message: &Message) {
    let types = &mut decoded.event_types;
    let is_new = |types: &[EventType], name: &str| !name.is_empty() && types.iter().all(|known| known.as_str() != name);
    let explicit = message.explicit_type().unwrap_or_default();
    let is_retyped = |first: &EventType| {
        is_from_handler(message) && is_new(types, explicit) && dotnet::class_name(explicit) != Some(first.as_str())
    };
    if types.first().is_none_or(is_retyped) {
        // A producer's `EventTypeId` gives way only to a declaration that the endpoint's `format` reads.
        let producers = message.text_property(property::EVENT_TYPE_ID).filter(|_| !copied::has_host_mark(message));
        *types = dotnet::with_aliases(producers.map_or_else(|| message.event_type(), EventType::from));
        return;
    }
    let subject = message.subject.as_deref().unwrap_or_default();
    // Rebus's subject contains the message id.
    if decoded.format != Format::Rebus && is_new(types, subject) {
        types.insert(1, subject.into());
    }
    if explicit != subject && is_new(types, explicit) {
        types.insert(0, explicit.into());
    }
}

fn merge_wire_ids(decoded: &mut Decoded, message: &Message) {
    // NimBus keys its inbox, which an endpoint can share, by the transport's id even when it sends CloudEvents.
    if is_from_handler(message) || (nimbus::has_headers(message) && message.message_id.is_some()) {
        (decoded.event_id, decoded.deduplication_id) = (None, None);
    }
    // NimBus's forwarding rules stamp a UUID on messages of any format, and its Resolver tracks them by it.
    if let Some(Value::Uuid(id)) = message.property(property::EVENT_ID) {
        decoded.event_id = Some(uuid_text(id).into());
    } else if message.text_property(property::EVENT_ID).is_some() {
        decoded.event_id = None;
    }
}

/// Tells an operator why a message has no event type, and how to give it one. Values are left out: they may be secret.
pub fn missing_type_reason(message: &Message) -> String {
    let properties = message.properties.keys().map(|name| &**name).filter(|name| !property::RESERVED.contains(name));
    let input = Input::new(message, true);
    let body = match input.text().and_then(json::Object::parse) {
        Ok(object) => format!("JSON members: {}", list_names(object.names())),
        Err(reason) => format!("Body: {reason}"),
    };
    let copied = if message.has_copied_type() { " (`EventTypeId` was copied from another message)" } else { "" };
    format!(
        "the message has no recognisable event type{copied}; set `type_from` on the endpoint to a property name or a \
         JSON path such as \"$.type\", or set `default_type`. Properties: {}. {body}",
        list_names(properties)
    )
}

fn list_names<'a>(mut names: impl Iterator<Item = &'a str>) -> String {
    let quote = |name: &str| match name.char_indices().nth(64) {
        Some((end, _)) => format!("{:?}...", &name[..end]),
        None => format!("{name:?}"),
    };
    let listed = names.by_ref().take(30).map(quote).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 if listed.is_empty() => "none".into(),
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}
