//! Finds the events that have failed on a canary.
//!
//! Calls are never resubmitted. A caller who was refused may have ordered again, and a call that still awaits a retry
//! can be refused before its resubmission runs. Neither is a failed handoff, whose run has committed, or an event that
//! an operator has dealt with.

use std::collections::BTreeSet;

use sprag_api::{Cancellation, Result};
use sprag_core::{
    call::Ticket,
    effect::HistoryKind,
    ids::{EndpointName, EventId, HandlerName},
    message::Message,
    outcome::{Outcome, kind},
    seal::Seal,
    time::Timestamp,
    workflow::control::Control,
};
use sprag_endpoints::{
    EndpointDirectory,
    dead_letters::{DROP_VERB, DeadLetterQueue, DeadLetterSelection},
};
use sprag_store::query::{AuditFilter, EventFilter, EventRow, Page};
use sprag_worker::{EndpointConfig, dead_letters};

use crate::record::StoredVersion;

/// The events that are failed or dead-lettered after a run on a canary.
pub(crate) struct CanaryFailures {
    /// Those that may be resubmitted, in the order of arrival.
    pub(crate) messages: Vec<EventRow>,
    pub(crate) calls: u64,
}

pub(crate) async fn find(
    directory: &EndpointDirectory,
    endpoint: &EndpointName,
    name: &HandlerName,
    version: &StoredVersion,
) -> Result<CanaryFailures> {
    let config = directory.endpoint(endpoint)?;
    let skew = config.transport.clock_skew().0 - directory.clock().skew().0;
    let filter = EventFilter {
        endpoint: Some(endpoint.clone()),
        outcomes: vec![Outcome::Failed, Outcome::DeadLettered],
        since: version.canary_since.map(|since| Timestamp(since.0 + skew)),
        digest: Some(version.digest.clone()),
        ..EventFilter::default()
    };
    let mut found = CanaryFailures { messages: Vec::new(), calls: 0 };
    let mut page = Page::default();
    loop {
        let listing = config.records.events(&filter, &page).await?;
        for row in listing.items {
            if row.outcome.handler.as_ref() != Some(name) || row.open_action.is_some() {
                continue;
            }
            let message = config.records.kept_message(endpoint, &row.outcome.event_id).await?;
            if message.as_ref().is_some_and(has_caller) {
                found.calls += 1;
                continue;
            }
            if !is_failed_handoff(&row) && !has_operator_acted(config, &row).await? {
                found.messages.push(row);
            }
        }
        page.after = listing.next;
        if page.after.is_none() {
            break;
        }
    }
    found.messages.sort_unstable_by_key(|row| row.ordinal);
    Ok(found)
}

/// Whether the message is a call, or continues a workflow that a call has started.
fn has_caller(message: &Message) -> bool {
    Ticket::of(message).is_some() || matches!(Control::of(message), Some(Control::Wake { has_caller: true, .. }))
}

fn is_failed_handoff(row: &EventRow) -> bool {
    let kinds = [kind::HANDOFF_EXPIRED, kind::HANDOFF_FAILED];
    row.outcome.error.as_ref().is_some_and(|error| kinds.contains(&error.kind.as_str()))
}

/// Whether an operator has cancelled the event's retry or sent a copy elsewhere since it last failed.
async fn has_operator_acted(config: &EndpointConfig, row: &EventRow) -> Result<bool> {
    let history = config.records.history(&config.name, &row.outcome.event_id).await?;
    let last = history.iter().rfind(|line| line.kind == HistoryKind::Action || line.outcome.is_some());
    Ok(last.is_some_and(|line| line.kind == HistoryKind::Action))
}

/// Removes the events whose dead letters an operator has dropped.
pub(crate) async fn remove_dropped(
    config: &EndpointConfig,
    seal: &Seal,
    version: &StoredVersion,
    rows: &mut Vec<EventRow>,
) -> Result<()> {
    let endpoint = &config.name;
    // Without a drop, a letter can also be missing because its queue forwards dead letters.
    let drops = AuditFilter {
        endpoint: Some(endpoint.clone()),
        verb: Some(DROP_VERB.to_owned()),
        since: version.canary_since,
        ..AuditFilter::default()
    };
    if !config.store.audit(&drops, &Page { after: None, limit: 1 }).await?.items.is_empty() {
        let remaining = events_with_letters(config, seal).await?;
        let before = rows.len();
        rows.retain(|row| {
            row.outcome.outcome != Outcome::DeadLettered || remaining.items.contains(&row.outcome.event_id)
        });
        if !remaining.is_complete && rows.len() < before {
            tracing::warn!(
                %endpoint,
                count = before - rows.len(),
                limit = sprag_transport::SEARCH_LIMIT,
                "dead-lettered events of a withdrawn version are not resubmitted, because the search for their dead \
                 letters stopped at its limit; run `sprag dead-letters replay`"
            );
        }
    }
    Ok(())
}

/// The events that have a message in the endpoint's dead-letter queue.
async fn events_with_letters(endpoint: &EndpointConfig, seal: &Seal) -> Result<DeadLetterSelection<EventId>> {
    let cancellation = &Cancellation::default();
    let queue = DeadLetterQueue { transport: &*endpoint.transport, entity: &endpoint.source, cancellation };
    let mut numbers = queue.select(&[]).await?;
    let mut items = BTreeSet::new();
    while let Some(letters) = queue.next(&mut numbers.items).await? {
        for letter in letters {
            items.insert(dead_letters::identify(endpoint, seal, &letter).await?.event_id);
        }
    }
    Ok(DeadLetterSelection { items, is_complete: numbers.is_complete })
}
