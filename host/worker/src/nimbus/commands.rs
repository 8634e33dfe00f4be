//! Turns a command from NimBus's Manager into an operator action, so that it is audited and ordered like any other.

use sprag_core::{
    action::ActionKind,
    effect::{HistoryKind, HistoryLine, OutcomeGuard, OutcomeWrite, StoreWrite},
    format, identity,
    ids::{ActionId, MessageId},
    machine::{self, Arrival},
    message::{Body, Message, Value, property},
    outcome::{Failure, Outcome, clip, kind},
    session_state::{Block, SessionState},
};
use sprag_engine::CommitError;
use sprag_store::{Error, NewAction, query::AuditEntry};

use crate::{
    endpoint::Endpoint,
    fence::Fence,
    nimbus::{resubmission, takeover},
    resolver::{self, OPERATOR, Response, log_refusal},
};

pub(super) const DISABLED: &str = "nimbus_commands is off; enable it on the endpoint, or use Sprag's own commands";

/// Returns no response for an accepted command: the action's own outcome follows.
pub(super) async fn apply(
    endpoint: &Endpoint,
    fence: Fence<'_>,
    kind: ActionKind,
    arrival: &Arrival,
    state: &SessionState,
) -> Result<Option<Response>, Error> {
    let config = &endpoint.config;
    let event_id = format::nimbus::event_id(&arrival.message).unwrap_or_else(|| arrival.event_id.clone());
    let arrival = &Arrival { event_id, ..arrival.clone() };
    // In NimBus 3.1.2, the Manager's resubmissions and skips have no message id of their own.
    let delivery = format!("{}@{}", arrival.place, arrival.enqueued_at.0);
    let command =
        Command { endpoint, fence, kind, arrival, id: identity::outgoing_id(&config.name, &delivery, OPERATOR, 0) };
    if !config.nimbus.commands {
        return command.refuse(DISABLED).await;
    }
    if config.store.action_of_key(command.id.as_str()).await?.is_some() {
        return Ok(None);
    }
    let newest_seen = config.store.action_snapshot().await?.newest;
    let block = state.block.as_ref().filter(|block| block.is_of(&arrival.event_id));
    let mut row = resolver::find_event(config, &arrival.event_id).await?;
    // NimBus's parked copies can lack rows after a crash, or in old data.
    if let Some(session) = arrival.session.as_ref().filter(|_| row.is_none() && state.parked > 0) {
        takeover::adopt_parked(endpoint, session).await.map_err(unavailable)?;
        row = resolver::find_event(config, &arrival.event_id).await?;
    }
    let event = match (row, kind, block) {
        (Some(row), ..) => row.outcome,
        (None, ActionKind::Skip | ActionKind::HandoffComplete, None) | (None, ActionKind::HandoffFail, _) => {
            return Ok(Some(command.acknowledge()));
        }
        (None, ..) => command.adopt(None, block).await?,
    };
    let is_parked = match &arrival.session {
        Some(session) if kind == ActionKind::Resubmit && event.outcome == Outcome::Deferred && block.is_none() => {
            takeover::is_parked(endpoint, fence.claim, session, &event.event_id).await.map_err(unavailable)?
        }
        _ => false,
    };
    let can_resubmit = match event.outcome {
        Outcome::Completed | Outcome::Handoff => false,
        // In a session, a pending event's message would have come before this command, unless NimBus has taken it.
        Outcome::Pending => endpoint.rules.sessions && config.nimbus.has_topology,
        _ => true,
    };
    match kind {
        _ if endpoint.rules.sessions && event.session != arrival.session => {
            command.refuse("the event belongs to another session").await
        }
        // An event can be final and still block its session, for example when the broker dead-letters its retry.
        ActionKind::Skip | ActionKind::Resubmit if block.is_some() && event.outcome.is_final() => {
            command.create_action(&event, event.source_id.as_ref(), newest_seen).await
        }
        ActionKind::Skip if event.outcome == Outcome::DeadLettered => Ok(Some(command.acknowledge())),
        ActionKind::HandoffFail if event.is_left_by_nimbus() => Ok(Some(command.acknowledge())),
        // Like `resubmit --again`, it runs under a new source id.
        ActionKind::Resubmit if event.outcome == Outcome::Skipped => {
            command.create_action(&event, None, newest_seen).await
        }
        ActionKind::Resubmit if is_parked => command.resubmit_parked(event).await,
        // NimBus fails a handoff without writing the session's state, so this command is the only evidence of that.
        ActionKind::Resubmit if event.outcome == Outcome::Handoff && config.nimbus.has_topology => {
            let event = command.adopt(Some(&event), block).await?;
            command.create_action(&event, event.source_id.as_ref(), newest_seen).await
        }
        ActionKind::Resubmit if !can_resubmit => {
            command.refuse(&format!("the event is {}", event.outcome.name())).await
        }
        _ => command.create_action(&event, event.source_id.as_ref().or(event.message_id.as_ref()), newest_seen).await,
    }
}

fn unavailable(error: sprag_engine::Error) -> Error {
    Error::Unavailable(error.to_string())
}

struct Command<'a> {
    endpoint: &'a Endpoint,
    fence: Fence<'a>,
    kind: ActionKind,
    arrival: &'a Arrival,
    /// The action's idempotency key and the id of its control message. A redelivery has the same.
    id: MessageId,
}

impl Command<'_> {
    async fn refuse(&self, reason: &str) -> Result<Option<Response>, Error> {
        log_refusal(&self.endpoint.config, self.arrival, reason);
        let current = Response::current(&self.endpoint.config, self.arrival).await?;
        let current = current.filter(|response| !response.outcome.is_left_by_nimbus());
        Ok(Some(current.unwrap_or_else(|| self.failure(Failure::new("command-refused", reason)))))
    }

    /// Nothing changes at this endpoint, but the command settles the event in the Resolver.
    fn acknowledge(&self) -> Response {
        let outcome = match self.kind {
            ActionKind::HandoffFail => return self.failure(Failure::new(kind::HANDOFF_FAILED, self.reason())),
            ActionKind::HandoffComplete => Outcome::Completed,
            _ => Outcome::Skipped,
        };
        Response { payload: self.payload(), ..Response::new(self.arrival, outcome, self.endpoint.now()) }
    }

    fn failure(&self, failure: Failure) -> Response {
        let mut response = Response::new(self.arrival, Outcome::Failed, self.endpoint.now());
        response.outcome.error = Some(failure);
        Response { payload: self.payload(), ..response }
    }

    /// Records an event whose latest outcome only NimBus knows, such as one of its dead letters.
    async fn adopt(&self, own: Option<&OutcomeWrite>, block: Option<&Block>) -> Result<OutcomeWrite, Error> {
        let event = OutcomeWrite {
            session: self.arrival.session.clone(),
            event_type: self.arrival.event_type.clone(),
            ..takeover::unresolved_event(self.endpoint, &self.arrival.event_id, own, block)
        };
        self.fence.track(StoreWrite { outcome: Some(event.clone()), ..StoreWrite::default() }).await?;
        Ok(event)
    }

    /// Stores the command for the drain. An action's control message would be parked behind the session's later events.
    async fn resubmit_parked(&self, event: OutcomeWrite) -> Result<Option<Response>, Error> {
        let config = &self.endpoint.config;
        if self.payload().is_some() {
            let line = HistoryLine {
                attempt: event.attempts,
                reason: Some("resubmitted; the command's payload runs in the event's turn".to_owned()),
                by: Some(OPERATOR.to_owned()),
                ..HistoryLine::new(event.event_id.clone(), HistoryKind::Action, self.endpoint.now())
            };
            let audit = self.audit_entry(&event, Some(self.reason()));
            let keep = Some(Box::new(Message::clone(&self.arrival.message)));
            let outcome = Some(OutcomeWrite { guard: OutcomeGuard::Newer, keep, ..event });
            self.fence.track(StoreWrite { outcome, history: Some(line), ..StoreWrite::default() }).await?;
            config.store.add_audit(audit).await?;
        }
        Response::current(config, self.arrival).await
    }

    fn audit_entry(&self, event: &OutcomeWrite, reason: Option<String>) -> AuditEntry {
        AuditEntry {
            at: self.endpoint.now(),
            by: OPERATOR.to_owned(),
            verb: self.kind.name().to_owned(),
            endpoint: Some(self.endpoint.config.name.clone()),
            target: event.event_id.to_string(),
            reason,
            count: 1,
        }
    }

    async fn create_action(
        &self,
        event: &OutcomeWrite,
        source_id: Option<&MessageId>,
        newest_seen: ActionId,
    ) -> Result<Option<Response>, Error> {
        let config = &self.endpoint.config;
        let kept = config.store.kept_message(&config.name, &event.event_id).await?;
        let (message, is_edit) = match (self.kind, kept) {
            (ActionKind::Resubmit, Some(kept)) => resubmission::edit(&config.formats, &self.arrival.message, &kept)
                .map_or((kept, false), |edited| (edited, true)),
            (ActionKind::Resubmit, None) if self.payload().is_none() => {
                return self.refuse("it has no payload, and the event's message is not stored").await;
            }
            // The retry of a failed handoff is a copy of this message.
            (ActionKind::HandoffFail, Some(kept)) => (kept, false),
            (ActionKind::Resubmit, None) => (Message::clone(&self.arrival.message), false),
            _ => {
                // The response repeats a handoff's result.
                let body = self.payload().map_or(Body::None, |result| Body::Data(result.into()));
                (Message { body, ..Message::clone(&self.arrival.message) }, false)
            }
        };
        let reason = Some(self.reason() + if is_edit { " (edited)" } else { "" });
        let audit = self.audit_entry(event, reason.clone());
        let action = NewAction {
            kind: self.kind,
            endpoint: config.name.clone(),
            event_id: Some(event.event_id.clone()),
            session: event.session.clone(),
            reason,
            by: OPERATOR.to_owned(),
            idempotency_key: Some(self.id.to_string()),
            is_edit,
            newest_seen,
            control: self.control_message(message, event, source_id),
            source: config.source.clone(),
        };
        self.fence.confirm().await.map_err(|error| match error {
            CommitError::LockLost => Error::Fenced,
            error => Error::Unavailable(error.to_string()),
        })?;
        if let Some(Err(refused)) = config.store.create_actions(vec![action], audit).await?.pop() {
            return self.refuse(&refused.to_string()).await;
        }
        config.outbox.send_replace(());
        Ok(None)
    }

    fn control_message(&self, message: Message, event: &OutcomeWrite, source_id: Option<&MessageId>) -> Message {
        let mut message = machine::without_delivery_fields(message);
        (message.message_id, message.session_id) = (Some(self.id.clone()), event.session.clone());
        machine::set_kind(&mut message, self.kind.message_type());
        message.set_property(property::EVENT_ID, Value::string(event.event_id.as_str()));
        if let Some(source) = source_id {
            message.set_property(property::INBOX_MESSAGE_ID, Value::string(source.as_str()));
        }
        let command_id = resolver::delivery_id(self.arrival);
        message.set_property(format::nimbus::COMMAND_ID, Value::string(command_id));
        self.endpoint.rules.seal.sign(&mut message);
        message
    }

    fn reason(&self) -> String {
        let text = resubmission::envelope_text(&self.arrival.message, "/ErrorContent/ErrorText");
        clip(text.as_deref().unwrap_or("requested through NimBus"))
    }

    fn payload(&self) -> Option<String> {
        resubmission::payload(&self.arrival.message)
    }
}
