//! Finds the work that an endpoint must finish before another consumer can continue exactly.

use sprag_api::{Result, offsets::UnfinishedWork};
use sprag_core::{outcome::Outcome, workflow::WorkflowStatus};
use sprag_store::{
    query::{EventFilter, Page},
    workflows::WorkflowQuery,
};
use sprag_worker::{
    config::EndpointConfig,
    outbox::{delayed, sender_of},
};

pub(crate) async fn unfinished_work(endpoint: &EndpointConfig) -> Result<Vec<UnfinishedWork>> {
    let found = find_work(endpoint).await?;
    // The counts are not one snapshot, so work can move to a place that was already counted.
    if found.is_empty() { find_work(endpoint).await } else { Ok(found) }
}

async fn find_work(endpoint: &EndpointConfig) -> Result<Vec<UnfinishedWork>> {
    let queue = endpoint.transport.describe(&endpoint.source).await?;
    let unresolved = count_unresolved(endpoint).await?;
    let workflows = count_workflows(endpoint).await?;
    let delayed = delayed::find(&*endpoint.store, &endpoint.name, &|_| true).await?.len() as u64;
    let sizes = endpoint.store.outbox_size().await?;
    let own_sizes = sizes.iter().filter(|(name, _)| sender_of(name) == endpoint.name);
    let outbox: u64 = own_sizes.map(|(_, it)| it.waiting + it.poison).sum();
    let all = [
        ("queued", queue.active, "queued messages", "wait, or resume the endpoint if it is paused"),
        ("parked", queue.parked, "parked messages", "they run once their session's blocking event is resolved"),
        ("scheduled", queue.scheduled, "retries and timers", "wait until they are due"),
        ("delayed", delayed, "delayed outgoing messages", "wait, or cancel them; see `sprag scheduled`"),
        ("dead-letters", queue.dead_letters, "dead letters", "replay or drop them; see `sprag dead-letters`"),
        ("unresolved", unresolved, "failed events and handoffs", "resubmit, settle or skip them; see `sprag events`"),
        ("workflows", workflows, "unfinished workflows", "wait, or cancel them; see `sprag workflows`"),
        ("outbox", outbox, "unsent messages", "wait, or see `sprag outbox`"),
    ];
    let mut found = Vec::new();
    for (kind, count, subject, advice) in all {
        if count > 0 {
            found.push(UnfinishedWork { kind: kind.to_owned(), text: format!("{subject}: {count} ({advice})") });
        }
    }
    Ok(found)
}

async fn count_unresolved(endpoint: &EndpointConfig) -> Result<u64> {
    let outcomes = vec![Outcome::Failed, Outcome::Handoff];
    let filter = EventFilter { endpoint: Some(endpoint.name.clone()), outcomes, ..EventFilter::default() };
    let mut page = Page { after: None, limit: 1_000 };
    let mut count = 0;
    loop {
        let listing = endpoint.store.events(&filter, &page).await?;
        count += listing.items.len() as u64;
        page.after = listing.next;
        if page.after.is_none() {
            return Ok(count);
        }
    }
}

/// Includes workflows that have only kept signals, because the other consumer would get the start without them.
async fn count_workflows(endpoint: &EndpointConfig) -> Result<u64> {
    use WorkflowStatus::{Failing, NotStarted, Running, Waiting};
    let statuses = vec![Failing, Waiting, Running, NotStarted];
    let query = WorkflowQuery { endpoints: vec![endpoint.name.clone()], statuses, ..WorkflowQuery::default() };
    Ok(endpoint.store.workflow_groups(&query).await?.iter().map(|group| group.count).sum())
}
