//! Detects a parked retry or resubmission whose job a copy of its message has started meanwhile (P42).
//!
//! A claim reads only one page of deferred events, so in a long drain it can miss a former blocker and run its copy.
//! Checking the parked retry takes one query, whereas checking for the copy would take one for each drained message.

use sprag_core::{
    machine::Arrival,
    message::{MessageType, Origin},
    outcome::Outcome,
};
use sprag_store::Error;

use crate::config::EndpointConfig;

pub(crate) async fn is_overtaken_by_copy(config: &EndpointConfig, arrival: &Arrival) -> Result<bool, Error> {
    if arrival.origin != Origin::Parked || !matches!(arrival.kind, MessageType::Retry | MessageType::Resubmission) {
        return Ok(false);
    }
    let Some(source_id) = &arrival.stands_for else { return Ok(false) };
    if arrival.may_share_source_id() {
        return Ok(false);
    }
    let mut rows = config.store.find_events(source_id.as_str()).await?;
    rows.retain(|row| {
        row.endpoint == config.name
            && row.outcome.session == arrival.session
            && row.outcome.source_id.as_ref() == Some(source_id)
    });
    let Some(own) = rows.iter().find(|row| row.outcome.event_id == arrival.event_id) else { return Ok(false) };
    // An event that has never run was no blocker, so only the inbox decides whether it is a duplicate.
    if own.outcome.attempts == 0 {
        return Ok(false);
    }
    Ok(rows.iter().any(|row| {
        row.outcome.event_id != arrival.event_id
            && matches!(row.outcome.outcome, Outcome::Handoff | Outcome::Completed)
            && row.outcome.at >= own.outcome.at
    }))
}
