//! Replies to NimBus's requests, in the format of its `ReplyDispatcher`.
//!
//! The requester takes the first message of its reply session. A request can reach several endpoints, so an endpoint
//! that only observes it must send nothing.

use std::{collections::HashSet, time::Duration};

use parking_lot::Mutex;
use sprag_core::{
    call,
    effect::{HistoryKind, StoreWrite},
    format::nimbus,
    identity,
    ids::{EntityName, EventType},
    machine::Arrival,
    message::{Body, Message, MessageType, Value, property},
    outcome::{Failure, Outcome, clip},
    run::{End, Outgoing},
};
use tracing::warn;

use crate::{config::EndpointConfig, nimbus::routing_keys};

const STATUS: &str = "ReplyStatus";
const ERROR_TYPE: &str = "ErrorType";
const ERROR_TEXT: &str = "ErrorText";
const TIME_TO_LIVE: Duration = Duration::from_secs(300);

/// The types of request that an endpoint has replied to since the host started.
pub(crate) type AnsweredTypes = Mutex<HashSet<EventType>>;

/// Where a NimBus requester waits.
pub(crate) struct ReplyAddress<'a> {
    topic: &'a str,
    session: &'a str,
}

impl<'a> ReplyAddress<'a> {
    /// `None` also for the request of a Sprag handler, which expects an ordinary message as its reply.
    pub(crate) fn of(request: &'a Message) -> Option<Self> {
        let topic = request.reply_to.as_deref().filter(|topic| !topic.is_empty())?;
        let session = request.reply_to_session_id.as_deref().filter(|session| !session.is_empty())?;
        let is_from_nimbus = nimbus::has_headers(request) && request.property(property::HOP_COUNT).is_none();
        (is_from_nimbus && !call::expects_reply(request)).then_some(Self { topic, session })
    }

    pub(crate) fn matches(&self, outgoing: &Outgoing) -> bool {
        outgoing.entity.as_str() == self.topic
            && outgoing.message.session_id.as_ref().is_some_and(|session| session.as_str() == self.session)
    }

    /// Removes the properties by which the requester's topic could forward the reply as an event.
    pub(crate) fn format(&self, reply: &mut Message) {
        let kept = [STATUS, ERROR_TYPE, ERROR_TEXT, property::TRACEPARENT, property::TRACESTATE];
        reply.properties.retain(|name, _| kept.contains(&&**name));
        reply.properties.entry(STATUS.into()).or_insert_with(|| Value::string("Success"));
        reply.set_property(nimbus::TO, Value::string(format!("{}-reply", self.topic)));
        reply.time_to_live = Some(TIME_TO_LIVE);
    }
}

/// The error reply that commits with `write`, if the run that ended with `end` is a request's first failure.
pub(crate) async fn error_reply(
    config: &EndpointConfig,
    answered: &AnsweredTypes,
    arrival: &Arrival,
    write: &StoreWrite,
    end: Option<&End>,
) -> Option<Outgoing> {
    let is_first = matches!((arrival.kind, arrival.follows), (MessageType::Event, _) | (MessageType::Retry, 0));
    let address = ReplyAddress::of(&arrival.message).filter(|_| is_first)?;
    if write.unit.outgoing.iter().any(|outgoing| outgoing.message.property(STATUS).is_some()) {
        answered.lock().insert(arrival.event_type.clone());
    }
    let entity = EntityName::from(address.topic);
    config.destinations_for(&arrival.message).check(&entity).ok()?;
    let destination = config.destinations.resolve(&entity).ok()?;
    if !arrival.repeated && write.history.as_ref().is_some_and(|line| line.kind == HistoryKind::Duplicate) {
        log_no_reply(config, arrival, "it has the message id of an earlier request");
    }
    let failure = failure(write, end?)?;
    // An observer's error would take the place of the responder's reply.
    if config.destinations.listed().is_empty() && !answered.lock().contains(&arrival.event_type) {
        if !matches!(end, Some(End::Discard { .. })) {
            let reason = format!("if this endpoint answers {}, list {entity} in its `publish`", arrival.event_type);
            log_no_reply(config, arrival, &reason);
        }
        return None;
    }
    let mut message = Message {
        message_id: Some(identity::outgoing_id(&config.name, address.session, &arrival.place, 0)),
        session_id: Some(address.session.into()),
        correlation_id: arrival.message.correlation_id.clone(),
        body: Body::Data(Vec::new().into()),
        ..Message::default()
    };
    for (name, text) in [(STATUS, "Error"), (ERROR_TYPE, failure.kind.as_str()), (ERROR_TEXT, failure.text.as_str())] {
        message.set_property(name, Value::string(clip(text)));
    }
    address.format(&mut message);
    if let Err(violation) = config.destinations.check_message(&entity, &message) {
        log_no_reply(config, arrival, &violation.to_string());
        return None;
    }
    // A commit that is refused for its reply would also lose the Resolver's response.
    if destination.prefix.is_none()
        && let Err(error @ sprag_engine::Error::NoSuchEntity(_)) = config.transport.settings(&entity).await
    {
        log_no_reply(config, arrival, &error.to_string());
        return None;
    }
    Some(Outgoing { entity: destination.stored_name(), message })
}

fn failure(write: &StoreWrite, end: &End) -> Option<Failure> {
    let event = write.outcome.as_ref()?;
    match (end, event.outcome) {
        // The key's owner answers.
        _ if routing_keys::is_rejection(end) => None,
        (End::Discard { reason }, _) => Some(Failure::new("discarded", reason.clone())),
        (_, Outcome::Failed | Outcome::DeadLettered) => event.error.clone(),
        _ => None,
    }
}

fn log_no_reply(config: &EndpointConfig, arrival: &Arrival, reason: &str) {
    warn!(endpoint = %config.name, event = %arrival.event_id, "a NimBus request gets no reply: {reason}");
}

/// Warns about a request whose reply NimBus would put into the endpoint's `-reply` subscription.
pub(crate) fn check_request(config: &EndpointConfig, request: &Message) {
    if config.nimbus.topic.as_ref().is_some_and(|topic| request.reply_to.as_deref() == Some(topic.as_str())) {
        warn!(
            endpoint = %config.name,
            "NimBus's replies to the endpoint's own topic reach no handler; set the request's reply-to to a queue"
        );
    }
}
