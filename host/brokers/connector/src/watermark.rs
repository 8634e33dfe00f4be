//! Reports how far the source has been stored. Workflows' timers wait for that time to pass theirs.

use std::{convert::Infallible, sync::Arc, time::Duration};

use sprag_engine::{Feed, Inbound};
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use crate::BrokerProbe;

/// A connector that keeps up delays a timer by up to this long.
const INTERVAL: Duration = Duration::from_millis(500);

/// Errors are only logged, because reading and the lease report an outage of the broker or the engine.
pub(crate) async fn report(mut probe: impl BrokerProbe, feed: &dyn Feed, is_needed: impl Fn() -> bool) -> Infallible {
    loop {
        let began = Instant::now();
        if is_needed() {
            if let Err(error) = probe.wait_until_caught_up().await {
                debug!(%error, "cannot find the end of the connector's source");
            } else if let Err(error) = feed.set_watermark(began.elapsed()).await {
                debug!(%error, "cannot store the connector's watermark");
            }
        }
        sleep_until(began + INTERVAL).await;
    }
}

/// A message that is not stored yet reached the broker after the watermark, whatever its producer's clock said. An
/// earlier time would shorten the workflow's next sleep or timeout, which counts from the signal's arrival.
///
/// A message without a timestamp gets the earliest time possible, so that it cannot miss a timeout.
pub(crate) fn limit_backdating(messages: &mut [Inbound], feed: &dyn Feed) {
    let earliest = Some(feed.watermark().unwrap_or_default());
    for inbound in messages.iter_mut().filter(|inbound| inbound.message.first_stored_at < earliest) {
        Arc::make_mut(&mut inbound.message).first_stored_at = earliest;
    }
}
