//! Forwards NimBus's `ProcessDeferredRequest`s to their sessions, because only a session's holder may drain it.

use std::{sync::Arc, time::Duration};

use sprag_clock::Backoff;
use sprag_core::{format::nimbus, ids::SessionId, message::Value};
use sprag_transport::{DeferredProcessor, Error};
use tracing::warn;

use crate::{deferral::recount, endpoint::Endpoint};

const RECEIVE_WAIT: Duration = Duration::from_secs(60);
const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

pub(crate) async fn forward(endpoint: Arc<Endpoint>) {
    let config = &endpoint.config;
    let Some(processor) = config.transport.metered().and_then(|it| it.deferred_processor(&config.source)) else {
        return;
    };
    let mut delays = RETRY_DELAYS;
    while !endpoint.is_stopping() {
        match forward_next(&endpoint, &*processor).await {
            Ok(()) => delays = RETRY_DELAYS,
            Err(error) => {
                warn!(endpoint = %config.name, %error, "cannot process the subscription DeferredProcessor; retrying");
                endpoint.pause(delays.next_delay()).await;
            }
        }
    }
}

async fn forward_next(endpoint: &Endpoint, processor: &dyn DeferredProcessor) -> Result<(), Error> {
    let config = &endpoint.config;
    let Some(request) = processor.receive(RECEIVE_WAIT).await? else { return Ok(()) };
    // NimBus's own processor has the same fallback and dead-letter reason.
    let names =
        [request.message.session_id.as_ref().map(SessionId::as_str), request.message.text_property("SessionId")];
    let Some(session) = names.into_iter().flatten().find(|name| !name.is_empty()) else {
        warn!(endpoint = %config.name, "a ProcessDeferredRequest names no session; it becomes a dead letter");
        return processor.dead_letter(request.lock, "No SessionId").await;
    };
    let mut trigger = recount::new_trigger(endpoint, &session.into());
    // The header marks the trigger as a request for a recount.
    trigger.set_property(nimbus::TO, Value::string(config.name.as_str()));
    endpoint.rules.seal.sign(&mut trigger);
    // Receiving the request again for each try would use up its deliveries.
    let mut delays = RETRY_DELAYS;
    while let Err(error) = config.transport.enqueue(&config.source, trigger.clone()).await {
        if !matches!(error, Error::Unavailable(_) | Error::Full(_)) || endpoint.is_stopping() {
            return Err(error);
        }
        warn!(endpoint = %config.name, session, %error, "cannot forward a ProcessDeferredRequest; retrying");
        endpoint.pause(delays.next_delay()).await;
    }
    processor.complete(request.lock).await
}
