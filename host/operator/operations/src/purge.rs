//! Frees storage by purging resolved events ahead of their retention.

use std::time::Duration;

use sprag_api::{Caller, PurgeEvents, Result, view};
use sprag_core::outcome::Outcome;
use sprag_store::{EventPurge, Store};

use super::Host;

/// Events per transaction, so that message processing continues during a purge.
const BATCH: u32 = 1_000;

pub(super) async fn purge_events(host: &Host, request: PurgeEvents, caller: &Caller) -> Result<view::Done> {
    let endpoints = match &request.endpoint {
        Some(name) => std::slice::from_ref(host.endpoint(name)?),
        None => &host.config.endpoints[..],
    };
    // With a cut-off in the future, the purge of a busy endpoint would not end.
    let now = host.now().after(Duration::from_millis(1));
    let before = request.before.map_or(now, |before| before.min(now));
    let mut selections = vec![(Outcome::Completed, request.history), (Outcome::Skipped, request.history)];
    let mut target = format!("{} before {before}", if request.history { "events" } else { "messages" });
    if request.dead_lettered {
        // Replaying a dead letter needs its event, so only the stored copy of the message is deleted.
        selections.push((Outcome::DeadLettered, false));
        target.push_str(", and dead-lettered messages");
    }
    let mut count = 0;
    let result: Result<()> = async {
        for endpoint in endpoints {
            for &(outcome, history) in &selections {
                let purge = EventPurge { endpoint: endpoint.name.clone(), outcome, before, history };
                purge_in_batches(&*endpoint.store, &purge, &mut count).await?;
            }
        }
        Ok(())
    }
    .await;
    // A purge that failed half-way has still deleted data, so it is audited too.
    let done = host.audited(request.endpoint.as_ref(), caller, "purge-events", target, None, count).await;
    result.map(|()| done)
}

async fn purge_in_batches(store: &dyn Store, purge: &EventPurge, count: &mut u64) -> Result<()> {
    loop {
        match store.purge_events(purge, BATCH).await? {
            0 => return Ok(()),
            purged => *count += u64::from(purged),
        }
    }
}
