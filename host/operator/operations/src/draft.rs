//! Builds an action on one event, with its control message.

use sprag_api::{Caller, Error, EventAction, Result};
use sprag_core::{
    action::ActionKind,
    format::nimbus,
    machine,
    message::{Message, Value, property},
    outcome::Outcome,
    seal::Seal,
    workflow::control::WakeRepair,
};
use sprag_endpoints::messages::fresh_id;
use sprag_store::{NewAction, Store, query};
use sprag_worker::config::EndpointConfig;

use crate::race::RaceGuard;

/// The key includes the caller, so that no caller gets another's result. One key may cover a whole group, so it also
/// includes the `target` event or session.
pub(super) fn idempotency_key(
    kind: ActionKind,
    endpoint: &EndpointConfig,
    target: &str,
    by: &Caller,
) -> Option<String> {
    let name = &by.name;
    let key = by.idempotency_key.as_ref()?;
    Some(format!("{}:{name}{}:{key}{}|{}|{target}", name.len(), key.len(), kind.name(), endpoint.name))
}

/// A checked request for an action on one event, which still needs its control message.
pub(super) struct Draft<'a> {
    pub(super) guard: &'a RaceGuard<'a>,
    pub(super) seal: &'a Seal,
    pub(super) row: &'a query::EventRow,
    pub(super) request: &'a EventAction,
    pub(super) caller: &'a Caller,
}

impl Draft<'_> {
    /// Reads the event's message from `store`, if the action needs it.
    pub(super) async fn complete(&self, store: &dyn Store) -> Result<NewAction> {
        let Self { row, request, .. } = *self;
        let event_id = &row.outcome.event_id;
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

    /// A resubmission that only ends the backoff of an event whose message is parked.
    pub(super) fn next_try(&self) -> Result<NewAction> {
        if self.is_edit() || self.request.original {
            return Err(Error::Conflict(format!(
                "event {:?} waits for its next try, and its message can be changed only after it has failed or been \
                 skipped; resubmit it unchanged to run it now",
                self.row.outcome.event_id.as_str()
            )));
        }
        let mut control = empty_message(self.row);
        machine::mark_next_try_request(&mut control);
        self.carried_by(control)
    }

    /// A resubmission with this message of the event.
    pub(super) fn resubmit(&self, message: Option<Message>) -> Result<NewAction> {
        let mut message = resubmission(message, self.row, self.request)?;
        if !self.request.steps.is_empty() {
            WakeRepair::Steps { steps: self.request.steps.clone() }.mark(&mut message);
        }
        if self.is_edit() {
            self.guard.endpoint.check_size(&self.guard.endpoint.source, &message).map_err(Error::Invalid)?;
        }
        self.carried_by(message)
    }

    fn is_edit(&self) -> bool {
        self.request.body.is_some() || !self.request.headers.is_empty()
    }

    fn carried_by(&self, mut control: Message) -> Result<NewAction> {
        let Self { guard, seal, row, request, caller } = *self;
        let endpoint = guard.endpoint;
        let event_id = &row.outcome.event_id;
        control.message_id = Some(fresh_id()?);
        machine::set_kind(&mut control, request.kind.message_type());
        control.set_property(property::EVENT_ID, Value::string(event_id.as_str()));
        let source = row.outcome.source_id.as_ref().or(row.outcome.message_id.as_ref());
        // Any other event has had no effect yet, and must keep the id by which its retries recognise a success.
        let is_rerun = request.again && matches!(row.outcome.outcome, Outcome::Completed | Outcome::Skipped);
        if let Some(source) = source.filter(|_| !is_rerun) {
            control.set_property(property::INBOX_MESSAGE_ID, Value::string(source.as_str()));
        }
        seal.sign(&mut control);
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

pub(super) fn not_kept(row: &query::EventRow) -> Error {
    let event = row.outcome.event_id.as_str();
    if row.outcome.is_left_by_nimbus() {
        return Error::Conflict(format!(
            "only NimBus has the message of event {event:?}; resubmit it from NimBus's web application, with \
             `nimbus_commands = true` on the endpoint"
        ));
    }
    Error::Conflict(format!("the message of event {event:?} is no longer stored; supply one with --body"))
}

/// Rebuilds the stored message, without the properties that a host or a broker added.
pub(super) fn resubmission(kept: Option<Message>, row: &query::EventRow, request: &EventAction) -> Result<Message> {
    let mut message = match (kept, &request.body) {
        (Some(message), _) => message,
        // With a replacement body, the event's row is enough to rebuild the message, if it has the type.
        (None, Some(_)) if !row.outcome.is_left_by_nimbus() => empty_message(row),
        (None, _) => return Err(not_kept(row)),
    };
    if let Some(body) = &request.body {
        message.body = body.clone();
    }
    // The handler may try to read what a connector could not. But a placeholder must not run without a body.
    if request.body.is_some() || !message.body.is_empty() {
        message.properties.remove(property::UNREADABLE);
    }
    for name in property::RESERVED.into_iter().chain(["DeadLetterSource", nimbus::HANDOFF]) {
        if !property::OF_THE_EVENT.contains(&name) {
            message.properties.remove(name);
        }
    }
    if let Some(rare) = message.rare.as_mut() {
        rare.dead_letter_source = None;
    }
    for (name, value) in &request.headers {
        message.set_property(name, value.clone());
    }
    if let Some(id) = &row.outcome.message_id {
        message.set_property(property::PARENT_MESSAGE_ID, Value::string(id.as_str()));
    }
    message.session_id = row.outcome.session.clone().or(message.session_id);
    // A resubmission is due at once and does not expire.
    message.scheduled_for = None;
    message.first_stored_at = None;
    message.clear_expiry();
    Ok(message)
}

/// The reason for the audit log and the event's history, with a note on what was edited.
fn reason_of(request: &EventAction) -> Option<String> {
    let headers: Vec<&str> = request.headers.keys().map(String::as_str).collect();
    let changed = match (request.body.is_some(), headers.is_empty()) {
        (false, true) if request.original => "the original message".to_owned(),
        (false, true) if !request.steps.is_empty() => "with named steps".to_owned(),
        (false, true) => return request.reason.clone(),
        (true, true) => "with another body".to_owned(),
        (false, false) => format!("with headers {}", headers.join(", ")),
        (true, false) => format!("with another body and headers {}", headers.join(", ")),
    };
    Some(match &request.reason {
        Some(reason) => format!("{reason} ({changed})"),
        None => changed,
    })
}
