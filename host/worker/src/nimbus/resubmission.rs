//! The message that runs when NimBus's Manager resubmits an event.
//!
//! A parked message cannot be edited or moved without losing its turn. So the Manager's command is stored as the
//! event's message, and the drain applies it to the parked one.

use std::sync::Arc;

use serde_json::Value as Json;
use sprag_core::{
    format::{self, Format, FormatConfig, nimbus},
    identity,
    machine::{self, Arrival},
    message::{Body, Message, MessageType, Origin, Value, property},
    outcome::Outcome,
};
use sprag_store::Error;

use crate::{
    config::EndpointConfig,
    inbox::identify::Identified,
    resolver::{self, OPERATOR},
};

/// Gives a parked delivery the payload of the command that has resubmitted its event, if there is one.
pub(crate) async fn apply_to_parked(config: &EndpointConfig, identified: &mut Identified) -> Result<(), Error> {
    let Identified { arrival, answer, .. } = identified;
    if answer.outcome.as_ref().is_none_or(|stored| stored.outcome != Outcome::Deferred) {
        return Ok(());
    }
    // The messages that runs leave in the store have no `MessageType` of a command.
    let kept = config.store.kept_message(&config.name, &arrival.event_id).await?;
    let Some(command) = kept.filter(|kept| kept.message_type() == MessageType::Resubmission) else { return Ok(()) };
    let message = replace_parked(&config.formats, &command, &arrival.message);
    let decoded = format::decode(&message, &config.formats);
    arrival.event_type = decoded.event_types.first().cloned().unwrap_or_else(|| message.event_type());
    arrival.decoded = Arc::new(decoded);
    arrival.message = Arc::new(message);
    // Another event with the original payload has succeeded. NimBus runs a resubmission regardless, under its own id.
    if arrival.on_nimbus_topology && (answer.own_recorded || answer.source_recorded) {
        let delivery = format!("{}@{}", arrival.place, arrival.enqueued_at.0);
        arrival.message_id = Some(identity::outgoing_id(&config.name, &delivery, OPERATOR, 0));
        arrival.stands_for = None;
        (answer.own_recorded, answer.source_recorded) = (false, false);
    }
    Ok(())
}

/// Whether the store has to be asked for a command before this delivery is decided. A parked resubmission has
/// a payload of its own, and its open action refuses later commands.
pub(crate) fn may_apply(config: &EndpointConfig, arrival: &Arrival) -> bool {
    config.nimbus.commands && arrival.origin == Origin::Parked && arrival.kind != MessageType::Resubmission
}

fn replace_parked(formats: &FormatConfig, command: &Message, parked: &Message) -> Message {
    let mut message =
        machine::without_delivery_fields(edit(formats, command, parked).unwrap_or_else(|| parked.clone()));
    let parking = property::RESERVED.map(|name| (name, parked));
    for (name, source) in parking.into_iter().chain([(property::ORIGINATING_MESSAGE_ID, command)]) {
        if let Some(value) = source.property(name) {
            message.set_property(name, value.clone());
        }
    }
    // The responses have to name the command as their parent.
    if let Some(id) = &command.message_id {
        message.message_id = Some(id.clone());
        message.set_property(nimbus::COMMAND_ID, Value::string(id.as_str()));
    }
    message
}

/// The stored message with the command's payload and type. None if the operator changed neither.
pub(super) fn edit(formats: &FormatConfig, command: &Message, stored: &Message) -> Option<Message> {
    let payload = payload(command)?;
    let event_type = format::decode(command, formats).event_types.first().cloned();
    let decoded = format::decode(stored, formats);
    let is_retyped = !decoded.event_types.contains(&event_type.unwrap_or_else(|| command.event_type()));
    if !is_retyped && resolver::payload(stored, &decoded).as_ref() == Some(&payload) {
        return None;
    }
    let body = match (&decoded.payload, &stored.body) {
        _ if is_retyped => None,
        (None, _) => Some(Body::Data(payload.into())),
        (Some(_), Body::Data(envelope)) if decoded.attributes.contains_key("specversion") => {
            nimbus::replace_cloud_event_data(envelope, &payload).map(|body| Body::Data(body.into()))
        }
        (Some(_), _) => (decoded.format == Format::NimBus).then(|| command.body.clone()),
    };
    // The stored headers would describe another type or envelope.
    let Some(body) = body else { return Some(command.clone()) };
    let mut edited = Message { body, ..stored.clone() };
    edited.properties.remove(nimbus::ROUTING_KEY);
    Some(edited)
}

pub(super) fn payload(command: &Message) -> Option<String> {
    envelope_text(command, "/EventContent/EventJson")
}

/// Commands are in NimBus's envelope whatever the endpoint's `format` is.
pub(super) fn envelope_text(command: &Message, pointer: &str) -> Option<String> {
    let Body::Data(body) = &command.body else { return None };
    let envelope: Json = serde_json::from_slice(body).ok()?;
    envelope.pointer(pointer)?.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
}
