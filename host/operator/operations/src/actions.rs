//! Everything that changes something: accepted here, applied by the session's loop (P13, P15).

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    time::Duration,
};

use async_trait::async_trait;
use sprag_api::{Actions, Caller, Error, EventAction, GroupAction, Result, view};
use sprag_clock::Backoff;
use sprag_core::{
    action::ActionKind,
    effect::Published,
    format,
    ids::{ActionId, EndpointName, EventId},
    machine,
    message::{Message, Value, property},
    outcome::{Outcome, kind},
    session_state::SessionState,
    time::Timestamp,
};
use sprag_endpoints::messages::fresh_id;
use sprag_store::{
    ActionRefused, NewAction,
    query::{self, AuditEntry},
};
use tokio::time::Instant;

use super::{
    Host, exchange, listings, needs_reason,
    race::{self, RaceGuard, Snapshots},
};
use sprag_worker::config::EndpointConfig;

/// A resubmission stays the event that it was: what says which one is no header to change.
fn refuse_other_event(headers: &BTreeMap<String, Value>) -> Result<()> {
    let fixed = [property::MESSAGE_TYPE, property::EVENT_ID, property::EVENT_TYPE_ID, property::PARENT_MESSAGE_ID];
    let reserved = |name: &&str| headers.contains_key(*name);
    match property::RESERVED.into_iter().chain(fixed).find(reserved) {
        Some(name) => Err(Error::Invalid(format!("header {name:?} is reserved and cannot be changed"))),
        None => Ok(()),
    }
}

/// Why, for the audit and the event's history, with what is not as it was.
fn reason_of(wish: &EventAction) -> Option<String> {
    let headers: Vec<&str> = wish.headers.keys().map(String::as_str).collect();
    let changed = match (wish.body.is_some(), headers.is_empty()) {
        (false, true) if wish.original => "the original message".to_owned(),
        (false, true) => return wish.reason.clone(),
        (true, true) => "with another body".to_owned(),
        (false, false) => format!("with headers {}", headers.join(", ")),
        (true, false) => format!("with another body and headers {}", headers.join(", ")),
    };
    Some(match &wish.reason {
        Some(reason) => format!("{reason} ({changed})"),
        None => changed,
    })
}

#[async_trait]
impl Actions for Host {
    async fn act(&self, wish: EventAction, caller: &Caller) -> Result<view::Action> {
        if wish.kind == ActionKind::Skip {
            needs_reason("skipping an event", wish.reason.as_deref())?;
        }
        refuse_other_event(&wish.headers)?;
        let snapshots = Snapshots::take(self, wish.endpoint.as_ref()).await?;
        let (index, row) = listings::find(self, &wish.event, wish.endpoint.as_ref()).await?;
        let endpoint = self.directory.endpoint(&row.endpoint)?;
        // A repeated request is answered like the first, whatever has become of the event since.
        if let Some(key) = idempotency_key(wish.kind, endpoint, row.outcome.event_id.as_str(), caller)
            && let Some(first) = endpoint.store.action_of_key(&key).await?
        {
            return self.action(ActionId(self.directory.stores().public_id(index, first.0)), Duration::ZERO).await;
        }
        let guard = snapshots.at(self, endpoint)?;
        guard.check_event(&row).await?;
        guard.check_seen(&row, wish.seen_attempts).await?;
        match check_state(self, wish.kind, &row, wish.again) {
            Err(Error::Conflict(_)) if ends_a_stuck_block(endpoint, wish.kind, &row).await? => {
                guard.check_unblocking(&row).await?
            }
            Err(Error::Conflict(text)) => return Err(Error::Conflict(text + &guard.last_on_event(&row).await?)),
            checked => checked?,
        }
        let new = Draft { guard: &guard, row: &row, request: &wish, caller }.complete(index).await?;
        let target = row.outcome.event_id.to_string();
        let entry = self.audit.entry(Some(&endpoint.name), caller, wish.kind.name(), target, reason_of(&wish), 1);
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
        let snapshots = Snapshots::take(self, None).await?;
        let mut found = Vec::new();
        for key in keys.split(',').collect::<BTreeSet<_>>() {
            let events = group_events(self, &request, key, cut_off).await?;
            // A mistyped key among several would let the other groups overtake the one that was meant.
            if events.is_empty() && !request.dry_run {
                let (group, winner) =
                    (group_target(key, &request), race::last_in_group(self, key, request.session.as_ref()).await?);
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
        let (store, endpoint) = (*store, self.directory.endpoint(&first.endpoint)?);
        let guard = snapshots.at(self, endpoint)?;
        let mut actions = Vec::new();
        let (mut events, mut bytes): (Vec<EventId>, _) = (Vec::new(), 0);
        for (_, row) in &found {
            if bytes >= GROUP_TRANSACTION_BYTES {
                accept_group(&guard, (&request, caller), take(&mut events), take(&mut actions), &mut result).await?;
                bytes = 0;
            }
            let event = EventAction::new(kind, row.outcome.event_id.as_str(), &row.endpoint);
            let event = EventAction { reason: request.reason.clone(), ..event };
            let draft = Draft { guard: &guard, row, request: &event, caller };
            let made = match guard.check_event(row).await.and_then(|()| check_state(self, kind, row, false)) {
                Ok(()) if !request.dry_run => draft.complete(store).await.map(Some),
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
            (result.count, result.events) = (events.len() as u64, events);
            return Ok(result);
        }
        if !actions.is_empty() {
            accept_group(&guard, (&request, caller), events, actions, &mut result).await?;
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
        let (index, row) = listings::find(self, event, endpoint).await?;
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
        // The envelope's id would make the copy a duplicate. A signed event is identified by its own message id.
        if format::decode(&message, &target.formats).deduplication_id.is_some() {
            self.seal.sign(&mut message);
        }
        target.transport.enqueue(&target.source, message.clone()).await?;
        let copy = Published::of([(&target.source, &message)].into_iter());
        exchange::link(self, &row.endpoint, &row.outcome.event_id, format!("a copy was sent to {to}"), copy, caller)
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

/// What P13 allows, said with the state that stands against it (A38).
pub(super) fn check_state(host: &Host, kind: ActionKind, row: &query::EventRow, again: bool) -> Result<()> {
    let event = row.outcome.event_id.as_str();
    let now = row.outcome.outcome;
    // A handler's reason can quote a masked value.
    let reason = row.outcome.reason.as_ref().filter(|_| host.masking.masks().is_empty());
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
        // A completion may come after the deadline, while the event still blocks (P14); the loop knows whether it does.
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

/// Whether the event has its end and blocks its session all the same (P9): its end was written by a holder that had lost the session, on a
/// transport without one transaction. A skip or a resubmission then unblocks the session and changes nothing else.
async fn ends_a_stuck_block(endpoint: &EndpointConfig, kind: ActionKind, row: &query::EventRow) -> Result<bool> {
    let (true, true, None, Some(id)) = (
        matches!(kind, ActionKind::Skip | ActionKind::Resubmit),
        row.outcome.outcome.is_final(),
        row.open_action,
        &row.outcome.session,
    ) else {
        return Ok(false);
    };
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

/// A key is its sender's, so that no caller gets another's result. One key may stand for a whole group, so it includes
/// the event or session that is the `target`.
pub(super) fn idempotency_key(
    kind: ActionKind,
    endpoint: &EndpointConfig,
    target: &str,
    by: &Caller,
) -> Option<String> {
    let (name, key) = (&by.name, by.idempotency_key.as_ref()?);
    Some(format!("{}:{name}{}:{key}{}|{}|{target}", name.len(), key.len(), kind.name(), endpoint.name))
}

/// A checked request for an action on one event, which still needs its control message.
pub(super) struct Draft<'a> {
    pub(super) guard: &'a RaceGuard<'a>,
    pub(super) row: &'a query::EventRow,
    pub(super) request: &'a EventAction,
    pub(super) caller: &'a Caller,
}

impl Draft<'_> {
    /// Reads the event's message from the store with this index, if the action needs it.
    async fn complete(&self, store: usize) -> Result<NewAction> {
        let Self { guard, row, request, .. } = *self;
        let (store, event_id) = (&guard.host.directory.stores()[store], &row.outcome.event_id);
        match request.kind {
            ActionKind::Resubmit if request.original => match store.original_message(&row.endpoint, event_id).await? {
                None => Err(Error::Conflict(format!(
                    "event {:?} has no stored original message; resubmit it without --original",
                    event_id.as_str()
                ))),
                original => self.resubmit(original),
            },
            ActionKind::Resubmit => self.resubmit(store.kept_message(&row.endpoint, event_id).await?),
            // The retry of a failed handoff is made from this message, so it has to carry the event's body.
            ActionKind::HandoffFail => match store.kept_message(&row.endpoint, event_id).await? {
                None => self.carried_by(empty_message(row)),
                kept => self.carried_by(resubmission(kept, row, request)?),
            },
            _ => self.carried_by(empty_message(row)),
        }
    }

    /// A resubmission with this message of the event.
    pub(super) fn resubmit(&self, message: Option<Message>) -> Result<NewAction> {
        let message = resubmission(message, self.row, self.request)?;
        if self.is_edit() {
            self.guard.endpoint.check_size(&self.guard.endpoint.source, &message).map_err(Error::Invalid)?;
        }
        self.carried_by(message)
    }

    fn is_edit(&self) -> bool {
        self.request.body.is_some() || !self.request.headers.is_empty()
    }

    fn carried_by(&self, mut control: Message) -> Result<NewAction> {
        let Self { guard, row, request, caller } = *self;
        let (endpoint, event_id) = (guard.endpoint, &row.outcome.event_id);
        control.message_id = Some(fresh_id()?);
        machine::set_kind(&mut control, request.kind.message_type());
        control.set_property(property::EVENT_ID, Value::string(event_id.as_str()));
        let source = row.outcome.source_id.as_ref().or(row.outcome.message_id.as_ref());
        // Any other event has had no effect yet, and must keep the id by which its retries recognise a success.
        let is_rerun = request.again && matches!(row.outcome.outcome, Outcome::Completed | Outcome::Skipped);
        if let Some(source) = source.filter(|_| !is_rerun) {
            control.set_property(property::INBOX_MESSAGE_ID, Value::string(source.as_str()));
        }
        guard.host.seal.sign(&mut control);
        Ok(NewAction {
            kind: request.kind,
            endpoint: endpoint.name.clone(),
            event_id: Some(event_id.clone()),
            session: row.outcome.session.clone(),
            reason: reason_of(request),
            by: caller.name.clone(),
            idempotency_key: idempotency_key(request.kind, endpoint, event_id.as_str(), caller),
            is_edit: self.is_edit(),
            newest_seen: guard.newest_seen(),
            control,
            source: endpoint.source.clone(),
        })
    }
}

/// A message with only the session and type of the event.
fn empty_message(row: &query::EventRow) -> Message {
    let mut message = Message { session_id: row.outcome.session.clone(), ..Message::default() };
    message.set_property(property::EVENT_TYPE_ID, Value::string(row.outcome.event_type.as_str()));
    message
}

fn not_kept(row: &query::EventRow) -> Error {
    let event = row.outcome.event_id.as_str();
    Error::Conflict(format!("the message of event {event:?} is no longer stored; supply one with --body"))
}

/// The kept message again: everything survives but what a host or a broker had added to it (A40).
fn resubmission(kept: Option<Message>, row: &query::EventRow, wish: &EventAction) -> Result<Message> {
    let mut message = match (kept, &wish.body) {
        (Some(message), _) => message,
        // With a body of the operator's own the event can be made anew from what is known of it.
        (None, Some(_)) => empty_message(row),
        (None, None) => return Err(not_kept(row)),
    };
    if let Some(body) = &wish.body {
        message.body = body.clone();
    }
    for name in property::RESERVED.into_iter().chain(["DeadLetterSource"]) {
        if !property::OF_THE_EVENT.contains(&name) {
            message.properties.remove(name);
        }
    }
    if let Some(rare) = message.rare.as_mut() {
        rare.dead_letter_source = None;
    }
    for (name, value) in &wish.headers {
        message.set_property(name, value.clone());
    }
    if let Some(id) = &row.outcome.message_id {
        message.set_property(property::PARENT_MESSAGE_ID, Value::string(id.as_str()));
    }
    message.session_id = row.outcome.session.clone().or(message.session_id);
    // It is to run now, and to wait as long as it must.
    message.scheduled_for = None;
    message.clear_expiry();
    Ok(message)
}

impl RaceGuard<'_> {
    /// Stores actions, whose control messages then go to the endpoint's source. Returns each one's public id or refusal.
    pub(super) async fn accept(&self, actions: Vec<NewAction>, entry: AuditEntry) -> Result<Vec<Result<ActionId>>> {
        let results = self.endpoint.store.create_actions(actions, entry).await?;
        self.endpoint.outbox.send_replace(());
        let public = |id: ActionId| {
            ActionId(self.host.directory.stores().public_id(self.host.directory.stores().index_of(self.endpoint), id.0))
        };
        let refusal = |refused| match refused {
            ActionRefused::Open { id, kind, by } => {
                Error::Conflict(format!("action {} ({}) by {by} is already open", public(id), kind.name()))
            }
            ActionRefused::Superseded { id, kind, by } => {
                Error::Conflict(format!("action {} ({}) by {by} was accepted first", public(id), kind.name()))
            }
            ActionRefused::NoSuchEvent => Error::NotFound("the event no longer exists".to_owned()),
        };
        Ok(results.into_iter().map(|result| result.map(public).map_err(refusal)).collect())
    }

    pub(super) async fn accept_one(&self, action: NewAction, entry: AuditEntry) -> Result<ActionId> {
        let result = self.accept(vec![action], entry).await?.pop();
        result.ok_or_else(|| Error::Unavailable("the store returned no result for the action".to_owned()))?
    }
}

/// The events of a group, as they were at the cut-off.
async fn group_events(
    host: &Host,
    wish: &GroupAction,
    key: &str,
    until: Timestamp,
) -> Result<Vec<(usize, query::EventRow)>> {
    let filter = query::EventFilter {
        outcomes: query::FailureGroup::OUTCOMES.to_vec(),
        group: Some(key.to_owned()),
        session: wish.session.clone(),
        digest: wish.digest.clone(),
        since: wish.since.map(|since| since.0),
        // The store's bound is exclusive, the operator's is not.
        until: Some(until.after(Duration::from_millis(1))),
        ..Default::default()
    };
    let mut found = Vec::new();
    for (index, store) in host.directory.stores().iter().enumerate() {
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

/// The group for the audit, with what part of it was meant.
fn group_target(keys: &str, wish: &GroupAction) -> String {
    let parts = [
        ("session", wish.session.as_ref().map(ToString::to_string)),
        ("version", wish.digest.clone()),
        ("since", wish.since.as_ref().map(ToString::to_string)),
    ];
    let parts = parts.into_iter().filter_map(|(name, value)| Some(format!(" {name} {}", value?)));
    std::iter::once(keys.to_owned()).chain(parts).collect()
}

/// A group's messages are in memory until they are written, so a group with more than this takes several transactions.
const GROUP_TRANSACTION_BYTES: usize = 64 << 20;

/// One transaction: after a crash either all are open or none is (A39).
async fn accept_group(
    guard: &RaceGuard<'_>,
    (wish, caller): (&GroupAction, &Caller),
    events: Vec<EventId>,
    actions: Vec<NewAction>,
    result: &mut view::GroupResult,
) -> Result<()> {
    let (verb, target) = (format!("{}-group", result.kind.name()), group_target(&result.group, wish));
    let (name, count) = (Some(&guard.endpoint.name), actions.len() as u64);
    let entry = guard.host.audit.entry(name, caller, &verb, target, wish.reason.clone(), count);
    for (event_id, answer) in events.into_iter().zip(guard.accept(actions, entry).await?) {
        match answer {
            Ok(id) => result.actions.push(id),
            Err(refusal) => result.refused.push(view::Refused { event_id, text: refusal.to_string() }),
        }
    }
    result.accepted = result.actions.len() as u64;
    Ok(())
}
