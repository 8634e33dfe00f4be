//! Recognises the headers that another application has copied from the message that it was handling.
//!
//! Consumers pass headers on, but not the subject, the content type or the body. So `EventTypeId` overrides the type
//! that a message declares only if the subject repeats it. Otherwise it is a copy, and so is every framework's type
//! header that names the same type, together with that framework's id header.

use std::{borrow::Cow, sync::Arc};

use super::{
    Format, barewire, cloudevents, detection, dotnet,
    input::{Input, media_type_of, scalar_text},
    masstransit, nimbus, nservicebus, rebus, wolverine,
};
use crate::{
    ids::EventType,
    message::{Message, property},
    reserved_ids::ingress_prefix,
};

/// A type that a message states in a framework's header or envelope.
struct Declaration {
    format: Format,
    /// The type's spellings and base types. Never empty.
    names: Vec<EventType>,
    /// The headers that make up the declaration. An envelope has none.
    headers: Vec<Arc<str>>,
    id_header: Option<Arc<str>>,
}

impl Declaration {
    fn new(format: Format, names: Vec<EventType>) -> Option<Self> {
        (!names.is_empty()).then_some(Self { format, names, headers: Vec::new(), id_header: None })
    }

    /// BareWire declares only a class name.
    fn matches(&self, event_type: &str) -> bool {
        let full_name = dotnet::strip_assemblies(event_type);
        self.names.iter().any(|name| name.as_str() == event_type || name.as_str() == full_name)
            || dotnet::class_name(&full_name) == Some(self.names[0].as_str())
    }

    fn remove_from(&self, message: &mut Message) {
        for name in &self.headers {
            message.properties.remove(name);
        }
    }
}

fn header_declarations(message: &Message) -> Vec<Declaration> {
    let header = |name: &str| message.property(name).and_then(scalar_text);
    let frameworks = [
        (Format::BareWire, property::BAREWIRE_TYPE, barewire::MESSAGE_ID),
        (Format::MassTransit, property::MASSTRANSIT_TYPES, masstransit::MESSAGE_ID),
        (Format::NServiceBus, property::NSERVICEBUS_TYPES, nservicebus::MESSAGE_ID),
        (Format::Rebus, property::REBUS_TYPE, rebus::MESSAGE_ID),
        (Format::Wolverine, wolverine::MESSAGE_TYPE, wolverine::MESSAGE_ID),
    ];
    let read_framework = |(format, type_header, id_header): (Format, &str, &str)| {
        let names = match format {
            Format::MassTransit => masstransit::type_names(header(type_header)?.split(';')),
            Format::Wolverine => {
                message.property(wolverine::PROTOCOL_VERSION)?;
                dotnet::type_names(header(type_header).as_deref().or(message.subject.as_deref()))
            }
            _ => dotnet::type_names(header(type_header)?.split(';')),
        };
        let headers = vec![type_header.into(), id_header.into()];
        Some(Declaration { headers, id_header: Some(id_header.into()), ..Declaration::new(format, names)? })
    };
    // An SDK may add its attributes under another prefix than the copied ones have.
    let read_cloud_event = |type_header: &Arc<str>| {
        let attribute = cloudevents::attribute_name(type_header).filter(|name| name.eq_ignore_ascii_case("type"))?;
        let prefix = type_header.strip_suffix(attribute).filter(|_| cloudevents::is_binary(message))?;
        let headers = Vec::from_iter(message.properties.keys().filter(|name| name.starts_with(prefix)).cloned());
        let id_header = headers.iter().find(|name| name[prefix.len()..].eq_ignore_ascii_case("id")).cloned();
        let names = dotnet::type_names(header(type_header).as_deref());
        Some(Declaration { headers, id_header, ..Declaration::new(Format::CloudEvents, names)? })
    };
    let cloud_events = message.properties.keys().filter_map(read_cloud_event);
    frameworks.into_iter().filter_map(read_framework).chain(cloud_events).collect()
}

/// The envelope that the content type announces. A malformed one declares nothing, and `decode` reports its fault.
fn envelope_declaration(message: &Message) -> Option<Declaration> {
    let input = || Input::new(message, true);
    let (format, decoded) = match media_type_of(message).as_str() {
        barewire::CONTENT_TYPE => (Format::BareWire, masstransit::read_envelope(&input(), "body")),
        masstransit::CONTENT_TYPE => (Format::MassTransit, masstransit::read_envelope(&input(), "message")),
        cloudevents::CONTENT_TYPE => (Format::CloudEvents, cloudevents::read(&input())),
        _ => return None,
    };
    Declaration::new(format, dotnet::type_names(decoded.ok()?.event_types.iter().map(EventType::as_str)))
}

fn declarations(message: &Message) -> Vec<Declaration> {
    let mut declarations = header_declarations(message);
    declarations.extend(envelope_declaration(message));
    declarations
}

fn subject(message: &Message) -> Option<&str> {
    message.subject.as_deref().filter(|subject| !subject.is_empty())
}

/// The message's `EventTypeId`, if the subject does not repeat it.
fn unconfirmed_type(message: &Message) -> Option<&str> {
    let name = message.text_property(property::EVENT_TYPE_ID)?;
    let is_repeated = subject(message).is_some_and(|it| it == name || message.barewire_class(name) == Some(it));
    (!is_repeated).then_some(name)
}

/// Whether a handler, a schedule or an ingress has set properties on this message, or on the one that it copies.
pub(super) fn has_host_mark(message: &Message) -> bool {
    [property::HOP_COUNT, property::SCHEDULE, property::INGRESS].iter().any(|name| message.property(name).is_some())
}

/// A webhook's message in the old format has no subject, and may have the provider's envelope. Unlike a copy,
/// it has an id from its ingress, which retries and resubmissions keep in `EventId`.
fn has_webhook_id(message: &Message) -> bool {
    let id = message.text_property(property::EVENT_ID).or(message.message_id.as_ref().map(AsRef::as_ref));
    let ingress = message.text_property(property::INGRESS);
    id.zip(ingress).is_some_and(|(id, ingress)| id.starts_with(&ingress_prefix(ingress)))
}

impl Message {
    /// Whether another application has copied `EventTypeId` from a different message.
    ///
    /// That is so if the subject does not repeat it, and either the message declares another type, or its other
    /// properties come from Sprag, which always sets the subject.
    pub fn has_copied_type(&self) -> bool {
        let Some(name) = unconfirmed_type(self) else { return false };
        if self.property(property::HOP_COUNT).is_some() {
            return true;
        }
        if has_host_mark(self) {
            // The messages of schedules and webhooks have no subject in the old format.
            return subject(self).is_some() || (!has_webhook_id(self) && !declarations(self).is_empty());
        }
        // NimBus itself sends a CloudEvent with its own name for the type.
        let is_nimbus = |it: &Declaration| it.format == Format::CloudEvents && self.property(nimbus::TO).is_some();
        declarations(self).iter().any(|declaration| !declaration.matches(name) && !is_nimbus(declaration))
    }
}

/// The message without the type and id headers that were copied together with `EventTypeId`.
///
/// A message that has no other type keeps the type header, because a consumer may publish the type that it received.
pub(super) fn without_copied_headers(message: &Message) -> Cow<'_, Message> {
    let mut own = Cow::Borrowed(message);
    let Some(name) = unconfirmed_type(message).filter(|_| message.has_copied_type()) else { return own };
    let (copies, others): (Vec<_>, Vec<_>) = declarations(message).into_iter().partition(|it| it.matches(name));
    for copy in copies {
        // Rebus's subject is not a type.
        let has_own_subject = subject(message).is_some_and(|it| copy.format != Format::Rebus && !copy.matches(it));
        if has_own_subject || !others.is_empty() {
            copy.remove_from(own.to_mut());
        } else if let Some(id_header) = &copy.id_header {
            own.to_mut().properties.remove(id_header);
        }
    }
    own
}

/// The type of each framework header that the message has, and that of its envelope.
pub fn declared_types(message: &Message) -> Vec<EventType> {
    let input = Input::new(message, true);
    let detected = detection::detect_envelope(&input).and_then(|format| detection::read(format, &input).ok());
    let declared = declarations(message).into_iter().map(|declaration| declaration.names);
    declared.chain(detected.map(|it| it.event_types)).filter_map(|names| names.into_iter().next()).collect()
}

/// Removes the type and id headers of each framework whose [declared type](declared_types) is a copy.
pub fn remove_type_headers(message: &mut Message, is_copy: impl Fn(&EventType) -> bool) {
    for declaration in header_declarations(message).iter().filter(|it| is_copy(&it.names[0])) {
        declaration.remove_from(message);
    }
}
