//! Calls of release 0.3.0. It recorded no acceptances, and left a call's record unchanged when an operator cancelled
//! its retry or skipped its lost message.

use sprag_api::{Result, call::Answer};
use sprag_core::{
    call::{CallStatus, Progress, Record},
    effect::HistoryKind,
    ids::SequenceNumber,
};
use sprag_endpoints::events::find_row;
use sprag_transport::Part;
use sprag_worker::{EndpointConfig, calls};
use tokio::sync::Mutex;

/// In the order in which messages move, so that one that moves during the search is found in its next place.
const PARTS: [Part; 3] = [Part::Active, Part::Parked, Part::DeadLetters];
const PAGE: usize = 500;

/// Where the search for one endpoint's undelivered calls continues, in each of [`PARTS`].
pub(super) struct QueueSearch(Mutex<[SequenceNumber; PARTS.len()]>);

impl Default for QueueSearch {
    fn default() -> Self {
        Self(Mutex::new([SequenceNumber(0); PARTS.len()]))
    }
}

impl QueueSearch {
    /// Records the acceptance of each call that no worker has seen yet. A host reads each waiting message once.
    pub(super) async fn adopt_waiting_calls(&self, endpoint: &EndpointConfig) -> Result<()> {
        let mut positions = self.0.lock().await;
        for (part, next) in PARTS.into_iter().zip(positions.iter_mut()) {
            loop {
                let page = endpoint.transport.peek(&endpoint.source, part, None, *next, PAGE).await?;
                let Some(last) = page.iter().map(|peeked| peeked.sequence).max() else { break };
                for peeked in &page {
                    calls::adopt(endpoint, &peeked.message, peeked.sequence).await?;
                }
                *next = SequenceNumber(last.0 + 1);
            }
        }
        Ok(())
    }
}

/// The failure with which an operator has ended a call whose record still says that it waits.
pub(super) async fn answer_by_operator(endpoint: &EndpointConfig, record: &Record) -> Result<Option<Answer>> {
    let waits = matches!(record.progress, Progress::Waiting(CallStatus::Retrying | CallStatus::Parked));
    if !waits || record.body_digest.is_some() {
        return Ok(None);
    }
    let Some(row) = find_row(endpoint, &record.event_id).await? else { return Ok(None) };
    let history = endpoint.store.history(&endpoint.name, &record.event_id).await?;
    let Some(line) = history.iter().rfind(|line| line.kind != HistoryKind::Duplicate) else { return Ok(None) };
    let is_by_operator = line.kind == HistoryKind::Action && line.outcome == Some(row.outcome.outcome);
    Ok(match Progress::of(&row.outcome, Some(line)) {
        Progress::Failed { failure, outcome } if is_by_operator => Some(Answer::Failed { failure, outcome }),
        _ => None,
    })
}
