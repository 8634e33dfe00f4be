//! What operators see. Each type is a JSON shape that stays (spec 9): unknown is null and never absent, times are RFC 3339.

mod action;
mod encoding;
mod flow;
mod limits;
mod recording;
mod service;
mod session;
mod stall;
mod workflow;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::{
    action::Action,
    encoding::{base64, base64_decode, value_json},
    flow::{Flow, FlowKind, FlowNode, FlowState},
    limits::{Held, LimitKind, Limits},
    recording::{Content, RecordedHttp, RecordedRead, RecordedResponse, RecordedRun, RecordedSql},
    service::{Service, Worker, WorkerState},
    session::{LinkedSession, SessionDetail, SessionPreview, SessionSkip, SessionTimer, SessionWait, WaitKind},
    stall::{Stall, StallKind},
    workflow::{
        CalledWorkflow, FailingWorkflows, OperationKind, OperationState, Receipt, Remedy, RepairableSignal, StepTry,
        WorkflowActionItem, WorkflowActionResult, WorkflowCancellation, WorkflowCounts, WorkflowDetail, WorkflowGroup,
        WorkflowLine, WorkflowOperation, WorkflowRef, WorkflowTarget,
    },
};
use super::{Part, time::Time};
use sprag_core::{
    action::ActionKind,
    effect::{HistoryLine, PublishedMessage},
    ids::{ActionId, EndpointName, EntityName, EventId, EventType, HandlerName, MessageId, SequenceNumber, SessionId},
    message::{Body, Message, Value},
    outcome::{Failure, Outcome},
    reason::ReasonKind,
    time::Timestamp,
};

/// One page of a listing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Listing<T> {
    pub items: Vec<T>,
    /// Pagination cursor: pass it as `after` for the next page. Null on the last page.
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
    /// One of more than 128 characters is shown as its hash.
    pub correlation_id: Option<String>,
    pub outcome: Outcome,
    pub reason: Option<String>,
    /// Decides how masks apply to `reason`.
    #[serde(skip)]
    pub reason_kind: Option<ReasonKind>,
    pub error: Option<Failure>,
    /// The error's text in one line.
    pub error_summary: Option<String>,
    /// The event has completed with a workflow's step that failed, and that is tried again in a later event.
    #[serde(default)]
    pub failed_try: bool,
    pub attempts: u32,
    pub handler: Option<HandlerName>,
    pub digest: Option<String>,
    pub enqueued_at: Time,
    pub updated_at: Time,
}

/// An event with its history, message and related events.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EventDetail {
    #[serde(flatten)]
    pub event: Event,
    /// The id under which the transport first delivered it.
    pub source_id: Option<MessageId>,
    pub duplicates: u32,
    /// The key of its failure group, if it failed.
    pub group: Option<String>,
    /// The pending operator action, if any.
    pub open_action: Option<ActionId>,
    /// The trace id, available while the message is stored. Null if the message has no trace context.
    pub trace_id: Option<String>,
    /// The message that caused this event, if the sender named one.
    pub cause: Option<Related>,
    /// The same event at other endpoints.
    pub elsewhere: Vec<EventRef>,
    /// Time of the next retry; null if none is scheduled.
    pub retry_at: Option<Time>,
    /// Oldest first.
    pub history: Vec<History>,
    /// The message that was last processed, or that is parked.
    pub message: Option<MessageView>,
    /// The message before an operator edited it; null if it is unedited.
    pub original: Option<MessageView>,
    /// Why there is no message to show; null when there is one.
    pub why_no_message: Option<String>,
    /// What its last recorded run requested and read. Requires the operator role; `mask` applies.
    pub recording: Option<RecordedRun>,
    /// Why there is no recording to show. Null if there is one, or if no handler has run.
    pub why_no_recording: Option<String>,
    /// The type of the workflow that this event has continued, while that workflow is stored.
    pub workflow: Option<EventType>,
    /// Set while a failed workflow has this event as a signal, which an operator can then correct or drop.
    pub signal: Option<RepairableSignal>,
}

/// One entry of an event's history.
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
    /// Decides how masks apply to `reason`.
    #[serde(skip)]
    pub reason_kind: Option<ReasonKind>,
    pub error: Option<Failure>,
    pub by: Option<String>,
    /// How long the delivery had waited when its run began.
    pub queued_ms: Option<u64>,
    /// The number of messages published.
    pub published_count: u32,
    /// The first 100 published messages.
    pub published: Vec<Sending>,
    /// Time of the retry that this attempt scheduled.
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

/// A reference to an event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EventRef {
    pub event_id: EventId,
    pub endpoint: EndpointName,
    pub outcome: Outcome,
}

/// A message id and the events that it produced.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Related {
    pub message_id: MessageId,
    /// Null when it was not looked up.
    pub events: Option<Vec<EventRef>>,
}

/// A message published by a handler, or copied from the event by an operator.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Sending {
    pub entity: EntityName,
    pub message_id: Option<MessageId>,
    pub event_type: EventType,
    pub session: Option<SessionId>,
    /// Delivery time of a scheduled message.
    pub due_at: Option<Time>,
    /// Its outcomes at this host's endpoints. Null if they were not looked up.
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
            reason_kind: line.reason_kind,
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

/// A message, with masks applied. Its body and its headers' values require the operator role.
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
    /// Masked JSON paths; `$` is the whole body.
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

pub(crate) fn body_texts(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(base64(bytes))),
    }
}

/// Failures with the same cause.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Group {
    pub key: String,
    pub endpoint: EndpointName,
    pub event_type: EventType,
    pub kind: String,
    /// The first line of the error, or its summary if that line names no cause. Numbers and ids are replaced by `#`.
    pub first_line: String,
    pub count: u64,
    pub oldest_at: Time,
    pub newest_at: Time,
    /// The handler versions that produced these failures.
    pub digests: Vec<String>,
}

/// A session that is blocked or has queued or parked messages.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SessionLine {
    pub endpoint: EndpointName,
    pub session: SessionId,
    /// Null if unknown: the session is locked and no blocking event is recorded.
    pub blocked: Option<bool>,
    pub blocked_by: Option<BlockedBy>,
    pub parked: u64,
    pub oldest_parked_at: Option<Time>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BlockedBy {
    /// Null if the cause is not an event.
    pub event_id: Option<EventId>,
    /// `failure` or `handoff`; `unreadable` or `reset` if the session's state needs repair.
    pub kind: String,
    pub since: Option<Time>,
}

/// The number of blocked sessions at an endpoint.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BlockedSessions {
    pub endpoint: EndpointName,
    /// Null if the count is unavailable.
    pub count: Option<u64>,
}

/// A message in a blocked session.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ParkedMessage {
    pub endpoint: EndpointName,
    pub session: Option<SessionId>,
    /// Position in the session; the lowest runs first.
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
    /// The endpoint that reads the entity, if any, or that has published an `outgoing` message.
    pub endpoint: Option<EndpointName>,
    pub sequence_number: SequenceNumber,
    /// `event`, `retry`, `handoff-deadline`, `drain`, `action`, or `outgoing` for RabbitMQ and Kafka.
    pub kind: String,
    pub event_id: EventId,
    pub message_id: Option<MessageId>,
    pub event_type: EventType,
    pub session: Option<SessionId>,
    /// The attempt that failed, for a retry.
    pub attempt: Option<u32>,
    /// The name of the timer, if the message is one.
    pub timer: Option<String>,
    /// The timer has been cancelled or replaced. Its message stays until it is due, and is then discarded.
    #[serde(default)]
    pub cancelled: bool,
    /// It continues a workflow, or a session that waits for its next try, so it cannot be cancelled.
    pub is_internal: bool,
    pub due_at: Option<Time>,
    pub enqueued_at: Time,
}

/// A message in a dead-letter queue.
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
    /// The description in one line.
    pub description_summary: Option<String>,
    pub delivery_count: u32,
    pub enqueued_at: Time,
    pub dead_at: Option<Time>,
}

/// A message read without receiving it.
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

/// A deduplication record, or a lease on a message in flight.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InboxLine {
    pub endpoint: EndpointName,
    pub message_id: MessageId,
    /// When the record was written, or the lease taken.
    pub recorded_at: Time,
    /// `processed`, or `in-progress` for a lease.
    pub state: String,
    /// When the lease expires unless it is renewed. Null for records and handoffs.
    pub expires_at: Option<Time>,
    /// The lease holder: host, process and a unique number.
    pub owner: Option<String>,
}

/// A handler and its endpoints.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Handler {
    pub name: HandlerName,
    /// Set for a service handler, which has no file.
    #[serde(default)]
    pub service: Option<Service>,
    pub file: Option<String>,
    /// The loaded version, if any.
    pub digest: Option<String>,
    /// Its number in the handler's history; null until it has been recorded.
    #[serde(default)]
    pub version: Option<u32>,
    /// `shadow` or `canary` while a candidate is on trial.
    #[serde(default)]
    pub trial: Option<crate::releases::VersionState>,
    pub event_types: Vec<String>,
    pub endpoints: Vec<EndpointName>,
    /// `serving`, `loading`, `refused`, `retired` or `missing`, or `waiting` for a service without workers.
    pub state: String,
    /// Why the newest file was refused. An earlier version may still be serving.
    pub error: Option<String>,
    /// Set if the file in this host's folder is not what the host serves. It names the version that serves, and the
    /// command that switches.
    #[serde(default)]
    pub file_notice: Option<String>,
    pub loaded_at: Option<Time>,
    pub isolation: Option<String>,
    pub grants: Vec<String>,
    /// Limits per run, with the names and units of the configuration. Empty if no version is loaded.
    pub limits: BTreeMap<String, String>,
    /// Runs in progress per version. After a reload, earlier runs finish on the old version.
    pub running: Vec<Running>,
}

/// Runs of one version of a component.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Running {
    pub digest: String,
    pub runs: u64,
}

/// An endpoint with its state and backlog.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Endpoint {
    pub endpoint: EndpointName,
    pub source: EntityName,
    /// `running`, `paused`, `waiting` (for a handler, or for a service's workers), `degraded` (its source has a problem),
    /// `circuit-open` (including half-open), or `stopped` while the pause state cannot be read from the store.
    pub state: String,
    /// When an operator paused it.
    pub paused_at: Option<Time>,
    /// Why it is not running, or its source is unavailable. In the last case, the source's values are null.
    pub reasons: Vec<String>,
    pub requires_session: Option<bool>,
    /// On this host. For a service, it is at most the sum of the workers that are connected here.
    pub concurrency: u32,
    pub handlers: Vec<HandlerName>,
    /// Set if its handler is a service.
    #[serde(default)]
    pub service: Option<Service>,
    /// The mode; null without an inbox.
    pub inbox: Option<String>,
    pub active: Option<u64>,
    pub scheduled: Option<u64>,
    pub parked: Option<u64>,
    pub dead_letters: Option<u64>,
    /// When the oldest parked message was parked; null if there is none.
    pub oldest_parked_at: Option<Time>,
    /// Null for an endpoint without rate or per-key limits.
    pub limits: Option<Limits>,
}

/// An endpoint that was paused or resumed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointTurned {
    #[serde(flatten)]
    pub endpoint: Endpoint,
    /// Why the audit entry could not be written; null on success. The action took effect in either case.
    pub audit_error: Option<String>,
}

/// An audit log entry.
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
    /// The number of its actions in each state.
    pub actions: ActionCounts,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ActionCounts {
    pub open: u64,
    pub applied: u64,
    pub conflict: u64,
    /// The applied resubmissions that did not succeed. A job counts them once none is open, or with its result.
    #[serde(default)]
    pub failed: u64,
}

/// A published message that has not been sent yet.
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
    /// Automatic retries have stopped; an operator must retry or drop it.
    pub poison: bool,
}

/// The broker's confirmation of a sent message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Sent {
    pub message_id: Option<MessageId>,
    pub sequence_number: Option<SequenceNumber>,
    /// The message matched no subscription and was discarded. False for a scheduled message, which is routed when it
    /// is due, and on a remote broker, which does not report it.
    #[serde(default)]
    pub unmatched: bool,
}

/// Messages that were sent together.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AllSent {
    #[serde(flatten)]
    pub messages: Listing<Sent>,
    /// Why the audit entry could not be written. Null on success, while it is pending, and for unaudited sends.
    pub audit_error: Option<String>,
}

/// The result of an immediate action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Done {
    /// The number of affected items.
    pub count: u64,
    /// Why the audit entry could not be written; null on success. The action took effect in either case.
    pub audit_error: Option<String>,
}

/// The result of replaying dead letters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Replayed {
    /// The number of replayed messages.
    pub count: u64,
    /// The number not replayed because their events' state conflicts with a replay.
    pub left: u64,
    /// Why the first of those was not replayed.
    pub why_left: Option<String>,
    #[serde(flatten)]
    pub selection: SelectedLetters,
    /// The resubmissions. The other messages have returned to their queue.
    pub actions: Vec<ActionId>,
    /// Why the audit entry could not be written; null on success. The action took effect in either case.
    pub audit_error: Option<String>,
}

/// The result of dropping dead letters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Dropped {
    /// The number of dropped messages.
    pub count: u64,
    #[serde(flatten)]
    pub selection: SelectedLetters,
    /// Why the audit entry could not be written; null on success. The action took effect in either case.
    pub audit_error: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SelectedLetters {
    /// Only for a dry run: the dead letters that it has selected. Send them back to act on exactly these.
    pub sequence_numbers: Vec<SequenceNumber>,
    /// The requested numbers that are no longer dead letters.
    pub missing: Vec<SequenceNumber>,
}

/// A backup that was written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupDone {
    pub file: String,
    pub bytes: u64,
    /// Why the audit entry could not be written; null on success. The action took effect in either case.
    pub audit_error: Option<String>,
}

/// A copy of an event's message that was handed to another endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Copied {
    #[serde(flatten)]
    pub sent: Sent,
    /// Why the audit entry could not be written; null on success. The action took effect in either case.
    pub audit_error: Option<String>,
}

/// A lifecycle notification. It never includes a payload.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LiveEvent {
    pub at: Time,
    /// `received`, `session_blocked`, `duplicate_detected`, `circuit_changed`, `handler_reloaded`, an outcome in snake
    /// case, `put_back` (released for redelivery), or `missed` if the client read too slowly.
    pub kind: String,
    pub endpoint: Option<EndpointName>,
    pub session: Option<SessionId>,
    pub event_id: Option<EventId>,
    pub event_type: Option<EventType>,
    pub handler: Option<HandlerName>,
    pub attempt: u32,
    pub took_ms: Option<u64>,
    pub error: Option<Failure>,
    /// The error's text in one line.
    pub error_summary: Option<String>,
    /// Depending on `kind`: the reason, the type of block, the handler version or the number of missed notifications.
    pub text: Option<String>,
    /// Decides how masks apply to `text`.
    #[serde(skip)]
    pub reason_kind: Option<ReasonKind>,
    pub retry_in_ms: Option<u64>,
}

/// Statistics for the last hour. With the PostgreSQL engine, they cover all hosts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Overview {
    /// When the host started, or an hour ago when that is later.
    pub since: Time,
    /// Oldest first. The last minute is incomplete.
    pub minutes: Vec<Minute>,
    /// Since the start of the host. With the PostgreSQL engine, the sum of `minutes`.
    pub total: Counted,
    /// Statistics per endpoint.
    pub endpoints: Vec<EndpointMinutes>,
}

/// One endpoint's counts, one for each entry of the overview's `minutes`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointMinutes {
    pub endpoint: EndpointName,
    pub completed: Vec<u64>,
    pub failed: Vec<u64>,
    pub parked: Vec<u64>,
}

/// The counts of one minute.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Minute {
    pub at: Time,
    #[serde(flatten)]
    pub counted: Counted,
}

/// Event counts by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Counted {
    pub received: u64,
    pub completed: u64,
    pub failed: u64,
    pub parked: u64,
    pub duplicates: u64,
}

/// The result of a group action or its dry run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupResult {
    pub group: String,
    pub kind: ActionKind,
    pub dry_run: bool,
    /// Failures after this time are excluded.
    pub cut_off: Time,
    /// Failures in the group up to the cut-off. In a dry run, only those that would be affected.
    pub count: u64,
    pub accepted: u64,
    /// Events excluded from the action.
    pub refused: Vec<Refused>,
    /// The events that would be acted on, when it was a dry run.
    pub events: Vec<EventId>,
    pub actions: Vec<ActionId>,
}

/// An event excluded from a group action, with the reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Refused {
    pub event_id: EventId,
    pub text: String,
}

/// The results of the health checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Health {
    /// Whether all required checks pass.
    pub ready: bool,
    pub checks: Vec<HealthCheck>,
    /// Details of the failing `progress` and `routing` checks, up to 20 for each.
    #[serde(default)]
    pub stalls: Vec<Stall>,
    /// How far the clock of the host's engine is ahead of the host's.
    #[serde(default)]
    pub clock_skew_ms: i64,
}

impl Health {
    pub fn of(checks: Vec<HealthCheck>) -> Self {
        let ready = checks.iter().all(|check| check.ok || !check.needed);
        Self { ready, checks, stalls: Vec::new(), clock_skew_ms: 0 }
    }

    /// What is not well, needed or not.
    pub fn degraded(&self) -> impl Iterator<Item = &HealthCheck> {
        self.checks.iter().filter(|check| !check.ok)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HealthCheck {
    /// `source <entity>`, `store <name>`, `endpoint <name>` (handlers loaded), `intake <name>` (receiving), `engine`
    /// (writable), `purge <name>`, `outbox <name>` (poison messages), `handler <name>` (file accepted), `storage` (free
    /// space), `rabbitmq <name>` (publishing), `connector <endpoint>` (consuming from RabbitMQ), `webhook <name>`,
    /// `progress <endpoint>` and `routing` (no stalls), `clock <store>` (no skew), `migrations <store>` (none pending),
    /// `staged` (rows of `sprag_send` are routed), `schedule <name>` (sending),
    /// `storage forecast` (room for a week; it has a reason even if it passes),
    /// `reload`, or `amqp` and `administration` (port in use).
    pub name: String,
    pub ok: bool,
    /// Whether readiness depends on this check.
    pub needed: bool,
    pub reason: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_that_is_not_text_is_base64() {
        let message = Message { body: Body::Data(vec![0xff, 0x00].into()), ..Message::default() };
        let view = MessageView::from(&message);
        assert_eq!((view.body, view.body_base64.as_deref(), view.body_bytes), (None, Some("/wA="), 2));
    }
}
