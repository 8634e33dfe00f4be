//! Lists and cancels scheduled messages.

use async_trait::async_trait;
use sprag_api::{Caller, CancelScheduled, Error, Page, PlaceFilter, Result, ScheduledMessages, view};
use sprag_core::{
    effect::{ActionResult, ActionWrite, HistoryKind, HistoryLine, StoreWrite},
    machine::Arrival,
    message::MessageType,
    outcome::clip,
    time::Timestamp,
};
use sprag_transport::Part;

use super::{Host, convert, listings::peek_places, race};
use sprag_worker::{config::EndpointConfig, dead_letters};

#[async_trait]
impl ScheduledMessages for Host {
    async fn scheduled(&self, filter: PlaceFilter, page: Page) -> Result<view::Listing<view::ScheduledMessage>> {
        let part = sprag_api::Part::Scheduled;
        peek_places(self, &filter, true, part, page, usize::MAX, |entity, endpoint, label, peeked| {
            Some(view::ScheduledMessage {
                entity: entity.clone(),
                endpoint: endpoint.cloned(),
                sequence_number: peeked.sequence,
                kind: convert::scheduled_kind(&peeked.message).to_owned(),
                event_id: label.event_id,
                message_id: peeked.message.message_id.clone(),
                event_type: label.event_type,
                session: peeked.message.session_id.clone(),
                attempt: convert::attempt(&peeked.message),
                due_at: peeked.message.scheduled_for.map(Into::into),
                enqueued_at: peeked.enqueued_at.into(),
            })
        })
        .await
    }

    async fn cancel_scheduled(&self, request: CancelScheduled, caller: &Caller) -> Result<view::Done> {
        let (entity, sequence, caller) = (&request.entity, request.sequence_number, &caller.because(request.reason));
        let transport = self.transport_of(entity).await?;
        let endpoint = self.reader_of(entity);
        // Once it is gone, nothing tells what it was.
        let mut cancelled = None;
        if let Some(endpoint) = endpoint
            && let scan = transport.peek_bounded(entity, Part::Scheduled, None, sequence, 1).await?
            && let Some(peeked) = scan.messages.iter().find(|peeked| peeked.sequence == sequence)
        {
            let arrival = dead_letters::read(endpoint, &self.config.seal, peeked);
            if arrival.kind == MessageType::DrainTrigger {
                let text = "this message resumes a session that is backing off; skip the waiting event instead";
                return Err(Error::Conflict(text.to_owned()));
            }
            // Closed first: a message without its action is ignored, but an action without its message stays open.
            if let Some(id) = arrival.action {
                let result = ActionResult::Conflict { text: format!("cancelled by {}", caller.name) };
                let write =
                    StoreWrite { action: Some(ActionWrite { id, result, at: self.now() }), ..StoreWrite::default() };
                endpoint.store.write(&endpoint.name, write).await?;
            }
            cancelled = Some((endpoint, arrival, peeked.message.scheduled_for));
        }
        transport.cancel_scheduled(entity, sequence).await?;
        if let Some((endpoint, arrival, due)) = cancelled
            && let Err(error) = note(self, endpoint, &arrival, due, caller).await
        {
            let (endpoint, event) = (&endpoint.name, &arrival.event_id);
            tracing::warn!(%endpoint, %event, %error, "cannot record a cancellation in the event's history");
        }
        let target = format!("{entity}#{sequence}");
        Ok(self.audited(endpoint.map(|it| &it.name), caller, "scheduled-cancel", target, None, 1).await)
    }
}

/// Adds a cancelled retry or deadline to the history of its event.
async fn note(
    host: &Host,
    endpoint: &EndpointConfig,
    arrival: &Arrival,
    due: Option<Timestamp>,
    caller: &Caller,
) -> Result<()> {
    let what = match arrival.kind {
        MessageType::Retry => "its retry",
        MessageType::HandoffExpired => "its deadline",
        _ => return Ok(()),
    };
    let Some(event) = race::find_row(endpoint, &arrival.event_id).await? else { return Ok(()) };
    let due = due.map(|at| format!(", due {at},")).unwrap_or_default();
    let why = caller.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    let line = HistoryLine {
        // It stays as it is, until an operator does something.
        outcome: Some(event.outcome.outcome),
        attempt: arrival.follows,
        reason: Some(clip(&format!("{what}{due} was cancelled{why}"))),
        by: Some(caller.name.clone()),
        ..HistoryLine::new(arrival.event_id.clone(), HistoryKind::Action, host.now())
    };
    endpoint.store.write(&endpoint.name, StoreWrite { history: Some(line), ..StoreWrite::default() }).await?;
    Ok(())
}
