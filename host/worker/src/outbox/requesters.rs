//! Decides when a request of MassTransit or Wolverine gets a notice of its outcome, and addresses that notice.
//!
//! An event has at most one notice, which is part of the commit that first ends the requester's wait.

use std::sync::Arc;

use sprag_core::{
    call,
    effect::{HistoryKind, HistoryLine, OutcomeGuard, OutcomeWrite, StoreWrite},
    format::{self, Decoded, Notice, PublishContext, Requester},
    identity,
    ids::EventId,
    machine::{Answer, Arrival},
    message::{Message, MessageType},
    outcome::{Failure, Outcome, kind},
    run::Outgoing,
    time::Timestamp,
};
use sprag_store::Error;
use tracing::warn;

use crate::{config::EndpointConfig, outbox::outgoing::inherit_notification_mark};

struct Request {
    message: Arc<Message>,
    decoded: Arc<Decoded>,
    requester: Requester,
}

impl Request {
    fn new(message: Arc<Message>, decoded: Arc<Decoded>) -> Option<Self> {
        Some(Self { requester: Requester::of(&message, &decoded)?, message, decoded })
    }

    /// The request as it was sent, so that a fault never repeats an operator's edit.
    async fn find(config: &EndpointConfig, arrival: &Arrival, event_id: &EventId) -> Result<Option<Self>, Error> {
        let mut stored = None;
        if arrival.kind != MessageType::Event {
            stored = config.store.original_message(&config.name, event_id).await?;
        }
        if stored.is_none() && is_action_without_message(arrival) {
            stored = config.store.kept_message(&config.name, event_id).await?;
        }
        Ok(match stored {
            Some(message) => {
                let decoded = format::decode(&message, &config.formats);
                Self::new(message.into(), decoded.into())
            }
            None => Self::new(Arc::clone(&arrival.message), Arc::clone(&arrival.decoded)),
        })
    }
}

fn is_action_without_message(arrival: &Arrival) -> bool {
    matches!(arrival.kind, MessageType::Skip | MessageType::SkipSession | MessageType::HandoffCompleted)
}

/// A check without I/O, which is false for ordinary messages.
pub(crate) fn may_be_due(arrival: &Arrival, write: &StoreWrite) -> bool {
    write.outcome.as_ref().is_some_and(|event| event.outcome.is_final())
        && (is_action_without_message(arrival) || Requester::of(&arrival.message, &arrival.decoded).is_some())
}

/// The notice that belongs in `write`. One that cannot be sent is logged, and does not keep the event from ending.
pub(crate) async fn notice(
    config: &EndpointConfig,
    arrival: &Arrival,
    answer: &Answer,
    write: &StoreWrite,
) -> Result<Option<Outgoing>, Error> {
    let (Some(event), Some(line)) = (&write.outcome, &write.history) else { return Ok(None) };
    // A copy in another session has succeeded, and has had its notice.
    let is_handled_elsewhere = arrival.kind == MessageType::Resubmission && answer.source_recorded;
    if !may_be_due(arrival, write) || is_handled_elsewhere {
        return Ok(None);
    }
    let Some(request) = Request::find(config, arrival, &event.event_id).await? else { return Ok(None) };
    let requester = &request.requester;
    let failure = if line.kind == HistoryKind::Duplicate {
        if !was_skipped_unseen(config, arrival, answer).await? {
            return Ok(None);
        }
        Some(skipped())
    } else {
        let is_wanted = match event.outcome {
            Outcome::Completed => requester.wants_acknowledgement(),
            outcome => requester.is_answered_by(outcome),
        };
        if !is_wanted || event.guard == OutcomeGuard::IfAbsent || was_answered(config, answer, event, requester).await?
        {
            return Ok(None);
        }
        failure(event, line)
    };
    let addressed = address(config, &request, &event.event_id, failure.as_ref(), line.at).await;
    Ok(addressed.inspect_err(|reason| log_unanswered(config, &event.event_id, reason)).ok())
}

pub(crate) fn log_unanswered(config: &EndpointConfig, event_id: &EventId, reason: &str) {
    warn!(endpoint = %config.name, event = %event_id, "the requester is not told how its request has ended: {reason}");
}

/// Whether the event had ended before, and was resubmitted or sent again.
async fn was_answered(
    config: &EndpointConfig,
    answer: &Answer,
    event: &OutcomeWrite,
    requester: &Requester,
) -> Result<bool, Error> {
    // `answer` is about the delivery's own event, which differs from the blocker that skipping a session ends.
    if answer.outcome.is_none() && event.message_id.is_some() {
        return Ok(false);
    }
    let history = config.store.history(&config.name, &event.event_id).await?;
    Ok(history.iter().filter_map(|line| line.outcome).any(|outcome| requester.is_answered_by(outcome)))
}

/// Whether this is the first sight of a request that was skipped while it was queued or parked. The store had no
/// message then, so the skip had no address to send a notice to.
async fn was_skipped_unseen(config: &EndpointConfig, arrival: &Arrival, answer: &Answer) -> Result<bool, Error> {
    if !answer.outcome.as_ref().is_some_and(|stored| stored.outcome == Outcome::Skipped && stored.attempts == 0) {
        return Ok(false);
    }
    let history = config.store.history(&config.name, &arrival.event_id).await?;
    let mut since_end = history.iter().skip_while(|line| !line.outcome.is_some_and(Outcome::is_final));
    Ok(since_end.next().is_some_and(|end| end.kind == HistoryKind::Action && end.message_id.is_none())
        && since_end.all(|line| !matches!(line.kind, HistoryKind::Duplicate | HistoryKind::Decided))
        && config.store.kept_message(&config.name, &arrival.event_id).await?.is_none())
}

/// An operator's name and reason are for the audit log, and not for the requester.
fn skipped() -> Failure {
    Failure::new(call::kind::SKIPPED, "an operator has skipped the request")
}

/// `None` for a success.
fn failure(event: &OutcomeWrite, line: &HistoryLine) -> Option<Failure> {
    let with_reason = |kind: &str| Failure::new(kind, event.reason.clone().unwrap_or_default());
    Some(match event.outcome {
        Outcome::Completed => return None,
        Outcome::Skipped if line.kind == HistoryKind::Run => with_reason(call::kind::DISCARDED),
        Outcome::Skipped => skipped(),
        Outcome::Unsupported => Failure::new(kind::NO_HANDLER, format!("no handler for {}", event.event_type)),
        outcome => event.error.clone().unwrap_or_else(|| with_reason(outcome.name())),
    })
}

/// The sender has chosen the queue, so it must match `reply_queues`, as for a reply.
async fn address(
    config: &EndpointConfig,
    request: &Request,
    event_id: &EventId,
    failure: Option<&Failure>,
    now: Timestamp,
) -> Result<Outgoing, String> {
    let queue = &request.requester.address.queue;
    let name = config.destinations.reply_queue(queue)?;
    let destination = config.destinations.resolve(&name)?;
    let is_named_by_destination = **queue == *destination.entity.as_str();
    // A missing queue would fail the commit, which cannot be repeated if it has SQL.
    if is_named_by_destination
        && destination.prefix.is_none()
        && let Err(error @ sprag_engine::Error::NoSuchEntity(_)) = config.transport.settings(&destination.entity).await
    {
        return Err(error.to_string());
    }
    let (cause, decoded_cause) = (&*request.message, &*request.decoded);
    let context = PublishContext { endpoint: &config.name, entity: &destination.entity, now, cause, decoded_cause };
    let build = |has_payload: bool| -> Result<Outgoing, String> {
        let mut message = Message {
            message_id: Some(identity::outgoing_id(&config.name, event_id.as_str(), "$outcome", 0)),
            // In the request's session, it leaves after the handler's reply.
            session_id: cause.session_id.clone(),
            to: (!is_named_by_destination).then(|| Arc::clone(queue)),
            ..Message::default()
        };
        inherit_notification_mark(&mut message, cause);
        request.requester.write(&mut message, Notice { failure, has_payload }, &context)?;
        if message.body.len() > config.max_body {
            return Err(format!("the notice has {} bytes; the limit is {}", message.body.len(), config.max_body));
        }
        config.destinations.check_message(&name, &message).map_err(|violation| violation.to_string())?;
        config.check_size(&destination.stored_name(), &message)?;
        Ok(Outgoing { entity: destination.stored_name(), message })
    };
    build(true).or_else(|_| build(false))
}
