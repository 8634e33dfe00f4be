//! Finds the events that have failed on a canary.
//!
//! Calls are never resubmitted. A caller who was refused may have ordered again, and a call that still awaits a retry
//! can be refused before its resubmission runs. Neither is a failed handoff, whose run has committed, or an event that
//! an operator has dealt with.

use sprag_api::Result;
use sprag_core::{
    call::Ticket,
    effect::HistoryKind,
    ids::{EndpointName, HandlerName},
    message::Message,
    outcome::{Outcome, kind},
    time::Timestamp,
    workflow::control::Control,
};
use sprag_endpoints::EndpointDirectory;
use sprag_store::query::{EventFilter, EventRow, Page};
use sprag_worker::EndpointConfig;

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
