//! Pauses an endpoint while an administrator has disabled its source in the broker.

use std::{sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::endpoint::Endpoint;

/// The time between checks while the source is disabled or failing.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) async fn watch(endpoint: Arc<Endpoint>) {
    if endpoint.config.transport.metered().is_some() {
        tokio::select! {
            () = poll(&endpoint) => {}
            () = endpoint.stop.wait() => {}
        }
    }
}

async fn poll(endpoint: &Endpoint) {
    let config = &endpoint.config;
    loop {
        // Another error ends the pause too, so that receiving fails and reports it.
        let reason = config.transport.disabled(&config.source).await.unwrap_or_else(|error| {
            debug!(endpoint = %config.name, %error, "cannot check whether the source is disabled");
            None
        });
        let is_enabled = reason.is_none();
        config.intake.set_disabled(&config.name, reason);
        sleep(MIN_INTERVAL).await;
        if is_enabled {
            let _elapsed = timeout(MAX_INTERVAL - MIN_INTERVAL, config.intake.source_error.notified()).await;
        }
    }
}
