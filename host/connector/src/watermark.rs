//! Reports how far the source has been stored. Workflows' timers wait for that time to pass theirs.

use std::{convert::Infallible, time::Duration};

use sprag_engine::Feed;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use crate::BrokerProbe;

/// A connector that keeps up delays a timer by up to this long.
const INTERVAL: Duration = Duration::from_millis(500);

/// Errors are only logged, because reading and the lease report an outage of the broker or the engine.
pub(crate) async fn report(mut probe: impl BrokerProbe, feed: &dyn Feed) -> Infallible {
    loop {
        let began = Instant::now();
        if let Err(error) = probe.wait_until_caught_up().await {
            debug!(%error, "cannot find the end of the connector's source");
        } else if let Err(error) = feed.set_watermark(began.elapsed()).await {
            debug!(%error, "cannot store the connector's watermark");
        }
        sleep_until(began + INTERVAL).await;
    }
}
