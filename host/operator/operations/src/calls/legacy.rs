//! Records of release 0.3.0, in which cancelling a retry and skipping a lost message left the record unchanged.

use sprag_api::{Result, call::Answer};
use sprag_core::{
    call::{CallStatus, Progress, Record},
    effect::HistoryKind,
};
use sprag_worker::EndpointConfig;

use crate::race;

/// The failure with which an operator has ended a call whose record still says that it waits.
pub(super) async fn answer_by_operator(endpoint: &EndpointConfig, record: &Record) -> Result<Option<Answer>> {
    let waits = matches!(record.progress, Progress::Waiting(CallStatus::Retrying | CallStatus::Parked));
    if !waits || record.body_digest.is_some() {
        return Ok(None);
    }
    let Some(row) = race::find_row(endpoint, &record.event_id).await? else { return Ok(None) };
    let history = endpoint.store.history(&endpoint.name, &record.event_id).await?;
    let Some(line) = history.iter().rfind(|line| line.kind != HistoryKind::Duplicate) else { return Ok(None) };
    let is_by_operator = line.kind == HistoryKind::Action && line.outcome == Some(row.outcome.outcome);
    Ok(match Progress::of(&row.outcome, Some(line)) {
        Progress::Failed { failure, outcome } if is_by_operator => Some(Answer::Failed { failure, outcome }),
        _ => None,
    })
}
