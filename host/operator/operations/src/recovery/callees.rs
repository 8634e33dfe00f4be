//! Ends a plain handler's call whose message is gone.

use sprag_api::Result;
use sprag_core::{
    call::{Progress, Record, StoredCall},
    effect::{ExpectedEvent, HistoryKind, HistoryLine, OutcomeGuard, OutcomeWrite, StoreWrite},
    ids::EndpointName,
    message::Message,
    outcome::{Failure, Outcome},
    reason::ReasonKind,
    run::Outgoing,
    time::Timestamp,
    workflow::{CALL_REMOVED, control::Control},
};
use sprag_store::{Error, Store, calls::CallRecords, query::EventRow};
use sprag_transport::Transport;
use sprag_worker::EndpointConfig;

pub(super) async fn find_event(store: &dyn Store, endpoint: &EndpointName, id: &str) -> Result<Option<EventRow>> {
    let rows = store.find_events(id).await?;
    Ok(rows.into_iter().find(|row| row.endpoint == *endpoint && row.outcome.event_id.as_str() == id))
}

/// Makes a call's failure final. Its event is skipped in the same write, so that no operator can resubmit work that the
/// caller has compensated. Returns the new record, or `None` if the call has changed since it was read.
pub(super) async fn close_call(
    records: CallRecords<'_>,
    call: &StoredCall,
    event: Option<EventRow>,
    reason: &str,
    now: Timestamp,
) -> Result<Option<Record>> {
    let Some(record) = call.record.clone() else { return Ok(None) };
    let failure = match &record.progress {
        Progress::Failed { failure, .. } => failure.clone(),
        _ => Failure::new(CALL_REMOVED, reason),
    };
    let progress = Progress::Failed { failure, outcome: Outcome::Skipped };
    let closed = Record { progress, queued_since: None, sequence: None, ..record };
    let mut write = StoreWrite::default();
    // Before the history entry, with which it would put the answer into the outbox. A removed endpoint has no relay.
    call.replace(&mut write, &closed, false);
    if let Some(EventRow { outcome: event, .. }) = event {
        write.expects = Some(match event.outcome {
            Outcome::Pending => ExpectedEvent::Undecided,
            outcome => ExpectedEvent::Decided { outcome, attempts: event.attempts },
        });
        write.history = Some(HistoryLine {
            outcome: Some(Outcome::Skipped),
            attempt: event.attempts,
            reason: Some(reason.to_owned()),
            ..HistoryLine::new(event.event_id.clone(), HistoryKind::Decided, now)
        });
        write.outcome = Some(OutcomeWrite {
            outcome: Outcome::Skipped,
            guard: OutcomeGuard::Resubmitted,
            reason_kind: Some(ReasonKind::Plain),
            reason: Some(reason.to_owned()),
            error: None,
            at: now,
            keep: None,
            ..event
        });
    }
    match records.store.write(records.endpoint, write).await {
        Ok(_) => Ok(Some(closed)),
        Err(Error::StateConflict | Error::EventChanged) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Gives a workflow the final answer to a call whose dead letter is about to be dropped. Ignores other messages.
pub(crate) async fn answer_dead_letter(endpoint: &EndpointConfig, letter: &Message, now: Timestamp) -> Result<()> {
    let Some(Control::Call(address)) = Control::of(letter) else { return Ok(()) };
    let records = endpoint.call_records();
    let call = records.read(address.call().as_str()).await?;
    let Some(record) = call.record.as_ref().filter(|it| it.return_to.is_some() && !it.is_workflow) else {
        return Ok(());
    };
    let event = find_event(records.store, records.endpoint, record.event_id.as_str()).await?;
    // A resubmission gives its own answer.
    let is_resubmitted = event.as_ref().is_some_and(|row| row.open_action.is_some());
    if is_resubmitted || !matches!(record.progress, Progress::Failed { outcome: Outcome::DeadLettered, .. }) {
        return Ok(());
    }
    let closed = close_call(records, &call, event, "the call's dead letter was dropped", now).await?;
    match closed.and_then(|record| record.final_answer(now)) {
        Some(answer) => send(&*endpoint.transport, answer).await,
        None => Ok(()),
    }
}

pub(super) async fn send(transport: &dyn Transport, outgoing: Outgoing) -> Result<()> {
    match transport.enqueue(&outgoing.entity, outgoing.message).await {
        Err(sprag_transport::Error::NoSuchEntity(entity)) => {
            tracing::warn!(%entity, "a workflow's queue has been deleted; declare its endpoint again");
            Ok(())
        }
        sent => Ok(sent?),
    }
}
