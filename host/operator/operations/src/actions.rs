//! Accepts actions on events. The worker applies them under the session's lock.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    time::Duration,
};

use sprag_api::{Actions, Caller, Error, EventAction, GroupAction, Result, view};
use sprag_clock::Backoff;
use sprag_core::{
    action::ActionKind,
    effect::Published,
    format,
    ids::{ActionId, EndpointName, EventId},
    message::{Value, property},
    outcome::{Outcome, kind},
    seal::Seal,
    session_state::SessionState,
    time::Timestamp,
};
use sprag_endpoints::{AuditWriter, EndpointDirectory, MessageMasking, messages::fresh_id};
use sprag_macros::async_trait;
use sprag_store::{NewAction, query};
use sprag_worker::config::EndpointConfig;
use tokio::time::Instant;

use crate::{
    draft::{Draft, idempotency_key, not_kept, resubmission},
    exchange, listings,
    race::{self, RaceGuard, Snapshots},
    reason::needs_reason,
    signal_repair,
};

/// A group's messages stay in memory until they are written, so a larger group takes several transactions.
const GROUP_TRANSACTION_BYTES: usize = 64 << 20;

pub(crate) struct ActionService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) audit: AuditWriter,
    pub(crate) masking: MessageMasking,
    pub(crate) seal: Seal,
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
        let new = match signal_repair::draft(&guard, &self.seal, &row, &request, caller).await? {
            Some(repair) => repair,
            None => {
                self.check_request(&guard, &row, &request).await?;
                let draft = Draft { guard: &guard, seal: &self.seal, row: &row, request: &request, caller };
                draft.complete(&*self.directory.stores()[index]).await?
            }
        };
        let target = row.outcome.event_id.to_string();
        let entry = self.audit.entry(Some(&endpoint.name), caller, request.kind.name(), target, new.reason.clone(), 1);
        self.action(guard.accept_one(new, entry).await?, Duration::ZERO).await
    }

    async fn act_on_group(
        &self,
        kind: ActionKind,
        keys: &str,
        request: GroupAction,
        caller: &Caller,
    ) -> Result<view::GroupResult> {
        if !matches!(kind, ActionKind::Resubmit | ActionKind::Skip) {
            return Err(Error::Invalid("a group of failures can be resubmitted or skipped".to_owned()));
        }
        if kind == ActionKind::Skip {
            needs_reason("skipping a group of failures", request.reason.as_deref())?;
        }
        let cut_off = request.until.map_or_else(|| self.directory.now(), |until| until.0);
        let snapshots = Snapshots::take(&self.directory, None).await?;
        let mut found = Vec::new();
        for key in keys.split(',').collect::<BTreeSet<_>>() {
            let events = self.group_events(&request, key, cut_off).await?;
            // A mistyped key among several would let the other groups overtake the one that was meant.
            if events.is_empty() && !request.dry_run {
                let group = group_target(key, &request);
                let winner = race::last_in_group(&self.directory, key, request.session.as_ref()).await?;
                return Err(Error::NotFound(format!("no failures are in group {group:?} until {cut_off}{winner}")));
            }
            found.extend(events);
        }
        // In order of arrival: a session can have many unsupported events, and they must not overtake each other.
        found.sort_by_key(|(_, row)| row.ordinal);
        let mut result = view::GroupResult {
            group: keys.to_owned(),
            kind,
            dry_run: request.dry_run,
            cut_off: cut_off.into(),
            count: found.len() as u64,
            accepted: 0,
            refused: Vec::new(),
            events: Vec::new(),
            actions: Vec::new(),
        };
        let Some((store, first)) = found.first() else { return Ok(result) };
        if found.iter().any(|(_, row)| row.endpoint != first.endpoint) {
            return Err(Error::Invalid(
                "these groups belong to different endpoints; act on one endpoint at a time".into(),
            ));
        }
        let store = *store;
        let endpoint = self.directory.endpoint(&first.endpoint)?;
        let guard = snapshots.at(&self.directory, endpoint)?;
        let mut actions = Vec::new();
        let mut events: Vec<EventId> = Vec::new();
        let mut bytes = 0;
        for (_, row) in &found {
            if bytes >= GROUP_TRANSACTION_BYTES {
                self.accept_group(&guard, &request, caller, take(&mut events), take(&mut actions), &mut result).await?;
                bytes = 0;
            }
            let event = EventAction::new(kind, row.outcome.event_id.as_str(), &row.endpoint);
            let event = EventAction { reason: request.reason.clone(), ..event };
            let draft = Draft { guard: &guard, seal: &self.seal, row, request: &event, caller };
            let made = match guard.check_event(row).await.and_then(|()| check_state(&self.masking, kind, row, false)) {
                Ok(()) if !request.dry_run => draft.complete(&*self.directory.stores()[store]).await.map(Some),
                Ok(()) if kind == ActionKind::Resubmit && !row.has_message => Err(not_kept(row)),
                Ok(()) => Ok(None),
                Err(error) => Err(error),
            };
            match made {
                Ok(action) => {
                    bytes += action.as_ref().map_or(0, |action| action.control.body.len());
                    actions.extend(action);
                    events.push(row.outcome.event_id.clone());
                }
                Err(error @ (Error::Conflict(_) | Error::NotFound(_))) => {
                    result
                        .refused
                        .push(view::Refused { event_id: row.outcome.event_id.clone(), text: error.to_string() });
                }
                Err(error) => return Err(error),
            }
        }
        if request.dry_run {
            result.count = events.len() as u64;
            result.events = events;
            return Ok(result);
        }
        if !actions.is_empty() {
            self.accept_group(&guard, &request, caller, events, actions, &mut result).await?;
        }
        Ok(result)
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

    /// The events of a group that last changed at or before `until`.
    async fn group_events(
        &self,
        request: &GroupAction,
        key: &str,
        until: Timestamp,
    ) -> Result<Vec<(usize, query::EventRow)>> {
        let filter = query::EventFilter {
            outcomes: query::FailureGroup::OUTCOMES.to_vec(),
            group: Some(key.to_owned()),
            session: request.session.clone(),
            digest: request.digest.clone(),
            since: request.since.map(|since| since.0),
            // The store's bound is exclusive, the operator's is not.
            until: Some(until.after(Duration::from_millis(1))),
            ..Default::default()
        };
        let mut found = Vec::new();
        for (index, store) in self.directory.stores().iter().enumerate() {
            let mut page = query::Page { after: None, limit: 1_000 };
            loop {
                let listing = store.events(&filter, &page).await?;
                found.extend(listing.items.into_iter().map(|row| (index, row)));
                page.after = listing.next;
                if page.after.is_none() {
                    break;
                }
            }
        }
        Ok(found)
    }

    /// Stores the actions in one transaction, so that after a crash either all are open or none is.
    async fn accept_group(
        &self,
        guard: &RaceGuard<'_>,
        request: &GroupAction,
        caller: &Caller,
        events: Vec<EventId>,
        actions: Vec<NewAction>,
        result: &mut view::GroupResult,
    ) -> Result<()> {
        let verb = format!("{}-group", result.kind.name());
        let target = group_target(&result.group, request);
        let name = Some(&guard.endpoint.name);
        let count = actions.len() as u64;
        let entry = self.audit.entry(name, caller, &verb, target, request.reason.clone(), count);
        for (event_id, answer) in events.into_iter().zip(guard.accept(actions, entry).await?) {
            match answer {
                Ok(id) => result.actions.push(id),
                Err(refusal) => result.refused.push(view::Refused { event_id, text: refusal.to_string() }),
            }
        }
        result.accepted = result.actions.len() as u64;
        Ok(())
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

/// Checks that the event's outcome allows the action (P13). A refusal names that outcome.
pub(super) fn check_state(
    masking: &MessageMasking,
    kind: ActionKind,
    row: &query::EventRow,
    again: bool,
) -> Result<()> {
    let event = row.outcome.event_id.as_str();
    let now = row.outcome.outcome;
    // A handler's reason can quote a masked value.
    let reason = row.outcome.reason.as_ref().filter(|_| masking.masks().is_empty());
    let since = format!(
        "event {event:?} has been {} since {}{}",
        now.name(),
        row.outcome.at,
        reason.map(|reason| format!(" ({reason})")).unwrap_or_default()
    );
    let allowed = match kind {
        ActionKind::Resubmit => match now {
            Outcome::Failed | Outcome::DeadLettered | Outcome::Unsupported => true,
            Outcome::Completed | Outcome::Skipped if again => true,
            Outcome::Completed | Outcome::Skipped => {
                return Err(Error::Conflict(format!("{since}; to run it as a new event add --again")));
            }
            Outcome::Pending | Outcome::Deferred | Outcome::Handoff => false,
        },
        ActionKind::Skip if now == Outcome::DeadLettered => {
            return Err(Error::Conflict(format!("{since}; it blocks no messages, so there is nothing to skip")));
        }
        ActionKind::Skip => {
            matches!(now, Outcome::Failed | Outcome::Handoff | Outcome::Deferred | Outcome::Unsupported)
        }
        // A completion may follow the deadline while the event still blocks (P14). The worker checks that.
        ActionKind::HandoffComplete => {
            now == Outcome::Handoff
                || (now == Outcome::Failed
                    && row.outcome.error.as_ref().is_some_and(|error| error.kind == kind::HANDOFF_EXPIRED))
        }
        ActionKind::HandoffFail => now == Outcome::Handoff,
        ActionKind::SkipSession | ActionKind::MendSession => {
            return Err(Error::Invalid(format!("{} does not apply to a single event", kind.name())));
        }
    };
    if allowed { Ok(()) } else { Err(Error::Conflict(since)) }
}

/// Whether the event is resolved but still blocks its session (P9). That happens on a remote broker when a host stores
/// the outcome after losing the session's lock. A skip or a resubmission then only unblocks the session.
async fn ends_a_stuck_block(endpoint: &EndpointConfig, kind: ActionKind, row: &query::EventRow) -> Result<bool> {
    let can_unblock = matches!(kind, ActionKind::Skip | ActionKind::Resubmit);
    if !can_unblock || !row.outcome.outcome.is_final() || row.open_action.is_some() {
        return Ok(false);
    }
    let Some(id) = &row.outcome.session else { return Ok(false) };
    // A message can have a session id on a source without sessions.
    if !endpoint.engine.settings().await?.requires_session {
        return Ok(false);
    }
    let found = endpoint.transport.session(&endpoint.source, id).await?;
    let Some(found) = found.filter(|found| found.is_state_known) else { return Ok(false) };
    let state = SessionState::from_bytes(found.state.as_deref()).map_err(|error| {
        Error::Conflict(format!("session {:?} of endpoint {:?}: {error}", id.as_str(), endpoint.name.as_str()))
    })?;
    Ok(state.is_blocked_by(&row.outcome.event_id))
}

/// The audit log's target: the groups, with the filters of the request.
fn group_target(keys: &str, request: &GroupAction) -> String {
    let parts = [
        ("session", request.session.as_ref().map(ToString::to_string)),
        ("version", request.digest.clone()),
        ("since", request.since.as_ref().map(ToString::to_string)),
    ];
    let parts = parts.into_iter().filter_map(|(name, value)| Some(format!(" {name} {}", value?)));
    std::iter::once(keys.to_owned()).chain(parts).collect()
}
