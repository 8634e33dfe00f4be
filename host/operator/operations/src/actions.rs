//! Accepts actions on events. The worker applies them under the session's lock.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use sprag_api::{Actions, Caller, Error, EventAction, GroupAction, Result, view};
use sprag_clock::Backoff;
use sprag_core::{
    action::ActionKind,
    effect::Published,
    format,
    ids::{ActionId, EndpointName},
    message::{Message, Value, property},
    outcome::Outcome,
    seal::Seal,
    session_state::SessionState,
};
use sprag_endpoints::{AuditWriter, EndpointDirectory, MessageMasking, messages::fresh_id};
use sprag_macros::async_trait;
use sprag_store::query;
use sprag_worker::config::EndpointConfig;
use tokio::time::Instant;

use crate::{
    draft::{Draft, idempotency_key, resubmission},
    event_letters::EventLetters,
    exchange,
    group_repair::GroupRepair,
    listings,
    outcome_rules::check_state,
    race::{RaceGuard, Snapshots},
    reason::needs_reason,
    record, signal_repair, step_repair,
};

pub(crate) struct ActionService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) audit: AuditWriter,
    pub(crate) masking: MessageMasking,
    pub(crate) seal: Seal,
    pub(crate) groups: Arc<GroupRepair>,
}

#[async_trait]
impl Actions for ActionService {
    async fn act(&self, request: EventAction, caller: &Caller) -> Result<view::Action> {
        if request.kind == ActionKind::Skip {
            needs_reason("skipping an event", request.reason.as_deref())?;
        }
        refuse_other_event(&request.headers)?;
        let snapshots = Snapshots::take(&self.directory, request.endpoint.as_ref()).await?;
        let (index, row) = listings::find(&self.directory, &request.event, request.endpoint.as_ref()).await?;
        let endpoint = self.directory.endpoint(&row.endpoint)?;
        // A repeated request gets the first one's result, even if the event has changed since.
        if let Some(key) = idempotency_key(request.kind, endpoint, row.outcome.event_id.as_str(), caller)
            && let Some(first) = endpoint.store.action_of_key(&key).await?
        {
            return self.action(ActionId(self.directory.stores().public_id(index, first.0)), Duration::ZERO).await;
        }
        let guard = snapshots.at(&self.directory, endpoint)?;
        guard.check_event(&row).await?;
        guard.check_seen(&row, request.seen_attempts).await?;
        step_repair::check(endpoint, &row, &request).await?;
        let draft = Draft { guard: &guard, seal: &self.seal, row: &row, request: &request, caller };
        let mut letters = EventLetters::default();
        let new = match signal_repair::draft(&guard, &self.seal, &row, &request, caller).await? {
            Some(repair) => repair,
            None if ends_a_backoff(endpoint, request.kind, &row).await? => draft.next_try()?,
            None => {
                self.check_request(&guard, &row, &request).await?;
                if request.kind == ActionKind::Resubmit && row.outcome.outcome == Outcome::DeadLettered {
                    letters = EventLetters::of_event(endpoint, &self.seal, &row).await?;
                }
                let mut queued = self.find_skipped_message(&row, &request, caller).await?;
                if queued.is_none() && !row.has_message && !request.original {
                    queued = letters.message(endpoint).await?;
                }
                match queued {
                    None => draft.complete(&*self.directory.stores()[index]).await?,
                    queued => draft.resubmit(queued)?,
                }
            }
        };
        let target = row.outcome.event_id.to_string();
        let entry = self.audit.entry(Some(&endpoint.name), caller, request.kind.name(), target, new.reason.clone(), 1);
        let id = guard.accept_one(new, entry).await?;
        letters.remove(endpoint).await;
        self.action(id, Duration::ZERO).await
    }

    async fn act_on_group(
        &self,
        kind: ActionKind,
        keys: &str,
        request: GroupAction,
        caller: &Caller,
    ) -> Result<view::GroupResult> {
        self.groups.act(kind, keys, request, caller).await
    }

    async fn copy_to(
        &self,
        event: &str,
        endpoint: Option<&EndpointName>,
        to: &EndpointName,
        caller: &Caller,
    ) -> Result<view::Copied> {
        let (index, row) = listings::find(&self.directory, event, endpoint).await?;
        let target = self.directory.endpoint(to)?;
        if row.endpoint == *to {
            return Err(Error::Invalid(format!(
                "event {event:?} already belongs to endpoint {:?}; resubmit it without --to",
                to.as_str()
            )));
        }
        let kept = self.directory.stores()[index].kept_message(&row.endpoint, &row.outcome.event_id).await?;
        let mut message = resubmission(kept, &row, &EventAction::new(ActionKind::Resubmit, event, to))?;
        let id = fresh_id()?;
        message.message_id = Some(id.clone());
        message.set_property(property::EVENT_ID, Value::string(row.outcome.event_id.as_str()));
        // The envelope's id would make the copy a duplicate. A signed event is identified by its message id.
        if format::decode(&message, &target.formats).deduplication_id.is_some() {
            self.seal.sign(&mut message);
        }
        target.transport.enqueue(&target.source, message.clone()).await?;
        let copy = Published::of([(&target.source, &message)].into_iter());
        exchange::link(
            &self.directory,
            &row.endpoint,
            &row.outcome.event_id,
            format!("a copy was sent to {to}"),
            copy,
            caller,
        )
        .await;
        let target = format!("{} to {to}", row.outcome.event_id);
        let audit_error =
            self.audit.record_done(Some(&row.endpoint), caller, "resubmit-to", target, None, 1).await.audit_error;
        Ok(view::Copied {
            sent: view::Sent { message_id: Some(id), sequence_number: None, unmatched: false },
            audit_error,
        })
    }

    async fn action(&self, id: ActionId, wait: Duration) -> Result<view::Action> {
        let missing = || Error::NotFound(format!("there is no action {id}"));
        let (store, inner) = self.directory.stores().private_id(id.0).ok_or_else(missing)?;
        let until = Instant::now() + wait;
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
        loop {
            let action = store.action(ActionId(inner)).await?.ok_or_else(missing)?;
            let action = view::Action { id, ..action.into() };
            let left = until.saturating_duration_since(Instant::now());
            if !action.is_open() || left.is_zero() {
                return Ok(action);
            }
            tokio::time::sleep(backoff.next_delay().min(left)).await;
        }
    }
}

impl ActionService {
    /// The message for the resubmission of a skipped event, while it is still parked or queued.
    async fn find_skipped_message(
        &self,
        row: &query::EventRow,
        request: &EventAction,
        caller: &Caller,
    ) -> Result<Option<Message>> {
        if request.kind != ActionKind::Resubmit || request.original || !record::may_be_skipped_in_queue(row) {
            return Ok(None);
        }
        match record::find_message(&self.directory, &self.seal, row, false, &caller.cancellation).await {
            // The search was incomplete, but the request has a body of its own.
            Err(Error::Conflict(_)) if request.body.is_some() => Ok(None),
            found => found,
        }
    }

    async fn check_request(&self, guard: &RaceGuard<'_>, row: &query::EventRow, request: &EventAction) -> Result<()> {
        match check_state(&self.masking, request.kind, row, request.again) {
            Err(Error::Conflict(_)) if ends_a_stuck_block(guard.endpoint, request.kind, row).await? => {
                guard.check_unblocking(row).await
            }
            Err(Error::Conflict(text)) => Err(Error::Conflict(text + &guard.last_on_event(row).await?)),
            Ok(()) if request.body.is_some() => signal_repair::check_new_body(guard.endpoint, row).await,
            checked => checked,
        }
    }
}

/// Refuses changes to the headers that identify the event.
fn refuse_other_event(headers: &BTreeMap<String, Value>) -> Result<()> {
    let fixed = [property::MESSAGE_TYPE, property::EVENT_ID, property::EVENT_TYPE_ID, property::PARENT_MESSAGE_ID];
    let reserved = |name: &&str| headers.contains_key(*name);
    match property::RESERVED.into_iter().chain(fixed).find(reserved) {
        Some(name) => Err(Error::Invalid(format!("header {name:?} is reserved and cannot be changed"))),
        None => Ok(()),
    }
}

/// Whether the event is resolved but still blocks its session (P9). That happens on a remote broker when a host stores
/// the outcome after losing the session's lock. A skip or a resubmission then only unblocks the session.
async fn ends_a_stuck_block(endpoint: &EndpointConfig, kind: ActionKind, row: &query::EventRow) -> Result<bool> {
    let can_unblock = matches!(kind, ActionKind::Skip | ActionKind::Resubmit);
    if !can_unblock || !row.outcome.outcome.is_final() || row.open_action.is_some() {
        return Ok(false);
    }
    Ok(session_state(endpoint, row).await?.is_some_and(|state| state.is_blocked_by(&row.outcome.event_id)))
}

/// Whether this resubmits an event that waits for its next try after a transient result.
async fn ends_a_backoff(endpoint: &EndpointConfig, kind: ActionKind, row: &query::EventRow) -> Result<bool> {
    if kind != ActionKind::Resubmit || row.outcome.outcome != Outcome::Deferred {
        return Ok(false);
    }
    Ok(session_state(endpoint, row).await?.is_some_and(|state| state.is_backing_off_for(&row.outcome.event_id)))
}

/// The state of the event's session, if it has one and the broker shows it.
async fn session_state(endpoint: &EndpointConfig, row: &query::EventRow) -> Result<Option<SessionState>> {
    let Some(id) = &row.outcome.session else { return Ok(None) };
    // A message can have a session id on a source without sessions.
    if !endpoint.engine.settings().await?.requires_session {
        return Ok(None);
    }
    let found = endpoint.transport.session(&endpoint.source, id).await?;
    let Some(found) = found.filter(|found| found.is_state_known) else { return Ok(None) };
    let state = SessionState::from_bytes(found.state.as_deref()).map_err(|error| {
        Error::Conflict(format!("session {:?} of endpoint {:?}: {error}", id.as_str(), endpoint.name.as_str()))
    })?;
    Ok(Some(state))
}
