//! Applies and confirms a receiver's dispositions.

use sprag_amqp::{
    connection::{Disposed, OutgoingKey},
    performative::{AmqpError, DeliveryState},
    value::{Map, Value},
};
use sprag_core::message::LockToken;
use sprag_embedded::{
    Operation,
    client::{Error, Settle},
};

use super::{connection::Connection, jobs::Done, links::Links};
use crate::amqp::{
    failure::{Failure, named},
    message::modified_properties,
};

const REASON: &str = "DeadLetterReason";
const DESCRIPTION: &str = "DeadLetterErrorDescription";

pub(super) fn handle_disposition(
    conn: &mut Connection,
    links: &mut Links,
    deliveries: Vec<Disposed>,
    is_settled: bool,
    state: Option<&DeliveryState>,
) {
    let Some(settle) = to_settlement(state, is_settled).transpose() else { return };
    for Disposed { link, key: delivery, tag } in deliveries {
        conn.touch(link);
        let Some(lock) = conn.context.tokens.lock(&tag) else { continue };
        let admitted = conn.context.engine.meter().admit(Operation::Settle).map_err(Failure::from);
        let settle = match admitted.and_then(|()| settle.clone()) {
            Ok(settle) => settle,
            // The delivery ends, but the client keeps the lock.
            Err(failure) => {
                if !is_settled {
                    conn.settle_outgoing(delivery, &failure.to_rejection());
                }
                links.forget_delivery(conn, lock);
                continue;
            }
        };
        let Some(receiver) = links.receiver(link) else { continue };
        if let Some(unsettled) = conn.unsettled.get_mut(&lock) {
            unsettled.is_settling = true;
        }
        let (consumer, outcome) = (receiver.consumer.clone(), state.filter(|_| !is_settled).map(echo));
        conn.jobs.write(async move {
            let result = consumer.settle(lock, settle).await;
            Done::Settled { delivery, lock, outcome, result }
        });
    }
}

/// Reports the result of a settlement, if the client awaits an `outcome`.
pub(super) fn confirm(
    conn: &mut Connection,
    delivery: OutgoingKey,
    outcome: Option<DeliveryState>,
    result: Result<(), Error>,
) {
    let error = result.inspect_err(|error| tracing::debug!(%error, "a settlement failed")).err();
    if let Some(outcome) = outcome {
        conn.settle_outgoing(delivery, &error.map_or(outcome, |error| Failure::from(error).to_rejection()));
    }
}

/// Ends the deliveries of messages that a management request has settled.
pub(super) fn end_deliveries(conn: &mut Connection, links: &mut Links, locks: &[LockToken]) {
    for lock in locks {
        match links.forget_delivery(conn, *lock) {
            // Azure is not known to settle the link's delivery too, so a client must not depend on it.
            Some(delivery) if conn.context.is_strict() => conn.amqp.forget_outgoing(delivery),
            Some(delivery) => conn.settle_outgoing(delivery, &DeliveryState::Accepted),
            None => {}
        }
    }
}

/// Returns `None` if the disposition only reports progress.
fn to_settlement(state: Option<&DeliveryState>, is_settled: bool) -> Result<Option<Settle>, Failure> {
    // A delivery that is settled without an outcome has not been processed.
    let Some(state) = state else { return Ok(is_settled.then_some(Settle::Release)) };
    Ok(Some(match state {
        DeliveryState::Received { .. } => return Ok(None),
        DeliveryState::Accepted => Settle::Complete,
        DeliveryState::Released => Settle::Release,
        DeliveryState::Modified { undeliverable_here, message_annotations, .. } => {
            let modified = modified_properties(message_annotations, &[])?;
            if *undeliverable_here { Settle::Defer { modified } } else { Settle::Abandon { modified } }
        }
        DeliveryState::Rejected(None) => Settle::DeadLetter { reason: None, description: None, modified: Vec::new() },
        DeliveryState::Rejected(Some(error)) => dead_letter(error)?,
        DeliveryState::Transactional { .. } | DeliveryState::Declared { .. } => return Err(Failure::transactions()),
    }))
}

fn dead_letter(error: &AmqpError) -> Result<Settle, Failure> {
    let text = |key: &str| error.info.get(key).and_then(Value::as_str).map(str::to_owned);
    // Clients other than the Service Bus SDKs send a plain AMQP error.
    let condition = (error.condition != named::DEAD_LETTER).then(|| error.condition.to_string());
    // A reason or description of another type is an ordinary property.
    let is_text = |key: &&str| matches!(error.info.get(key), Some(Value::Null | Value::String(_) | Value::Symbol(_)));
    let consumed: Vec<&str> = [REASON, DESCRIPTION].into_iter().filter(is_text).collect();
    Ok(Settle::DeadLetter {
        reason: text(REASON).or(condition),
        description: text(DESCRIPTION).or_else(|| error.description.clone()),
        modified: modified_properties(&error.info, &consumed)?,
    })
}

/// The outcome that confirms `requested`. The Python SDK compares the two, and takes an error in it for a failure.
fn echo(requested: &DeliveryState) -> DeliveryState {
    match *requested {
        DeliveryState::Rejected(_) => DeliveryState::Rejected(None),
        DeliveryState::Modified { delivery_failed, undeliverable_here, .. } => {
            DeliveryState::Modified { delivery_failed, undeliverable_here, message_annotations: Map::new() }
        }
        _ => requested.clone(),
    }
}
