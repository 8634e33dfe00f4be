//! Detects a duplicate that arrived within the inbox's retention, but waited until its record was purged.
//!
//! The purge waits only for the active messages of the host's own engine. For a copy that was parked, or that waited on
//! a remote broker, the event's outcome takes the place of the record for as long as the history is kept.

use sprag_core::{
    machine::{Answer, Arrival, Ownership},
    message::MessageType,
    outcome::Outcome,
};
use sprag_store::Error;

use crate::{endpoint::Endpoint, inbox::purges};

/// Queries the store only for a message that has completed before and has no inbox record.
pub(crate) async fn is_delayed_duplicate(
    endpoint: &Endpoint,
    arrival: &Arrival,
    answer: &Answer,
) -> Result<bool, Error> {
    let config = &endpoint.config;
    let Some(inbox) = &config.inbox else { return Ok(false) };
    let is_completed = answer.outcome.as_ref().is_some_and(|stored| stored.outcome == Outcome::Completed);
    if !is_completed || answer.is_done() {
        return Ok(false);
    }
    if arrival.kind != MessageType::Event || arrival.unusable.is_some() || arrival.ownership(answer) != Ownership::Own {
        return Ok(false);
    }
    let rows = config.store.find_events(arrival.event_id.as_str()).await?;
    let own = rows.iter().find(|row| row.endpoint == config.name && row.outcome.event_id == arrival.event_id);
    let Some(row) = own.filter(|row| row.outcome.outcome == Outcome::Completed) else { return Ok(false) };
    let completed_at = row.outcome.at;
    let expired_at = completed_at.after(inbox.retention);
    // The record has not expired, so it was purged to let the message run again.
    if endpoint.now() < expired_at {
        return Ok(false);
    }
    // A scheduled message that is due while all hosts are down is enqueued only when one starts.
    let was_due_in_time = arrival.message.scheduled_for.is_some_and(|due| (completed_at..=expired_at).contains(&due));
    let arrived_at = arrival.message.first_stored_at.filter(|_| inbox.has_broker_times).unwrap_or(arrival.enqueued_at);
    if arrived_at > expired_at && !was_due_in_time {
        return Ok(false);
    }
    Ok(!purges::was_purged(config, completed_at).await?)
}
