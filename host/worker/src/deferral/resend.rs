//! Sends a session's control messages again after the broker has dead-lettered them.
//!
//! Control messages have no time to live, but Service Bus expires them with any other message of their session. Without
//! its retry or drain trigger a session would stay blocked or parked, and an operator's action would stay open.

use sprag_core::{action::ActionState, effect::StoreWrite, ids::MessageId, machine::Arrival, message::MessageType};
use sprag_store::Question;
use sprag_transport::{Error, Peeked};
use tracing::warn;

use crate::{config::EndpointConfig, endpoint::Fault};

/// Returns whether the dead-lettered control message has been replaced, now or earlier.
pub(crate) async fn replace(config: &EndpointConfig, dead: &Peeked, arrival: &Arrival) -> Result<bool, Fault> {
    let reason = dead.dead_letter_reason.as_deref().unwrap_or_default();
    // The dead letter stays, and every host finds it again after a restart. A final id records the replacement.
    let marker = MessageId::from(format!("$sprag/resent/{}@{}", dead.sequence, dead.enqueued_at.0));
    let question = Question {
        endpoint: &config.name,
        message_id: Some(&marker),
        source_id: None,
        event_id: &arrival.event_id,
        inbox: false,
        outcome: true,
    };
    let answer = config.store.check(question).await?;
    if answer.is_final {
        return Ok(true);
    }
    let is_needed = match arrival.action {
        Some(id) => config.store.action(id).await?.is_some_and(|action| action.state == ActionState::Open),
        None if arrival.kind == MessageType::DrainTrigger => true,
        None => answer.outcome.is_some_and(|stored| !stored.outcome.is_final()),
    };
    if !is_needed && !has_unfinished_decision(config, arrival).await? {
        return Ok(false);
    }
    let mut message = dead.message.clone();
    message.scheduled_for = None;
    message.first_stored_at = None;
    message.rare_mut().dead_letter_source = None;
    for name in ["DeadLetterReason", "DeadLetterErrorDescription"] {
        message.properties.remove(name);
    }
    message.clear_expiry();
    // Sending comes first, because a second copy of a control message is harmless.
    let sent = config.transport.enqueue(&config.source, message).await;
    let (kind, session) = (arrival.kind.name(), arrival.session.as_ref().map(|session| session.as_str()));
    if let Err(error) = sent {
        warn!(endpoint = %config.name, session, kind, reason, %error, "cannot send a dead-lettered control message again");
        // A refusal would repeat at every poll, and hide all later dead letters.
        return if matches!(error, Error::Unavailable(_) | Error::Full(_)) { Err(error.into()) } else { Ok(false) };
    }
    warn!(endpoint = %config.name, session, kind, reason, "the broker dead-lettered a control message; it was sent again");
    let write = StoreWrite { finals: vec![marker], ..StoreWrite::default() };
    config.store.write(&config.name, write).await?;
    Ok(true)
}

/// Whether the message has ended its event or action in the store, and may not have unblocked its session yet.
async fn has_unfinished_decision(config: &EndpointConfig, arrival: &Arrival) -> Result<bool, sprag_store::Error> {
    let question = Question {
        endpoint: &config.name,
        message_id: arrival.message_id.as_ref(),
        source_id: None,
        event_id: &arrival.event_id,
        inbox: false,
        outcome: false,
    };
    Ok(config.store.check(question).await?.decision.is_some())
}
