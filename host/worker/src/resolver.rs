//! Responses for NimBus's Resolver, in the format of its `ResponseService`.
//!
//! The Resolver shows an event as Pending after each request, and otherwise by the last response under its `EventId`.
//! So every request needs a response, and one that changed nothing gets the event's current outcome again. A response
//! leaves through the outbox, in the transaction of the decision that it reports.

use std::{fmt::Display, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use sprag_core::{
    effect::{ActionResult, Commit, Effect, HistoryKind, OutcomeGuard, OutcomeWrite, StoreWrite},
    format::{self, Decoded, nimbus},
    identity,
    ids::{Digest, EndpointName, EventId},
    limits,
    machine::{self, Arrival, Known},
    message::{Body, Message, MessageType, Trace, Value, property},
    outcome::{Outcome, clip},
    run::{End, Outgoing},
    time::Timestamp,
};
use sprag_runtime::RunOutput;
use sprag_store::{Error, Written, query::EventRow};
use tracing::{error, warn};

use crate::{
    config::EndpointConfig,
    erasure::Marker,
    nimbus::replies::{self, AnsweredTypes, ReplyAddress},
};

/// The author of NimBus's commands in histories and the audit log.
pub(crate) const OPERATOR: &str = "nimbus:Manager";

pub(crate) fn log_refusal(config: &EndpointConfig, arrival: &Arrival, reason: &str) {
    let command = arrival.unsigned_control.unwrap_or(arrival.kind).name();
    warn!(endpoint = %config.name, event = %arrival.event_id, command, "NimBus command not applied: {reason}");
}

pub(crate) fn log_unanswered(config: &EndpointConfig, arrival: &Arrival, why: &dyn Display) {
    error!(endpoint = %config.name, event = %arrival.event_id, "no response was sent to the resolver: {why}");
}

/// An outcome to report in response to a delivery.
pub(crate) struct Response {
    pub(crate) outcome: OutcomeWrite,
    pub(crate) payload: Option<String>,
    /// The request's `EventTypeId`. A CloudEvent's own type can differ from it.
    pub(crate) event_type: String,
    pub(crate) handoff: Option<Handoff>,
    /// The duration of the run that led to the outcome.
    pub(crate) took: Duration,
}

/// Each response replaces the Resolver's record, so these details are stored with the event's message for later ones.
#[derive(Serialize, Deserialize)]
pub(crate) struct Handoff {
    reason: String,
    external_id: Option<String>,
    expected_by: Option<Timestamp>,
}

impl Handoff {
    fn of(end: &End) -> Option<Self> {
        let End::Handoff { reason, external_id, expected_by } = end else { return None };
        Some(Self { reason: clip(reason), external_id: external_id.as_deref().map(clip), expected_by: *expected_by })
    }

    /// `None` for a handoff that release 0.5.0 or an earlier one has stored.
    fn stored_in(kept: &Message) -> Option<Self> {
        serde_json::from_str(kept.text_property(nimbus::HANDOFF)?).ok()
    }
}

fn type_id(message: &Message) -> Option<String> {
    message.text_property(property::EVENT_TYPE_ID).map(str::to_owned)
}

impl Response {
    /// A response under the delivery's own event id.
    pub(crate) fn new(arrival: &Arrival, outcome: Outcome, at: Timestamp) -> Self {
        let event_id = request_id(arrival);
        Self::of_write(arrival, &OutcomeWrite { outcome, event_id, ..arrival.undecided(at) })
    }

    fn of_write(arrival: &Arrival, write: &OutcomeWrite) -> Self {
        Self {
            outcome: write.clone(),
            payload: payload(&arrival.message, &arrival.decoded),
            event_type: type_id(&arrival.message).unwrap_or_else(|| write.event_type.to_string()),
            handoff: None,
            took: Duration::ZERO,
        }
    }

    /// An action of Sprag's own operators names its event by the decoded type, or not at all.
    async fn of_action(config: &EndpointConfig, arrival: &Arrival, write: &OutcomeWrite) -> Result<Self, Error> {
        let mut response = Self::of_write(arrival, write);
        if let Some(kept) = config.store.kept_message(&config.name, &write.event_id).await? {
            response.event_type = type_id(&kept).unwrap_or(response.event_type);
        }
        Ok(response)
    }

    fn duplicate(arrival: &Arrival, at: Timestamp) -> Self {
        let mut response = Self::new(arrival, Outcome::Skipped, at);
        response.outcome.reason = Some(machine::DUPLICATE.to_owned());
        response
    }

    /// The stored outcome of the delivery's event.
    pub(crate) async fn current(config: &EndpointConfig, arrival: &Arrival) -> Result<Option<Self>, Error> {
        let Some(row) = find_event(config, &arrival.event_id).await? else { return Ok(None) };
        let mut response = Self::of_write(arrival, &row.outcome);
        let Some(kept) = config.store.kept_message(&config.name, &arrival.event_id).await? else {
            return Ok(Some(response));
        };
        response.event_type = type_id(&kept).unwrap_or(response.event_type);
        response.handoff = Handoff::stored_in(&kept);
        // A repeated completion carries the job's result, which the Resolver has in place of the payload.
        if arrival.kind != MessageType::HandoffCompleted || row.outcome.outcome != Outcome::Completed {
            response.payload = payload(&kept, &format::decode(&kept, &config.formats));
        }
        Ok(Some(response))
    }

    /// The response that belongs in a commit's store transaction.
    pub(crate) async fn for_commit(
        config: &EndpointConfig,
        arrival: &Arrival,
        known: &Known<'_>,
        write: &StoreWrite,
    ) -> Result<Option<Self>, Error> {
        let outcome = write.outcome.as_ref();
        // Only the Resolver knows whether NimBus's blocker has failed or is handed off, so its copies get no response.
        if outcome.is_some_and(OutcomeWrite::is_left_by_nimbus) {
            return Ok(None);
        }
        if let Some(outcome) = outcome.filter(|outcome| outcome.guard != OutcomeGuard::IfAbsent) {
            return match arrival.kind {
                MessageType::Skip | MessageType::SkipSession | MessageType::HandoffCompleted => {
                    Self::of_action(config, arrival, outcome).await.map(Some)
                }
                _ => Ok(Some(Self::of_write(arrival, outcome))),
            };
        }
        if let Some(ActionResult::Conflict { text }) = write.action.as_ref().map(|action| &action.result)
            && known.action.is_some_and(|action| action.by == OPERATOR)
        {
            log_refusal(config, arrival, text);
            return Self::current(config, arrival).await;
        }
        let is_duplicate = write.history.as_ref().is_some_and(|line| line.kind == HistoryKind::Duplicate);
        if !is_duplicate || !is_request(arrival) {
            return Ok(None);
        }
        // A forwarding rule gives each copy of a message its own event id.
        if request_id(arrival).as_str() != producer_id(&arrival.event_id) {
            return Ok(Some(Self::duplicate(arrival, known.now)));
        }
        match known.answer.outcome {
            Some(_) => Ok(Self::current(config, arrival).await?.filter(|it| !it.outcome.is_left_by_nimbus())),
            None => Ok(outcome.map(|outcome| Self::of_write(arrival, outcome))),
        }
    }

    /// None: the endpoint has no resolver, or the event is pending.
    pub(crate) fn into_outgoing(self, config: &EndpointConfig, arrival: &Arrival) -> Option<Outgoing> {
        let entity = config.resolver.clone()?;
        Some(Outgoing { entity, message: self.into_message(&config.name, arrival, config.max_body)? })
    }

    fn into_message(mut self, endpoint: &EndpointName, arrival: &Arrival, max_size: usize) -> Option<Message> {
        let mut message = self.headers(endpoint, arrival)?;
        self.add_details(&mut message, arrival);
        message.body = self.body();
        if limits::header_size(&message) + message.body.len() > max_size {
            warn!(%endpoint, event = %arrival.event_id, "the payload is too large for the resolver's response and is omitted");
            self.payload = None;
            message.body = self.body();
        }
        Some(message)
    }

    fn headers(&self, endpoint: &EndpointName, arrival: &Arrival) -> Option<Message> {
        let (write, inbound) = (&self.outcome, &arrival.message);
        let kind = match write.outcome {
            Outcome::Completed => "ResolutionResponse",
            Outcome::Failed | Outcome::DeadLettered => "ErrorResponse",
            Outcome::Deferred => "DeferralResponse",
            Outcome::Skipped => "SkipResponse",
            Outcome::Unsupported => "UnsupportedResponse",
            Outcome::Handoff => "PendingHandoffResponse",
            Outcome::Pending => return None,
        };
        let event_id =
            if write.event_id == arrival.event_id { request_id(arrival) } else { producer_id(&write.event_id).into() };
        let event_id = event_id.as_str();
        let own_id = delivery_id(arrival);
        // The Resolver ignores a delayed copy of a command only if the event's last response names it as its parent.
        let is_hosts = arrival.kind != MessageType::Event;
        let command_id = inbound.text_property(nimbus::COMMAND_ID).filter(|_| is_hosts);
        let parent = command_id.unwrap_or(own_id);
        let first_id = arrival.source_id().filter(|_| is_hosts).map_or(own_id, |id| id.as_str());
        // Copies of a message share its id, and the Resolver stores responses by theirs.
        let scope = format!("{}/{}/{}", nimbus::RESOLVER, write.outcome.name(), arrival.place);
        // The Resolver's subscription requires a session.
        let fallback_session = || match event_id.len() <= limits::MAX_ID {
            true => event_id.into(),
            false => Digest::of(event_id.as_bytes()).to_string().into(),
        };
        let mut message = Message {
            message_id: Some(identity::outgoing_id(endpoint, own_id, &scope, write.attempts)),
            session_id: Some(arrival.session.clone().unwrap_or_else(fallback_session)),
            correlation_id: Some(parent.into()),
            content_type: Some("application/json".into()),
            ..Message::default()
        };
        let inherited = |name: &str| inbound.text_property(name).filter(|text| *text != nimbus::SELF);
        let sender = if command_id.is_some() { Some(nimbus::MANAGER) } else { inherited(nimbus::FROM) };
        for (name, text) in [
            (nimbus::TO, nimbus::RESOLVER),
            (nimbus::FROM, endpoint.as_str()),
            (property::MESSAGE_TYPE, kind),
            (property::EVENT_ID, event_id),
            (property::EVENT_TYPE_ID, &self.event_type),
            (property::PARENT_MESSAGE_ID, parent),
            (property::ORIGINATING_MESSAGE_ID, inherited(property::ORIGINATING_MESSAGE_ID).unwrap_or(first_id)),
            (nimbus::ORIGINATING_FROM, sender.unwrap_or(nimbus::SELF)),
        ] {
            message.set_property(name, Value::string(text));
        }
        if let Some(trace) = inbound.trace() {
            message.set_trace(&trace);
        }
        if let Some(hook) = inbound.property(property::SIGNAL) {
            message.set_property(property::SIGNAL, hook.clone());
        }
        Some(message)
    }

    fn add_details(&self, message: &mut Message, arrival: &Arrival) {
        let write = &self.outcome;
        let mut set = |name: &str, text: Option<&str>| {
            if let Some(text) = text {
                message.set_property(name, Value::string(clip(text)));
            }
        };
        match (write.outcome, &self.handoff) {
            (Outcome::DeadLettered, _) => {
                let (kind, text) = write.error.as_ref().map_or(("", ""), |error| (&*error.kind, &*error.text));
                set(property::DEAD_LETTER_REASON, write.reason.as_deref().or(Some(kind)));
                set(property::DEAD_LETTER_DESCRIPTION, Some(text));
            }
            (Outcome::Handoff, Some(Handoff { reason, external_id, expected_by })) => {
                set("HandoffReason", Some(reason));
                set("ExternalJobId", external_id.as_deref());
                set("ExpectedBy", expected_by.map(|time| time.to_string()).as_deref());
            }
            (Outcome::Handoff, _) => set("HandoffReason", write.reason.as_deref()),
            _ => {}
        }
        let attributes = &arrival.decoded.attributes;
        if attributes.contains_key("specversion") {
            for name in ["Id", "Source", "Type", "Subject"] {
                set(&format!("CloudEvent{name}"), attributes.get(&*name.to_lowercase()).and_then(Value::as_str));
            }
        }
        let retries = if arrival.kind == MessageType::Retry { arrival.follows } else { 0 };
        message.set_property(property::RETRY_COUNT, Value::Int(i32::try_from(retries).unwrap_or(i32::MAX)));
        let millis = |time: Duration| Value::Long(i64::try_from(time.as_millis()).unwrap_or(i64::MAX));
        let took = self.took;
        message.set_property("ProcessingTimeMs", millis(took));
        message.set_property("QueueTimeMs", millis(write.at.since(arrival.enqueued_at).saturating_sub(took)));
    }

    fn body(&self) -> Body {
        let write = &self.outcome;
        let content = json!({ "EventTypeId": self.event_type, "EventJson": self.payload });
        let error = match (&write.error, write.outcome) {
            (Some(error), _) => json!({ "ErrorText": error.text, "ErrorType": error.kind }),
            (None, Outcome::Skipped | Outcome::Deferred) => json!({ "ErrorText": write.reason, "ErrorType": null }),
            (None, _) => Json::Null,
        };
        Body::Data(json!({ "EventContent": content, "ErrorContent": error }).to_string().into())
    }
}

/// Adds the response for an outcome that is written outside a delivery.
pub(crate) fn attach(config: &EndpointConfig, arrival: &Arrival, write: &mut StoreWrite) {
    let response = write.outcome.as_ref().map(|outcome| Response::of_write(arrival, outcome));
    write.unit.outgoing.extend(response.and_then(|response| response.into_outgoing(config, arrival)));
}

/// A copy of the commit with the Resolver's response and a requester's error reply, if either is due.
pub(crate) async fn respond(
    config: &EndpointConfig,
    answered: &AnsweredTypes,
    arrival: &Arrival,
    known: &Known<'_>,
    commit: &Commit,
    run: Option<&RunOutput>,
    trace: Option<Trace>,
) -> Result<Option<Commit>, Error> {
    if config.resolver.is_none() && ReplyAddress::of(&arrival.message).is_none() {
        return Ok(None);
    }
    let mut commit = commit.clone();
    let Some(Effect::Store(write)) = commit.effects.first_mut() else { return Ok(None) };
    let reply = Box::pin(replies::error_reply(config, answered, arrival, write, run.map(|run| &run.end))).await;
    let response = Box::pin(due_response(config, arrival, known, write, run)).await?;
    if reply.is_none() && response.is_none() {
        return Ok(None);
    }
    for mut outgoing in reply.into_iter().chain(response) {
        trace.iter().for_each(|trace| outgoing.message.set_trace(trace));
        write.unit.outgoing.push(outgoing);
    }
    Ok(Some(commit))
}

async fn due_response(
    config: &EndpointConfig,
    arrival: &Arrival,
    known: &Known<'_>,
    write: &mut StoreWrite,
    run: Option<&RunOutput>,
) -> Result<Option<Outgoing>, Error> {
    let Some(resolver) = &config.resolver else { return Ok(None) };
    // A commit with SQL cannot be repeated without the response, so the destination is checked first.
    if write.unit.transaction.is_some()
        && config.destinations.resolve(resolver).ok().is_none_or(|destination| destination.prefix.is_none())
        && let Err(error @ sprag_engine::Error::NoSuchEntity(_)) = config.transport.settings(resolver).await
    {
        log_unanswered(config, arrival, &error);
        return Ok(None);
    }
    let Some(mut response) = Response::for_commit(config, arrival, known, write).await? else { return Ok(None) };
    response.took = run.map_or(Duration::ZERO, |run| run.took);
    if let Some(handoff) = run.and_then(|run| Handoff::of(&run.end))
        && let Some(kept) = write.outcome.as_mut().and_then(|event| event.keep.as_mut())
    {
        kept.set_property(nimbus::HANDOFF, Value::string(json!(handoff).to_string()));
        response.handoff = Some(handoff);
    }
    Ok(response.into_outgoing(config, arrival))
}

pub(crate) async fn after_commit(config: &EndpointConfig, arrival: &Arrival, written: Written, now: Timestamp) {
    if written == Written::AlreadyDecided
        && let Err(error) = Box::pin(answer_lost_race(config, arrival, now)).await
    {
        log_unanswered(config, arrival, &error);
    }
}

/// Answers a delivery whose commit lost to a concurrent copy. The store dropped its response with its unit of work.
async fn answer_lost_race(config: &EndpointConfig, arrival: &Arrival, now: Timestamp) -> Result<(), Error> {
    if config.resolver.is_none() || !is_request(arrival) {
        return Ok(());
    }
    let mut write = StoreWrite::default();
    write.unit.reads.push(Marker::Messages.read(config).await?.0);
    // The commit has just added to the event's history, so only an erasure can have removed the event.
    if find_event(config, &arrival.event_id).await?.is_none() {
        return Ok(());
    }
    let current = Response::current(config, arrival).await?.filter(|it| it.outcome.outcome != Outcome::Pending);
    let response = current.unwrap_or_else(|| Response::duplicate(arrival, now));
    write.unit.outgoing.extend(response.into_outgoing(config, arrival));
    config.store.write(&config.name, write).await?;
    config.outbox.send_replace(());
    Ok(())
}

pub(crate) async fn find_event(config: &EndpointConfig, id: &EventId) -> Result<Option<EventRow>, Error> {
    let rows = config.store.find_events(id.as_str()).await?;
    Ok(rows.into_iter().find(|row| row.endpoint == config.name && row.outcome.event_id == *id))
}

/// The payload without its envelope, if it is text.
pub(crate) fn payload(message: &Message, decoded: &Decoded) -> Option<String> {
    let text = match (&decoded.payload, &message.body) {
        (Some(bytes), _) | (_, Body::Data(bytes)) => str::from_utf8(bytes).ok(),
        (_, Body::Value(value)) => value.as_str(),
        _ => None,
    };
    text.filter(|text| !text.is_empty()).map(str::to_owned)
}

/// Whether NimBus routed the message, so that the Resolver has a copy and waits for a response.
fn is_request(arrival: &Arrival) -> bool {
    let was_forwarded = matches!(arrival.message.property(property::EVENT_ID), Some(Value::Uuid(_)));
    arrival.kind == MessageType::Event && (was_forwarded || arrival.message.property(nimbus::TO).is_some())
}

/// The message id on the wire. If the broker has assigned it, the Resolver's copy has the same.
pub(crate) fn delivery_id(arrival: &Arrival) -> &str {
    arrival.message.message_id.as_ref().map_or(arrival.place.as_str(), |id| id.as_str())
}

/// The id by which the Resolver knows a delivery, even if the endpoint tracks it by another.
fn request_id(arrival: &Arrival) -> EventId {
    nimbus::event_id(&arrival.message).unwrap_or_else(|| arrival.producer_id.clone())
}

fn producer_id(tracked: &EventId) -> &str {
    machine::without_suffix(tracked.as_str()).unwrap_or(tracked.as_str())
}

#[cfg(test)]
mod tests;
