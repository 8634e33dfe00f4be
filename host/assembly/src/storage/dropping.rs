//! Keeps room in the embedded engine, at the expense of the endpoints that set `drop_history_when_full`.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use sprag_core::ids::EndpointName;
use sprag_embedded::{Engine, HistoryCursor};
use sprag_worker::{Stop, Wait};
use tokio::time::Instant;

/// Below the health check's threshold, which then warns only if dropping is not enough. The rest absorbs bursts.
pub(super) const DROP_AT_PERCENT: u64 = 75;

/// While there is room, a poll reads only memory.
const POLL: Duration = Duration::from_millis(100);
/// Each round starts at the oldest event again, because sessions may have been unblocked.
const ROUND: Duration = Duration::from_secs(60);

pub(super) async fn keep_room(
    engine: &Engine,
    endpoints: &[EndpointName],
    max_size: u64,
    total: &AtomicU64,
    stop: &Stop,
) {
    let target = max_size * DROP_AT_PERCENT / 100;
    let mut cursor = HistoryCursor::default();
    let mut round_started = Instant::now();
    while !stop.is_set() {
        let pause = match engine.drop_history(endpoints, target, cursor).await {
            Ok((_, next)) if next == cursor => POLL,
            Ok((dropped, next)) => {
                cursor = next;
                if dropped > 0 && total.fetch_add(dropped.into(), Relaxed) == 0 {
                    tracing::info!("the engine uses {DROP_AT_PERCENT}% of max_size; dropping the oldest history");
                }
                continue;
            }
            Err(error) => {
                tracing::warn!(%error, "cannot drop history; retrying in a minute");
                ROUND
            }
        };
        if stop.pause(pause).await == Wait::Passed && round_started.elapsed() >= ROUND {
            cursor = HistoryCursor::default();
            round_started = Instant::now();
        }
    }
}
