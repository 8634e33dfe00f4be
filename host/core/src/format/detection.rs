//! Detects a message's format, and calls that format's reader.

use super::{
    barewire, cloudevents,
    decoded::{Decoded, check_type},
    eventgrid,
    input::Input,
    json, masstransit,
    names::Format,
    nimbus, nservicebus, rebus, wolverine,
};
use crate::message::property;

/// Content type and properties decide before the body does: a framework's payload may itself look like an envelope.
pub(super) fn detect(input: &Input<'_>) -> Format {
    let has = |name| input.message.property(name).is_some();
    // MassTransit comes early because it copies the headers of a consumed message to the messages it publishes.
    if cloudevents::is_structured(input) {
        Format::CloudEvents
    } else if masstransit::is_declared(input) && !has(property::BAREWIRE_TYPE) {
        Format::MassTransit
    } else if cloudevents::is_binary(input.message) {
        Format::CloudEvents
    } else if has(property::BAREWIRE_TYPE) || input.media_type == barewire::CONTENT_TYPE {
        Format::BareWire
    } else if has(property::NSERVICEBUS_TYPES) || has(nservicebus::MESSAGE_ID) {
        Format::NServiceBus
    } else if has(property::REBUS_TYPE) || has(rebus::MESSAGE_ID) {
        Format::Rebus
    } else if has(wolverine::PROTOCOL_VERSION) {
        Format::Wolverine
    } else if nimbus::is_declared(input) {
        Format::NimBus
    } else {
        detect_envelope(input).unwrap_or(input.body_format)
    }
}

pub(super) fn detect_envelope(input: &Input<'_>) -> Option<Format> {
    // Each envelope contains one of these, in camel or Pascal case. Other bodies are never parsed.
    const MARKERS: [&str; 5] = ["pecversion\"", "pecVersion\"", "ventTime\"", "ventJson\"", masstransit::URN_PREFIX];
    let text = input.text().ok().filter(|text| MARKERS.iter().any(|marker| text.contains(marker)))?;
    let (envelope, _) = json::Object::parse_first(text).ok()?;
    if cloudevents::is_envelope(&envelope) {
        Some(Format::CloudEvents)
    } else if eventgrid::is_envelope(&envelope, input.message) {
        Some(Format::EventGrid)
    } else if masstransit::is_envelope(&envelope) {
        Some(Format::MassTransit)
    } else {
        nimbus::is_envelope(&envelope).then_some(Format::NimBus)
    }
}

pub(super) fn declares_envelope(input: &Input<'_>) -> bool {
    [cloudevents::CONTENT_TYPE, masstransit::CONTENT_TYPE, barewire::CONTENT_TYPE].contains(&&*input.media_type)
        || nimbus::is_declared(input)
}

pub(super) fn read(format: Format, input: &Input<'_>) -> Result<Decoded, String> {
    input.body()?;
    let decoded = match format {
        Format::Plain | Format::Jms | Format::DataContract => Decoded::default(),
        Format::Debezium | Format::KafkaConnect | Format::EventHubs => Decoded::default(),
        Format::CloudEvents if input.message.property(nimbus::TO).is_some() => nimbus::read_cloud_event(input)?,
        Format::CloudEvents => cloudevents::read(input)?,
        Format::NimBus => nimbus::read(input)?,
        Format::BareWire => barewire::read(input)?,
        Format::MassTransit => masstransit::read(input)?,
        Format::NServiceBus => nservicebus::read(input),
        Format::Rebus => rebus::read(input),
        Format::Wolverine => wolverine::read(input)?,
        Format::EventGrid => eventgrid::read(input)?,
    };
    decoded.event_types.iter().try_for_each(|name| check_type(name.as_str()))?;
    Ok(Decoded { format, ..decoded })
}
