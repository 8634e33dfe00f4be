//! Tells whether other hosts serve an endpoint.

use std::time::Duration;

use sprag_store::Error;
use sprag_worker::{EndpointConfig, announced_hosts};

const POLL: Duration = Duration::from_millis(250);

/// A stopped host's announcement lasts for some seconds, so this waits until all expire or one is renewed. `cause` is
/// logged before that wait.
pub(crate) async fn has_running_hosts(endpoint: &EndpointConfig, cause: &str) -> Result<bool, Error> {
    let first = announced_hosts(endpoint).await?;
    if first.is_empty() {
        return Ok(false);
    }
    tracing::info!(endpoint = %endpoint.name, "{cause}; checking that its hosts have stopped");
    loop {
        tokio::time::sleep(POLL).await;
        let hosts = announced_hosts(endpoint).await?;
        if hosts.is_empty() || hosts.iter().any(|host| !first.contains(host)) {
            return Ok(!hosts.is_empty());
        }
    }
}
