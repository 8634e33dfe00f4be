//! Lists and cancels scheduled messages.

use std::sync::Arc;

use sprag_api::{Caller, CancelScheduled, Error, Page, PlaceFilter, Result, ScheduledMessages, view};
use sprag_core::{
    effect::{ActionResult, ActionWrite, HistoryKind, HistoryLine, OutcomeWrite, StoreWrite},
    ids::{EndpointName, EntityName},
    machine::{self, Arrival},
    message::MessageType,
    outcome::clip,
    seal::Seal,
    session_state::SessionState,
    time::Timestamp,
    timer::{self, Timer},
    workflow::{CANCEL_TYPE, control::Control},
};
use sprag_endpoints::{AuditWriter, EndpointDirectory, events::find_row};
use sprag_macros::async_trait;
use sprag_transport::{Part, Peeked};
use sprag_worker::{calls, config::EndpointConfig, dead_letters};

use crate::{convert, delayed, history, labels::Label, listings::cursor, queues::QueueService};

pub(crate) struct ScheduledMessageService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) audit: AuditWriter,
    pub(crate) seal: Seal,
    pub(crate) queues: Arc<QueueService>,
}

impl ScheduledMessageService {
    async fn list_queues(&self, filter: &PlaceFilter, page: Page) -> Result<view::Listing<view::ScheduledMessage>> {
        let part = sprag_api::Part::Scheduled;
        let describe = |entity: &EntityName, endpoint: Option<&EndpointName>, label: Label, peeked: Peeked| {
            let timer = Timer::of(&peeked.message);
            let message = view::ScheduledMessage {
                entity: entity.clone(),
                endpoint: endpoint.cloned(),
                sequence_number: peeked.sequence,
                kind: convert::scheduled_kind(&peeked.message).to_owned(),
                event_id: label.event_id,
                message_id: peeked.message.message_id.clone(),
                event_type: label.event_type,
                session: peeked.message.session_id.clone(),
                attempt: convert::attempt(&peeked.message),
                timer: timer.map(|timer| timer.name.to_owned()),
                cancelled: false,
                is_internal: peeked.message.message_type() == MessageType::DrainTrigger
                    || matches!(Control::of(&peeked.message), Some(Control::Wake { .. })),
                due_at: peeked.message.scheduled_for.map(Into::into),
                enqueued_at: peeked.enqueued_at.into(),
            };
            Some((message, timer.map(|timer| timer.id.to_owned())))
        };
        let found = self.queues.peek_places(filter, true, part, page, usize::MAX, describe).await?;
        let mut items = Vec::new();
        for (mut message, timer_id) in found.items {
            if let (Some(endpoint), Some(name), Some(id)) = (&message.endpoint, &message.timer, timer_id) {
                let key = timer::key(message.session.as_ref(), name);
                let stored = self.directory.endpoint(endpoint)?.store.state_get(endpoint, &key).await?;
                message.cancelled = stored.is_none_or(|stored| stored.value != id);
            }
            items.push(message);
        }
        Ok(view::Listing { items, next: found.next })
    }
}

#[async_trait]
impl ScheduledMessages for ScheduledMessageService {
    /// The queues' messages come first, and then those for RabbitMQ and Kafka.
    async fn scheduled(&self, filter: PlaceFilter, page: Page) -> Result<view::Listing<view::ScheduledMessage>> {
        let limit = page.limit;
        let after = page.after.as_ref().and_then(|it| it.strip_prefix(delayed::CURSOR_PREFIX)).map(str::to_owned);
        let senders = delayed::senders(&self.directory, filter.entity.as_ref()).await?;
        let mut items = Vec::new();
        if after.is_none() {
            match self.list_queues(&filter, page).await {
                Ok(listing) if listing.next.is_none() => items = listing.items,
                Err(Error::NotFound(_)) if senders.iter().any(|sender| sender.matches(&filter)) => {}
                result => return result,
            }
        }
        let from = cursor(&Page { after, limit })?;
        let rest = delayed::list(&senders, &filter, from, limit as usize - items.len()).await?;
        items.extend(rest.items);
        Ok(view::Listing { items, next: rest.next })
    }

    async fn cancel_scheduled(&self, request: CancelScheduled, caller: &Caller) -> Result<view::Done> {
        let entity = &request.entity;
        let sequence = request.sequence_number;
        let caller = &caller.because(request.reason);
        let target = format!("{entity}#{sequence}");
        if let Some(sender) = delayed::cancel(&self.directory, entity, sequence).await? {
            let endpoint = Some(&sender).filter(|name| self.directory.endpoint(name).is_ok());
            return Ok(self.audit.record_done(endpoint, caller, "scheduled-cancel", target, None, 1).await);
        }
        let transport = self.directory.transport_of(entity).await?;
        let endpoint = self.directory.reader_of(entity);
        // Peek first, because a cancelled message cannot be identified.
        let mut unrecorded = None;
        let mut has_answered_call = false;
        if let Some(endpoint) = endpoint
            && let scan = transport.peek_bounded(entity, Part::Scheduled, None, sequence, 1).await?
            && let Some(peeked) = scan.messages.iter().find(|peeked| peeked.sequence == sequence)
        {
            let arrival = dead_letters::read(endpoint, &self.seal, peeked);
            if arrival.kind == MessageType::DrainTrigger {
                let text = "this message resumes a session that is backing off; skip the waiting event instead";
                return Err(Error::Conflict(text.to_owned()));
            }
            let is_wake = matches!(Control::of(&arrival.message), Some(Control::Wake { .. }));
            if is_wake && matches!(arrival.kind, MessageType::Event | MessageType::Retry) {
                let text = format!("this message continues a workflow; to end that, send its session a {CANCEL_TYPE}");
                return Err(Error::Conflict(text));
            }
            // Closed first: a message without its action is ignored, but an action without its message stays open.
            if let Some(id) = arrival.action {
                let result = ActionResult::Conflict { text: format!("cancelled by {}", caller.name) };
                let write = StoreWrite {
                    action: Some(ActionWrite { id, result, at: self.directory.now() }),
                    ..StoreWrite::default()
                };
                endpoint.store.write(&endpoint.name, write).await?;
            }
            let line = describe_cancellation(&arrival, peeked.message.scheduled_for, caller, self.directory.now());
            if let Some(line) = line {
                has_answered_call = answer_call(endpoint, &arrival, &line).await?;
                unrecorded = (!has_answered_call).then_some((endpoint, line));
            }
        }
        match transport.cancel_scheduled(entity, sequence).await {
            // The retry has just become due, but the call's answer keeps it from running.
            Err(sprag_transport::Error::NoSuchScheduled(..)) if has_answered_call => {}
            result => result?,
        }
        if let Some((endpoint, line)) = unrecorded {
            let event = &line.event_id;
            let describe = |event: &OutcomeWrite| HistoryLine {
                outcome: Some(event.outcome),
                // A resubmission does not name the attempt that it follows.
                attempt: if line.attempt == 0 { event.attempts } else { line.attempt },
                ..line.clone()
            };
            if let Err(error) = history::append(&*endpoint.store, &endpoint.name, event, describe).await {
                let endpoint = &endpoint.name;
                tracing::warn!(%endpoint, %event, %error, "cannot record a cancellation in the event's history");
            }
        }
        Ok(self.audit.record_done(endpoint.map(|it| &it.name), caller, "scheduled-cancel", target, None, 1).await)
    }
}

/// Answers the caller that waits for this retry with the last failure, and adds `line` to the history in the same
/// write. Returns false if there is no such caller.
async fn answer_call(endpoint: &EndpointConfig, retry: &Arrival, line: &HistoryLine) -> Result<bool> {
    loop {
        let Some(call) = calls::read_for(endpoint, retry, &SessionState::default()).await? else { return Ok(false) };
        let Some(row) = find_row(endpoint, &retry.event_id).await? else { return Ok(false) };
        let line = HistoryLine { outcome: Some(row.outcome.outcome), ..line.clone() };
        let Some(write) = machine::cancel_call_retry(retry, &call, &row.outcome, line) else { return Ok(false) };
        match endpoint.store.write(&endpoint.name, write).await {
            Err(sprag_store::Error::StateConflict) => continue,
            written => written?,
        };
        calls::notify(endpoint, Some(&call));
        return Ok(true);
    }
}

/// The history entry for a cancelled retry, deadline or resubmission, without the outcome that its event keeps.
fn describe_cancellation(
    arrival: &Arrival,
    due: Option<Timestamp>,
    caller: &Caller,
    now: Timestamp,
) -> Option<HistoryLine> {
    let what = match arrival.kind {
        MessageType::Retry => "its retry",
        MessageType::HandoffExpired => "its deadline",
        MessageType::Resubmission => "its resubmission",
        _ => return None,
    };
    let due = due.map(|at| format!(", due {at},")).unwrap_or_default();
    let why = caller.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    Some(HistoryLine {
        attempt: arrival.follows,
        reason: Some(clip(&format!("{what}{due} was cancelled{why}"))),
        by: Some(caller.name.clone()),
        ..HistoryLine::new(arrival.event_id.clone(), HistoryKind::Action, now)
    })
}
