//! Keeps a workflow's timer from overtaking a message that was durable before it.

use sprag_core::{
    ids::{MessageId, SessionId},
    message::Message,
    time::Timestamp,
    workflow::InputBacklog,
};
use sprag_runtime::RunInput;
use sprag_transport::{Error, Watermark};

use crate::config::EndpointConfig;

/// When the message was first both stored and due. The enqueue time caps it, because a producer's clock may be ahead.
pub(crate) fn durable_at(delivery: &RunInput) -> Timestamp {
    first_durable_at(&delivery.message, delivery.enqueued_at)
}

/// The same for a message that has not been delivered.
pub(super) fn first_durable_at(message: &Message, enqueued_at: Timestamp) -> Timestamp {
    message.first_stored_at.max(message.scheduled_for).map_or(enqueued_at, |at| at.min(enqueued_at))
}

/// Looks for input that timers up to `until` have to wait for. The caller holds the session and its unsettled wake.
/// The engine counts messages instead of comparing ids, because a retry or resubmission of the wake has another id.
pub(crate) async fn check(
    config: &EndpointConfig,
    session: &SessionId,
    wake: &MessageId,
    until: Timestamp,
) -> Result<InputBacklog, Error> {
    let Some(pending) = config.transport.pending_input(&config.source, session, until).await? else {
        return Ok(InputBacklog::None);
    };
    let is_connector_behind = match pending.watermark {
        Watermark::Unknown => true,
        Watermark::At(watermark) => watermark <= until,
    };
    if pending.is_upstream || config.has_connector && is_connector_behind {
        tracing::debug!(endpoint = %config.name, %wake, %until, ?pending, "a timer waits for earlier input");
        return Ok(InputBacklog::Upstream);
    }
    Ok(if pending.is_queued { InputBacklog::Queued } else { InputBacklog::None })
}
