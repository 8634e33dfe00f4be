//! What operators see. Each type is a JSON shape that stays (spec 9): unknown is null and never absent, times are RFC 3339.

mod encoding;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::encoding::{base64, base64_decode, value_json};
use super::{Part, time::Time};
use crate::{
    action::{self, ActionKind},
    effect::{HistoryLine, PublishedMessage},
    ids::{ActionId, EndpointName, EntityName, EventId, EventType, HandlerName, MessageId, SequenceNumber, SessionId},
    message::{Body, Message, Value},
    outcome::{Failure, Outcome},
    time::Timestamp,
};

/// A part of a listing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Listing<T> {
    pub items: Vec<T>,
    /// Give it back as `after` for what follows. Null: that was all.
    pub next: Option<String>,
}

impl<T> Listing<T> {
    pub fn whole(items: Vec<T>) -> Self {
        Self { items, next: None }
    }
}

/// One event at one endpoint.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    pub event_id: EventId,
    pub message_id: Option<MessageId>,
    pub endpoint: EndpointName,
    pub session: Option<SessionId>,
    pub event_type: EventType,
    pub outcome: Outcome,
    pub reason: Option<String>,
    pub error: Option<Failure>,
    pub attempts: u32,
    pub handler: Option<HandlerName>,
    pub digest: Option<String>,
    pub enqueued_at: Time,
    pub updated_at: Time,
}

/// An event with everything that is known about it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EventDetail {
    #[serde(flatten)]
    pub event: Event,
    /// The id under which the transport first delivered it.
    pub source_id: Option<MessageId>,
    pub duplicates: u32,
    /// The key of its group of failures, when it failed.
    pub group: Option<String>,
    /// The action on it that is not applied yet.
    pub open_action: Option<ActionId>,
    /// The trace in which it came, or was handled: known while its message is kept. Null when it carried none and traces are not pushed.
    pub trace_id: Option<String>,
    /// The message that it came from, when its sender has named one.
    pub cause: Option<Related>,
    /// The same event at other endpoints.
    pub elsewhere: Vec<EventRef>,
    /// When it runs again by itself; null when no retry is scheduled.
    pub retry_at: Option<Time>,
    /// Oldest first.
    pub history: Vec<History>,
    /// As it ran last, or as it waits behind its session's block.
    pub message: Option<MessageView>,
    /// As it was before an operator changed it; null when nobody has.
    pub original: Option<MessageView>,
    /// Why there is no message to show; null when there is one.
    pub why_no_message: Option<String>,
}

/// One line of an event's history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct History {
    pub kind: String,
    pub at: Time,
    pub message_id: Option<MessageId>,
    pub outcome: Option<Outcome>,
    pub attempt: u32,
    pub started_at: Option<Time>,
    pub took_ms: Option<u64>,
    pub handler: Option<HandlerName>,
    pub digest: Option<String>,
    pub reason: Option<String>,
    pub error: Option<Failure>,
    pub by: Option<String>,
    /// How long the delivery had waited when its run began.
    pub queued_ms: Option<u64>,
    /// How many messages left with it.
    pub published_count: u32,
    /// The first hundred of them.
    pub published: Vec<Sending>,
    /// When the event was to run again by itself.
    pub retry_at: Option<Time>,
    /// The last 8 KiB of a failed attempt's log, with its stack trace. Requires the operator role; `mask` applies.
    pub log: Option<String>,
    /// Why a stored log is withheld; otherwise null.
    pub why_no_log: Option<String>,
}

impl History {
    pub fn withhold_log(&mut self, why: &str) {
        if self.log.take().is_some() {
            self.why_no_log = Some(why.to_owned());
        }
    }
}

/// An event, as another one names it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EventRef {
    pub event_id: EventId,
    pub endpoint: EndpointName,
    pub outcome: Outcome,
}

/// A message by its id, and the events that came of it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Related {
    pub message_id: MessageId,
    /// Null when it was not looked up.
    pub events: Option<Vec<EventRef>>,
}

/// A message that left with a run, or that an operator made of the event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Sending {
    pub entity: EntityName,
    pub message_id: Option<MessageId>,
    pub event_type: EventType,
    pub session: Option<SessionId>,
    /// When it becomes visible, for one that was scheduled.
    pub due_at: Option<Time>,
    /// What became of it, as far as endpoints here have handled it. Null when it was not looked up.
    pub events: Option<Vec<EventRef>>,
}

impl From<PublishedMessage> for Sending {
    fn from(message: PublishedMessage) -> Self {
        Self {
            entity: message.entity,
            message_id: message.message_id,
            event_type: message.event_type,
            session: message.session,
            due_at: message.due.map(|at| Timestamp(at).into()),
            events: None,
        }
    }
}

impl From<HistoryLine> for History {
    fn from(line: HistoryLine) -> Self {
        let millis = |time: std::time::Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let published = line.published.map(|published| *published).unwrap_or_default();
        Self {
            kind: line.kind.name().to_owned(),
            at: line.at.into(),
            message_id: line.message_id,
            outcome: line.outcome,
            attempt: line.attempt,
            started_at: line.started_at.map(Time),
            took_ms: line.took.map(millis),
            handler: line.handler,
            digest: line.digest.map(|digest| digest.to_string()),
            reason: line.reason,
            error: line.error,
            by: line.by,
            queued_ms: line.queued.map(millis),
            published_count: published.count,
            published: published.first.into_iter().map(Into::into).collect(),
            retry_at: line.retry_at.map(Time),
            log: published.log,
            why_no_log: None,
        }
    }
}

/// A message as an operator reads it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MessageView {
    pub message_id: Option<MessageId>,
    pub session: Option<SessionId>,
    pub subject: Option<String>,
    pub content_type: Option<String>,
    pub correlation_id: Option<String>,
    pub reply_to: Option<String>,
    pub headers: BTreeMap<String, serde_json::Value>,
    /// The body as text; null when it has none or is not UTF-8.
    pub body: Option<String>,
    pub body_base64: Option<String>,
    pub body_bytes: u64,
    /// The paths of the body that are hidden; `$` is all of it.
    pub masked: Vec<String>,
}

impl From<&Message> for MessageView {
    fn from(message: &Message) -> Self {
        let text = |text: &Option<std::sync::Arc<str>>| text.as_deref().map(str::to_owned);
        let (body, body_base64) = match &message.body {
            Body::None => (None, None),
            Body::Data(bytes) => body_texts(bytes),
            Body::Sections(parts) => body_texts(&parts.concat()),
            Body::Value(Value::Binary(bytes)) => body_texts(bytes),
            Body::Value(value) => match value.as_str() {
                Some(text) => (Some(text.to_owned()), None),
                None => (Some(value_json(value).to_string()), None),
            },
            Body::Lists(lists) => {
                let lists = lists.iter().map(|list| list.iter().map(value_json).collect()).collect();
                (Some(serde_json::Value::Array(lists).to_string()), None)
            }
        };
        Self {
            message_id: message.message_id.clone(),
            session: message.session_id.clone(),
            subject: text(&message.subject),
            content_type: text(&message.content_type),
            correlation_id: text(&message.correlation_id),
            reply_to: text(&message.reply_to),
            headers: message.properties.iter().map(|(name, value)| (name.to_string(), value_json(value))).collect(),
            body,
            body_base64,
            body_bytes: message.body.len() as u64,
            masked: Vec::new(),
        }
    }
}

fn body_texts(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(base64(bytes))),
    }
}

/// Failures that failed in the same way.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Group {
    pub key: String,
    pub endpoint: EndpointName,
    pub event_type: EventType,
    pub kind: String,
    /// With `#` for each number and id in it, which differ from one failure to the next.
    pub first_line: String,
    pub count: u64,
    pub oldest_at: Time,
    pub newest_at: Time,
    /// The versions of the component that failed so.
    pub digests: Vec<String>,
}

/// A session that has messages, a block or something parked.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SessionLine {
    pub endpoint: EndpointName,
    pub session: SessionId,
    /// Null when it is not known: somebody is at work in it, and nothing that is recorded blocks it.
    pub blocked: Option<bool>,
    pub blocked_by: Option<BlockedBy>,
    pub parked: u64,
    pub oldest_parked_at: Option<Time>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BlockedBy {
    /// Null when it is no event.
    pub event_id: Option<EventId>,
    /// `failure` or `handoff`; `unreadable` when the session's state is none of Sprag's, until an operator mends the session.
    pub kind: String,
    pub since: Option<Time>,
}

/// How many sessions of an endpoint wait for an event, or to be mended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BlockedSessions {
    pub endpoint: EndpointName,
    /// Null when nobody can tell now.
    pub count: Option<u64>,
}

/// A message that waits behind its session's block.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ParkedMessage {
    pub endpoint: EndpointName,
    pub session: Option<SessionId>,
    /// Its place in the line: the lowest runs first.
    pub position: Option<u32>,
    pub event_id: EventId,
    pub message_id: Option<MessageId>,
    pub event_type: EventType,
    pub sequence_number: SequenceNumber,
    pub enqueued_at: Time,
    pub parked_at: Option<Time>,
}

/// A message that becomes visible later.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduledMessage {
    pub entity: EntityName,
    /// The endpoint whose source it is; null for an entity that no endpoint reads.
    pub endpoint: Option<EndpointName>,
    pub sequence_number: SequenceNumber,
    /// `event`, `retry`, `handoff-deadline`, or another kind of the host's own.
    pub kind: String,
    pub event_id: EventId,
    pub message_id: Option<MessageId>,
    pub event_type: EventType,
    pub session: Option<SessionId>,
    /// The attempt that failed, for a retry.
    pub attempt: Option<u32>,
    pub due_at: Option<Time>,
    pub enqueued_at: Time,
}

/// A message that was given up.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DeadLetter {
    pub entity: EntityName,
    pub endpoint: Option<EndpointName>,
    pub sequence_number: SequenceNumber,
    pub event_id: EventId,
    pub message_id: Option<MessageId>,
    pub event_type: EventType,
    pub session: Option<SessionId>,
    pub reason: Option<String>,
    pub description: Option<String>,
    pub delivery_count: u32,
    pub enqueued_at: Time,
    pub dead_at: Option<Time>,
}

/// A message that was looked at.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PeekedMessage {
    /// The id and type that the message's format gives it. Older hosts omit them.
    pub event_id: Option<EventId>,
    pub event_type: Option<EventType>,
    pub entity: EntityName,
    pub part: Part,
    pub sequence_number: SequenceNumber,
    pub enqueued_at: Time,
    pub due_at: Option<Time>,
    pub delivery_count: u32,
    #[serde(flatten)]
    pub message: MessageView,
}

/// A record of the inbox, or a lease on a message in hand.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InboxLine {
    pub endpoint: EndpointName,
    pub message_id: MessageId,
    /// When the record was written, or the lease taken.
    pub recorded_at: Time,
    /// `processed`, or `in-progress` for a lease.
    pub state: String,
    /// When the lease lapses unless it is renewed; null for a record, and for what was handed off, which waits for its settlement.
    pub expires_at: Option<Time>,
    /// Who took the lease: host, process and a number of its own.
    pub owner: Option<String>,
}

/// A component and who uses it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Handler {
    pub name: HandlerName,
    pub file: Option<String>,
    /// The version that serves; null when none does.
    pub digest: Option<String>,
    pub event_types: Vec<String>,
    pub endpoints: Vec<EndpointName>,
    /// `serving`, `loading`, `refused` or `missing`.
    pub state: String,
    /// Why the newest file was refused; an older version may serve on.
    pub error: Option<String>,
    pub loaded_at: Option<Time>,
    pub isolation: Option<String>,
    pub grants: Vec<String>,
    /// What one run may use, by the names and with the units of `limits` in the configuration. Empty when no version serves.
    pub limits: BTreeMap<String, String>,
    /// Runs that have not ended, by version: after a reload those that began on the one before end on it.
    pub running: Vec<Running>,
}

/// Runs of one version of a component.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Running {
    pub digest: String,
    pub runs: u64,
}

/// A subscriber and what waits for it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Endpoint {
    pub endpoint: EndpointName,
    pub source: EntityName,
    /// `running`; `paused` by an operator or for want of a handler (P27); `circuit-open`, half-open too; `stopped` while its store does not say
    /// whether it is paused.
    pub state: String,
    /// Why it is not running, or why its source cannot be looked at: what only the source knows is null then.
    pub reasons: Vec<String>,
    pub requires_session: Option<bool>,
    pub concurrency: u32,
    pub handlers: Vec<HandlerName>,
    /// The mode; null without an inbox.
    pub inbox: Option<String>,
    pub active: Option<u64>,
    pub scheduled: Option<u64>,
    pub parked: Option<u64>,
    pub dead_letters: Option<u64>,
    /// Since when the oldest parked message has been parked. Null when none is.
    pub oldest_parked_at: Option<Time>,
}

/// An endpoint that was paused or resumed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointTurned {
    #[serde(flatten)]
    pub endpoint: Endpoint,
    /// As in [`Done`].
    pub audit_error: Option<String>,
}

/// What an operator did.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AuditLine {
    pub id: i64,
    pub at: Time,
    pub by: String,
    pub verb: String,
    pub endpoint: Option<EndpointName>,
    pub target: String,
    pub reason: Option<String>,
    pub count: u64,
    /// How its actions stand: `{"open": n, "applied": n, "conflict": n}`.
    pub actions: ActionCounts,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ActionCounts {
    pub open: u64,
    pub applied: u64,
    pub conflict: u64,
}

/// A message of a handler that has not left yet.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OutboxLine {
    pub id: i64,
    pub endpoint: EndpointName,
    pub entity: EntityName,
    pub message_id: Option<MessageId>,
    pub event_id: Option<EventId>,
    pub session: Option<SessionId>,
    pub created_at: Time,
    pub tries: u32,
    pub error: Option<String>,
    /// It is not tried again until an operator says so.
    pub poison: bool,
}

/// What became of a message that was sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Sent {
    pub message_id: Option<MessageId>,
    pub sequence_number: Option<SequenceNumber>,
}

/// Messages that were sent together.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AllSent {
    #[serde(flatten)]
    pub messages: Listing<Sent>,
    /// As in [`Done`]. Null also where none was asked for, and while it is still being written.
    pub audit_error: Option<String>,
}

/// What an action that takes effect at once did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Done {
    /// How many things it touched.
    pub count: u64,
    /// Why its line of the audit trail could not be written; null when it was. The action has taken effect all the same.
    pub audit_error: Option<String>,
}

/// Dead letters that went back to work, and those that did not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Replayed {
    /// How many went back.
    pub count: u64,
    /// How many stay dead letters, as their events do not go together with a replay now.
    pub left: u64,
    /// Why the first of them stays; null when none does.
    pub why_left: Option<String>,
    /// As in [`Done`].
    pub audit_error: Option<String>,
}

/// A backup that was written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupDone {
    pub file: String,
    pub bytes: u64,
    /// As in [`Done`].
    pub audit_error: Option<String>,
}

/// A copy of an event's message that was handed to another endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Copied {
    #[serde(flatten)]
    pub sent: Sent,
    /// As in [`Done`].
    pub audit_error: Option<String>,
}

/// Something that has just happened. No payload, ever.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LiveEvent {
    pub at: Time,
    /// A signal (`received`, `completed`, `failed`, `dead_lettered`, `session_blocked`, `duplicate_detected`, `circuit_changed`, `handler_reloaded`); another
    /// outcome, written likewise; `put_back`; `missed` when this listener was too slow.
    pub kind: String,
    pub endpoint: Option<EndpointName>,
    pub session: Option<SessionId>,
    pub event_id: Option<EventId>,
    pub event_type: Option<EventType>,
    pub handler: Option<HandlerName>,
    pub attempt: u32,
    pub took_ms: Option<u64>,
    pub error: Option<Failure>,
    /// Why; what blocks the session (`failure`, `handoff`); which version of the handler serves; or how many were missed.
    pub text: Option<String>,
    pub retry_in_ms: Option<u64>,
}

/// What happened in the last hour.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Overview {
    /// When the host started, or an hour ago when that is later.
    pub since: Time,
    /// Oldest first; the last one is not over.
    pub minutes: Vec<Minute>,
    /// Since the start of the host.
    pub total: Counted,
    /// Each endpoint's part of it.
    pub endpoints: Vec<EndpointMinutes>,
}

/// What happened at one endpoint: a number for each of [`Overview::minutes`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointMinutes {
    pub endpoint: EndpointName,
    pub completed: Vec<u64>,
    pub failed: Vec<u64>,
    pub parked: Vec<u64>,
}

/// A minute of the clock.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Minute {
    pub at: Time,
    #[serde(flatten)]
    pub counted: Counted,
}

/// How many events had which end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Counted {
    pub received: u64,
    pub completed: u64,
    pub failed: u64,
    pub parked: u64,
    pub duplicates: u64,
}

/// An operator's action.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Action {
    pub id: ActionId,
    pub kind: ActionKind,
    pub endpoint: EndpointName,
    pub event_id: Option<EventId>,
    pub session: Option<SessionId>,
    pub reason: Option<String>,
    pub by: String,
    pub at: Time,
    /// `open`, `applied` or `conflict`.
    pub state: String,
    pub text: Option<String>,
    pub ended_at: Option<Time>,
}

impl Action {
    pub fn is_open(&self) -> bool {
        self.state == "open"
    }
}

impl From<action::Action> for Action {
    fn from(action: action::Action) -> Self {
        use action::ActionState::{Applied, Conflict, Open};
        let (state, text, ended_at) = match action.state {
            Open => ("open", None, None),
            Applied { text, at } => ("applied", Some(text), Some(at.into())),
            Conflict { text, at } => ("conflict", Some(text), Some(at.into())),
        };
        Self {
            id: action.id,
            kind: action.kind,
            endpoint: action.endpoint,
            event_id: action.event_id,
            session: action.session,
            reason: action.reason,
            by: action.by,
            at: action.at.into(),
            state: state.to_owned(),
            text,
            ended_at,
        }
    }
}

/// What an action on a group did, or would do.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupResult {
    pub group: String,
    pub kind: ActionKind,
    pub dry_run: bool,
    /// Failures after this time were left alone.
    pub cut_off: Time,
    /// Failures in the group until then. Of a dry run: those that would be acted on.
    pub count: u64,
    pub accepted: u64,
    /// Those that were, or would be, left alone.
    pub refused: Vec<Refused>,
    /// The events that would be acted on, when it was a dry run.
    pub events: Vec<EventId>,
    pub actions: Vec<ActionId>,
}

/// An event of a group that was left alone, and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Refused {
    pub event_id: EventId,
    pub text: String,
}

/// What skipping a session takes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SessionSkip {
    pub endpoint: EndpointName,
    pub session: SessionId,
    pub dry_run: bool,
    pub cut_off: Time,
    pub blocked_by: Option<EventId>,
    pub parked: u64,
    pub queued: u64,
    /// Null for a dry run.
    pub action: Option<ActionId>,
}

/// Whether the host can do its work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Health {
    /// Every part that is needed is well.
    pub ready: bool,
    pub checks: Vec<HealthCheck>,
}

impl Health {
    pub fn of(checks: Vec<HealthCheck>) -> Self {
        Self { ready: checks.iter().all(|check| check.ok || !check.needed), checks }
    }

    /// What is not well, needed or not.
    pub fn degraded(&self) -> impl Iterator<Item = &HealthCheck> {
        self.checks.iter().filter(|check| !check.ok)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HealthCheck {
    /// `source <entity>`, `store <name>`, `endpoint <name>` (its handlers), `intake <name>` (whether it takes messages), `engine` (whether the embedded one
    /// still writes), `purge <name>` (whether old records go), `outbox <name>` (whether messages wait for an operator), `handler <name>` (whether its file
    /// was taken), `storage` (free space), `webhook <name>`, or `amqp` and `administration` where another program has their port.
    pub name: String,
    pub ok: bool,
    /// Whether the host is not ready without it. A pause, a circuit that is not closed, a purge that fails, poison in an outbox, a file that was refused, a
    /// webhook that does not answer and a port that `dev` goes on without leave it ready.
    pub needed: bool,
    pub reason: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The vectors of RFC 4648, section 10.
    #[test]
    fn base64_vectors() {
        for (bytes, text) in
            [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foob", "Zm9vYg=="), ("fooba", "Zm9vYmE=")]
        {
            assert_eq!(base64(bytes.as_bytes()), text);
            assert_eq!(base64_decode(text).as_deref(), Some(bytes.as_bytes()));
        }
        assert_eq!(base64_decode("Zm9v!"), None);
        assert_eq!(base64_decode("Z"), None);
    }

    #[test]
    fn a_body_that_is_not_text_is_base64() {
        let message = Message { body: Body::Data(vec![0xff, 0x00].into()), ..Message::default() };
        let view = MessageView::from(&message);
        assert_eq!((view.body, view.body_base64.as_deref(), view.body_bytes), (None, Some("/wA="), 2));
    }
}
