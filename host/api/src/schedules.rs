//! Recurring schedules, as declared with `[[schedule]]`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::{EndpointName, EntityName, EventId, EventType, MessageId, SessionId};
use sprag_macros::async_trait;

use crate::{
    Caller, Reason, Result,
    time::Time,
    view::{Done, Event, Listing},
};

#[async_trait]
pub trait Schedules: Send + Sync {
    /// This host's schedules. With `endpoint`, those that send to its queue or topic, and only its events.
    async fn schedules(&self, endpoint: Option<&EndpointName>) -> Result<Listing<Schedule>>;
    /// The queue or topic that a schedule sends to.
    fn schedule_entity(&self, name: &str) -> Result<EntityName>;
    /// Sends a schedule's message now, without affecting its regular times.
    async fn trigger_schedule(&self, name: &str, request: TriggerSchedule, caller: &Caller) -> Result<ScheduleTrigger>;
    /// Pauses or resumes a schedule on all hosts. A pause lasts across restarts. Both can be repeated.
    async fn set_schedule_paused(&self, name: &str, paused: bool, request: Reason, caller: &Caller) -> Result<Done>;
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct TriggerSchedule {
    /// The time that the handler sees in SpragScheduledTime (RFC 3339). Default: now
    #[arg(long)]
    pub time: Option<Time>,
    /// Reason for the audit log
    #[arg(long)]
    pub reason: Option<String>,
}

/// A recurring schedule with its last and next time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Schedule {
    pub name: String,
    pub cron: String,
    pub timezone: String,
    pub entity: EntityName,
    pub event_type: EventType,
    /// Null if each message has its own session.
    pub session: Option<SessionId>,
    /// The rule for missed times: `latest`, `all` or `skip`.
    pub missed: String,
    /// The first time that has not been sent. It is in the past while the schedule is behind, and null while it is
    /// paused or the host has not started it.
    pub next: Option<ScheduleTime>,
    /// The last regular time that was sent.
    pub last: Option<ScheduleRun>,
    /// The last message that an operator triggered.
    pub last_trigger: Option<ScheduleRun>,
    /// The most recent times that were dropped, by the rule for missed times, a pause or a change of the timetable.
    pub skipped: Option<SkippedTimes>,
    /// The endpoints at which the schedule's fixed session is blocked.
    pub blocked: Vec<ScheduleBlock>,
    /// Why this host cannot send the schedule's messages now.
    pub error: Option<String>,
    /// The schedule's unfinished message, while it holds back a time that is due.
    pub waits_for: Option<MessageId>,
    pub paused: Option<SchedulePause>,
}

/// Who paused a schedule, when and why.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SchedulePause {
    pub by: String,
    pub reason: Option<String>,
    pub at: Time,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleTime {
    pub at: Time,
    /// The same time with the offset of the schedule's time zone.
    pub local: String,
}

/// A message that a schedule sent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleRun {
    /// The time that the message is for.
    pub time: ScheduleTime,
    pub message_id: MessageId,
    /// One for each endpoint that has recorded the message.
    pub events: Vec<Event>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SkippedTimes {
    pub first: ScheduleTime,
    pub last: ScheduleTime,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleBlock {
    pub endpoint: EndpointName,
    /// The event that blocks the session; null if the session's state is unreadable.
    pub event_id: Option<EventId>,
    /// How many messages wait behind it.
    pub parked: u64,
}

/// The result of triggering a schedule.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleTrigger {
    pub entity: EntityName,
    pub message_id: MessageId,
    pub time: ScheduleTime,
    /// Why the audit entry could not be written; null on success. The action took effect in either case.
    pub audit_error: Option<String>,
}
