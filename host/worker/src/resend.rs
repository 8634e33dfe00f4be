//! Sends a session's control messages again after the broker has dead-lettered them.
//!
//! Control messages have no time to live, but Service Bus expires them with any other message of their session. Without
//! its retry or drain trigger a session would stay blocked or parked, and an operator's action would stay open.

use sprag_core::{
    action::ActionState,
    effect::StoreWrite,
    ids::MessageId,
    machine::Arrival,
    message::{MessageType, Origin},
};
use sprag_store::Question;
use sprag_transport::{Error, Peeked};
use tracing::warn;

use crate::{dead_letters, endpoint::Endpoint};

/// Returns whether the dead letter is a control message that has been replaced, now or earlier.
pub(crate) async fn replace(endpoint: &Endpoint, dead: &Peeked) -> Result<bool, String> {
    let Endpoint { config, rules, .. } = endpoint;
    let arrival = dead_letters::read(config, &rules.seal, dead);
    let reason = dead.dead_letter_reason.as_deref().unwrap_or_default();
    if !rules.sessions || !is_replaceable(&arrival, reason) {
        return Ok(false);
    }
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
    let answer = config.store.check(question).await.map_err(|error| error.to_string())?;
    if answer.is_final {
        return Ok(true);
    }
    let is_needed = match arrival.action {
        Some(id) => {
            let action = config.store.action(id).await.map_err(|error| error.to_string())?;
            action.is_some_and(|action| action.state == ActionState::Open)
        }
        None if arrival.kind == MessageType::DrainTrigger => true,
        None => answer.outcome.is_some_and(|stored| !stored.outcome.is_final()),
    };
    if !is_needed {
        return Ok(false);
    }
    let mut message = dead.message.clone();
    message.scheduled_for = None;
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
        return if matches!(error, Error::Unavailable(_) | Error::Full(_)) {
            Err(error.to_string())
        } else {
            Ok(false)
        };
    }
    warn!(endpoint = %config.name, session, kind, reason, "the broker dead-lettered a control message; it was sent again");
    let write = StoreWrite { finals: vec![marker], ..StoreWrite::default() };
    config.store.write(&config.name, write).await.map_err(|error| error.to_string())?;
    Ok(true)
}

fn is_replaceable(arrival: &Arrival, reason: &str) -> bool {
    let is_control = arrival.kind != MessageType::Event && arrival.origin == Origin::Main;
    match reason {
        "TTLExpiredException" => is_control,
        // A retry or resubmission runs a handler, and sending it again would defeat the delivery limit.
        "MaxDeliveryCountExceeded" => is_control && !dead_letters::is_of_event(arrival),
        _ => false,
    }
}
