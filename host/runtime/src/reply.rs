//! Addresses a reply by the request/reply conventions of Service Bus and AMQP.

use std::sync::Arc;

use sprag_core::{
    call::{self, entity_path},
    format::nimbus,
    ids::{EntityName, SessionId},
    message::{IdKind, Message, property},
};

use crate::input::RunInput;

/// NimBus also delivers requests without a reply address, as events and resubmissions, and discards their replies.
pub(crate) fn is_unwanted(request: &Message) -> bool {
    let is_from_handler = request.property(property::HOP_COUNT).is_some();
    nimbus::has_headers(request) && !is_from_handler && request.reply_to.as_deref().is_none_or(str::is_empty)
}

pub(crate) fn has_address(input: &RunInput) -> bool {
    let has_field = input.message.reply_to.as_deref().is_some_and(|address| !entity_path(address).is_empty());
    has_field || call::expects_reply(&input.message) || input.decoded.reply_to.is_some()
}

/// Where a reply goes.
pub(crate) struct Destination {
    pub(crate) entity: EntityName,
    /// The requester's queue. The worker recognises a reply by this, in the message's `to`.
    pub(crate) queue: Arc<str>,
}

/// The requester chose the address, so it must be one of the handler's destinations or match `reply_queues`.
///
/// An address in an envelope or a header always needs `reply_queues`, because the API checks only the reply-to field
/// against the sender's token.
pub(crate) fn destination(input: &RunInput) -> Result<Destination, String> {
    let direct = |path: &str| Destination { entity: path.into(), queue: path.into() };
    let reply_queue =
        |queue: &str| input.destinations.reply_queue(queue).map(|entity| Destination { entity, queue: queue.into() });
    if call::expects_reply(&input.message) {
        return Ok(direct(call::CALLER));
    }
    let address = input.message.reply_to.as_deref().unwrap_or_default();
    let path = entity_path(address);
    let found = match &input.decoded.reply_to {
        Some(reply_to) if path.is_empty() => reply_queue(&reply_to.queue),
        None if path.is_empty() => Err("the message has no reply-to address".to_owned()),
        _ => match input.destinations.check(&path.into()) {
            Ok(()) => Ok(direct(path)),
            // RabbitMQ's generated names can end with a slash.
            Err(reason) => reply_queue(if address.contains("://") { path } else { address })
                .map_err(|other_reason| format!("{reason}; {other_reason}")),
        },
    };
    found.map_err(|reason| format!("cannot reply: {reason}"))
}

/// The reply-to address that the handler sees in place of `$caller`. A query keeps `$caller`, because it saves nothing.
pub(crate) fn caller_address(input: &RunInput) -> Option<String> {
    (call::expects_reply(&input.message) && !input.is_query())
        .then(|| call::address(&input.endpoint, &input.source, input.session.as_ref()))
}

/// The address in the envelope or headers of a request whose sender waits.
pub(crate) fn framework_address(input: &RunInput) -> Option<&str> {
    input.decoded.reply_to.as_ref().filter(|reply_to| reply_to.is_awaited).map(|reply_to| &*reply_to.address)
}

/// Sets the reply's session, and its correlation id unless the handler did.
pub(crate) fn address(reply: &mut Message, input: &RunInput) {
    let request = &input.message;
    if let Some(session) = request.reply_to_session_id.as_deref().filter(|id| !id.is_empty()) {
        reply.session_id = Some(SessionId::from(session));
    }
    if reply.correlation_id.is_none() {
        // A framework that has its own reply address also has its own field for the request's id.
        let fallback = || request_id(input).filter(|_| input.decoded.reply_to.is_none());
        set_correlation(reply, correlation(input).or_else(fallback));
    }
}

/// The handled message's correlation id, with its AMQP type.
pub(crate) fn correlation(input: &RunInput) -> Option<(&str, IdKind)> {
    let id = input.decoded.correlation_id.as_deref().or(input.message.correlation_id.as_deref())?;
    let kind = input.message.rare.as_ref().map(|rare| rare.correlation_id_kind);
    (!id.trim().is_empty()).then_some((id, kind.unwrap_or_default()))
}

/// The message id that the requester sent. A retry or resubmission has its own, and carries the original in a property.
fn request_id(input: &RunInput) -> Option<(&str, IdKind)> {
    let request = &input.message;
    let id =
        request.original_request_id(|id| id == input.source).or(input.message_id.as_ref().map(|id| id.as_str()))?;
    Some((id, request.rare.as_ref().map(|rare| rare.message_id_kind).unwrap_or_default()))
}

/// Clients compare ids with their type: a UUID does not equal its text.
pub(crate) fn set_correlation(message: &mut Message, id: Option<(&str, IdKind)>) {
    let Some((id, kind)) = id else { return };
    message.correlation_id = Some(Arc::from(id));
    if kind != IdKind::String {
        message.rare_mut().correlation_id_kind = kind;
    }
}
