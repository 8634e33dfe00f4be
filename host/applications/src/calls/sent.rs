//! The outcome of a message that was sent and not called. It has no call record, so its event gives the answer.

use sprag_api::{
    Error, Result,
    call::{Answer, CallState, CallStatus},
};
use sprag_core::{
    call::Progress,
    effect::{HistoryKind, OutcomeWrite},
    ids::MessageId,
    outcome::Outcome,
    workflow::keys,
};
use sprag_worker::EndpointConfig;

/// `None` if the endpoint has no event for the id. The caller must then check that the id has no call record, because
/// a call has an event too.
pub(super) async fn find_event(endpoint: &EndpointConfig, id: &MessageId) -> Result<Option<OutcomeWrite>> {
    let rows = endpoint.store.find_events(id.as_str()).await?.into_iter();
    let mut own = rows.filter(|row| row.endpoint == endpoint.name && row.outcome.source_id.as_ref() == Some(id));
    match (own.next(), own.next()) {
        (row, None) => Ok(row.map(|row| row.outcome)),
        (_, Some(_)) => Err(no_answer(endpoint, id, "several messages have it")),
    }
}

pub(super) async fn state(endpoint: &EndpointConfig, id: &MessageId, event: &OutcomeWrite) -> Result<CallState> {
    let EndpointConfig { name, store, .. } = endpoint;
    // Such an event may be a call's, whose reply must not appear to be empty.
    let retention = endpoint.call_records().retention;
    if event.outcome.is_final() && store.now().await?.since(event.at) >= retention {
        return Err(no_answer(endpoint, id, "its outcome is past the inbox's retention"));
    }
    if event.outcome == Outcome::Completed
        && let Some(session) = &event.session
        && store.state_get(name, &keys::record(session, &keys::slot(&event.event_type))).await?.is_some()
    {
        let reason = "it has started a workflow, whose result is kept only for a call; start workflows with a call";
        return Err(no_answer(endpoint, id, reason));
    }
    // Only the history tells whether a failure is retried, and who has skipped a message.
    let mut line = None;
    if matches!(event.outcome, Outcome::Failed | Outcome::Skipped) {
        let history = store.history(name, &event.event_id).await?;
        line = history.into_iter().rfind(|line| line.kind != HistoryKind::Duplicate && line.outcome.is_some());
        // A retry has ended between the two reads.
        if line.as_ref().is_some_and(|line| line.outcome != Some(event.outcome) || line.attempt > event.attempts) {
            return Ok(CallState::Waiting(CallStatus::Retrying));
        }
    }
    Ok(match Progress::of(event, line.as_ref()) {
        Progress::Waiting(status) => CallState::Waiting(status),
        Progress::Completed => CallState::Answered(Answer::Completed(None)),
        Progress::Failed { failure, outcome } => CallState::Answered(Answer::Failed { failure, outcome }),
    })
}

fn no_answer(endpoint: &EndpointConfig, id: &MessageId, reason: &str) -> Error {
    Error::Conflict(format!("endpoint {} has no answer for the id {:?}: {reason}", endpoint.name, id.as_str()))
}
