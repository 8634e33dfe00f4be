//! Prepares a delivery for the engine's queue.

use std::{mem, sync::Arc, time::Duration};

use sprag_core::{
    identity,
    ids::{EntityName, MessageId},
    message::{Delivery, LockToken, MessageType, Origin, property},
    reserved_ids::mark_unverified,
};
use sprag_engine::{Inbound, Rejection};
use sprag_transport::Peeked;

/// Azure expresses "never" as a time to live of thousands of years, or as the largest that AMQP's header can hold.
const UNLIMITED_TTL: Duration = Duration::from_millis(u32::MAX as u64);

/// The result can be stored, but not settled.
pub(super) fn unlocked_delivery(peeked: Peeked) -> Delivery {
    Delivery {
        sequence: peeked.sequence,
        origin: Origin::Main,
        lock: LockToken(0),
        delivery_count: peeked.delivery_count,
        max_delivery_count: u32::MAX,
        enqueued_at: peeked.enqueued_at,
        parked_as: None,
        id_assigned: peeked.id_assigned,
        message: Arc::new(peeked.message),
    }
}

/// Takes the message out of the delivery.
pub(super) fn take_inbound(queue: &EntityName, delivery: &mut Delivery) -> Inbound {
    let mut message = Arc::unwrap_or_clone(mem::take(&mut delivery.message));
    if delivery.id_assigned || message.message_id.is_none() {
        // Direct mode knows the message by this id, so its inbox records still match.
        let id = MessageId::from(format!("{queue}#{}@{}", delivery.sequence, delivery.enqueued_at.0));
        message.message_id = identity::usable(Some(&id)).is_ok().then_some(id);
    }
    // Only the engine carries calls and workflows' messages. Timers and signed messages may come from direct mode.
    for name in [property::CALL, property::WORKFLOW] {
        if let Some(value) = message.properties.remove(name) {
            message.set_property(&format!("servicebus.header.{name}"), value);
        }
    }
    mark_unverified(&mut message);
    // The broker has found it due. An engine with a slower clock would let its successors overtake it.
    let due_at = message.scheduled_for.take();
    let arrived_at = delivery.enqueued_at.max(due_at.unwrap_or_default());
    message.first_stored_at = Some(arrived_at);
    // A message that expired while it was parked would leave a gap in its session (P19).
    let ttl = message.time_to_live.filter(|ttl| *ttl < UNLIMITED_TTL && message.session_id.is_none());
    message.clear_expiry();
    let remaining = ttl.map(|ttl| ttl.saturating_sub(sprag_clock::now().since(arrived_at)));
    message.time_to_live = remaining.map(|ttl| ttl.max(Duration::from_millis(1)));
    // Its event was resolved before the mode changed. If `control_key` was removed too, it would run as a new event.
    let is_retry = message.message_type() == MessageType::Retry && message.property(property::SIGNATURE).is_some();
    let rejection = is_retry.then(|| Rejection {
        reason: "RetryFromDirectMode".into(),
        description: "direct mode scheduled this retry before the mode changed; drop it".into(),
    });
    Inbound { message: Arc::new(message), rejection }
}
