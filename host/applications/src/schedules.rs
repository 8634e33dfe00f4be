//! Lists, triggers and pauses recurring schedules.
//!
//! The `scheduler` sends their messages, and keeps its progress in a `cursor`.

mod cursor;
mod scheduler;

use std::sync::Arc;

pub use scheduler::{ScheduleEngine, Scheduler, adopt_cursor, convert_cursors};
use sprag_api::{
    Caller, Error, Reason, Result,
    schedules::{
        self as view, ScheduleBlock, SchedulePause, ScheduleRun, ScheduleTime, ScheduleTrigger, Schedules,
        TriggerSchedule,
    },
    view::{Done, Event, Listing},
};
use sprag_core::{
    ids::{EndpointName, EntityName},
    session_state::SessionState,
    time::Timestamp,
};
use sprag_endpoints::{AuditWriter, EndpointDirectory};
use sprag_macros::async_trait;
use sprag_schedules::Schedule;
use sprag_worker::EndpointConfig;

use self::scheduler::{SentTime, trigger_key};

/// 9999-01-01T00:00:00Z.
const LAST_TIME: i64 = 253_370_764_800_000;

fn time_view(schedule: &Schedule, time: Timestamp) -> ScheduleTime {
    ScheduleTime { at: time.into(), local: schedule.timetable.zone.format(time) }
}

/// Whether the endpoint reads the schedule's queue, or a subscription of its topic.
fn reads(endpoint: &EndpointConfig, schedule: &Schedule) -> bool {
    let resolved = endpoint.destinations.resolve(&schedule.entity).ok().filter(|it| it.prefix.is_none());
    let entity = resolved.as_ref().map_or(&schedule.entity, |it| &it.entity);
    let rest = endpoint.source.as_str().strip_prefix(entity.as_str());
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        || schedule.remote_readers.contains(&endpoint.name)
}

/// What operators see of the [`Scheduler`], and do with it.
pub struct ScheduleService {
    directory: EndpointDirectory,
    audit: AuditWriter,
    scheduler: Arc<Scheduler>,
}

impl ScheduleService {
    pub fn new(directory: EndpointDirectory, scheduler: Arc<Scheduler>) -> Self {
        Self { audit: AuditWriter::new(directory.clone()), directory, scheduler }
    }

    fn schedule(&self, name: &str) -> Result<&Schedule> {
        let found = self.scheduler.schedules.iter().find(|schedule| schedule.name == name);
        found.ok_or_else(|| Error::NotFound(format!("there is no schedule {name:?}; `sprag schedules` lists them")))
    }

    async fn schedule_view(&self, schedule: &Schedule, only: Option<&EndpointName>) -> Result<view::Schedule> {
        let scheduler = &self.scheduler;
        let (cursor, _) = scheduler.cursor(schedule).await?;
        let (trigger, _) = scheduler.last_trigger(schedule).await?;
        let status = scheduler.status(schedule);
        let cursor = cursor.unwrap_or_default();
        let position = cursor.position(schedule).filter(|_| status.is_started && cursor.paused.is_none());
        let last = cursor.last_sent.map(|time| SentTime { time, message_id: schedule.message_id(time.0) });
        Ok(view::Schedule {
            name: schedule.name.clone(),
            cron: schedule.timetable.expression.as_str().to_owned(),
            timezone: schedule.timetable.zone.name().to_owned(),
            entity: schedule.entity.clone(),
            event_type: schedule.event_type.clone(),
            session: schedule.session.clone(),
            missed: schedule.missed.name().to_owned(),
            next: position.and_then(|after| schedule.timetable.next_after(after)).map(|time| time_view(schedule, time)),
            last: self.run_view(schedule, last, only).await?,
            last_trigger: self.run_view(schedule, trigger, only).await?,
            skipped: cursor.skipped.map(|(first, last)| view::SkippedTimes {
                first: time_view(schedule, first.0),
                last: time_view(schedule, last.0),
            }),
            blocked: self.schedule_blocks(schedule, only).await?,
            error: status.error,
            waits_for: status.waits_for.filter(|_| cursor.paused.is_none()),
            paused: cursor.paused,
        })
    }

    async fn run_view(
        &self,
        schedule: &Schedule,
        sent: Option<SentTime>,
        only: Option<&EndpointName>,
    ) -> Result<Option<ScheduleRun>> {
        let Some(SentTime { time, message_id }) = sent else { return Ok(None) };
        let found = self.directory.stores().find_events(message_id.as_str()).await?;
        let mut events = Vec::from_iter(found.into_iter().map(|(_, row)| Event::from(row)));
        events.retain(|event| only.is_none_or(|only| event.endpoint == *only));
        events.sort_by(|one, other| one.endpoint.cmp(&other.endpoint));
        Ok(Some(ScheduleRun { time: time_view(schedule, time.0), message_id, events }))
    }

    async fn schedule_blocks(&self, schedule: &Schedule, only: Option<&EndpointName>) -> Result<Vec<ScheduleBlock>> {
        let mut blocks = Vec::new();
        let Some(session) = &schedule.session else { return Ok(blocks) };
        for endpoint in self.directory.selected(only)?.iter().filter(|endpoint| reads(endpoint, schedule)) {
            if !endpoint.transport.settings(&endpoint.source).await?.requires_session {
                continue;
            }
            let Some(info) = endpoint.transport.session(&endpoint.source, session).await? else { continue };
            let event_id = match SessionState::from_bytes(info.state.as_deref()).map(|state| state.block) {
                Ok(None) => continue,
                Ok(Some(block)) => Some(block.event_id),
                Err(_) => None,
            };
            blocks.push(ScheduleBlock { endpoint: endpoint.name.clone(), event_id, parked: info.parked });
        }
        Ok(blocks)
    }
}

#[async_trait]
impl Schedules for ScheduleService {
    async fn schedules(&self, endpoint: Option<&EndpointName>) -> Result<Listing<view::Schedule>> {
        let reader = endpoint.map(|name| self.directory.endpoint(name)).transpose()?;
        let mut items = Vec::new();
        for schedule in self.scheduler.schedules.iter().filter(|it| reader.is_none_or(|reader| reads(reader, it))) {
            items.push(self.schedule_view(schedule, endpoint).await?);
        }
        Ok(Listing::whole(items))
    }

    fn schedule_entity(&self, name: &str) -> Result<EntityName> {
        Ok(self.schedule(name)?.entity.clone())
    }

    async fn trigger_schedule(&self, name: &str, request: TriggerSchedule, caller: &Caller) -> Result<ScheduleTrigger> {
        let schedule = self.schedule(name)?;
        let time = request.time.map_or_else(|| self.directory.now(), |time| time.0);
        // Outside these years, the zone's offset can give a time that RFC 3339 cannot express.
        if !(0..LAST_TIME).contains(&time.0) {
            return Err(Error::Invalid("`time` must be in the years 1970 to 9998".to_owned()));
        }
        let time = Timestamp(time.0 - time.0 % 1000);
        let nonce = getrandom::u64().map_err(|error| Error::Unavailable(format!("cannot create an id: {error}")))?;
        let message = schedule.triggered_message(time, nonce);
        let message_id = message.message_id.clone().expect("a schedule's messages have ids");
        let key = trigger_key(schedule);
        let sent = SentTime { time: time.into(), message_id };
        loop {
            let (_, version) = self.scheduler.last_trigger(schedule).await?;
            if self.scheduler.commit(schedule, vec![message.clone()], (&key, version), &sent).await? {
                break;
            }
        }
        let endpoint = self.directory.reader_of(&schedule.entity).map(|endpoint| &endpoint.name);
        let target = sent.message_id.to_string();
        let done = self.audit.record_done(endpoint, caller, "trigger-schedule", target, request.reason, 1).await;
        Ok(ScheduleTrigger {
            entity: schedule.entity.clone(),
            message_id: sent.message_id,
            time: time_view(schedule, time),
            audit_error: done.audit_error,
        })
    }

    async fn set_schedule_paused(&self, name: &str, paused: bool, request: Reason, caller: &Caller) -> Result<Done> {
        let schedule = self.schedule(name)?;
        let reason = request.reason.or_else(|| caller.reason.clone());
        let pause = SchedulePause { by: caller.name.clone(), reason: reason.clone(), at: self.directory.now().into() };
        self.scheduler.set_pause(schedule, paused.then_some(pause)).await?;
        let endpoint = self.directory.reader_of(&schedule.entity).map(|endpoint| &endpoint.name);
        let action = if paused { "pause-schedule" } else { "resume-schedule" };
        Ok(self.audit.record_done(endpoint, caller, action, schedule.name.clone(), reason, 1).await)
    }
}
